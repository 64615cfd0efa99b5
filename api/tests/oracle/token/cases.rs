//! The generated cases. All durations are whole hours, so that the seconds which a case takes do
//! not show in its outcome.

use serde::Serialize;
use serde_json::{Value, json};

use crate::oracle::harness::Rng;

const SEED: u64 = 0x746f_6b65;
const COUNT: usize = 5200;
/// On both sides of the mount's default and maximum TTL.
const DURATIONS: [&str; 6] = ["0s", "1h", "3h", "10h", "30h", "50h"];

/// A parent creates a token, which is used and renewed. Then something is revoked.
#[derive(Serialize)]
pub(super) struct Case {
    /// The role that the parent is created through.
    pub(super) parent_role: &'static str,
    pub(super) parent: Value,
    /// `create` or `create-orphan`, unless there is a role.
    pub(super) endpoint: &'static str,
    /// `null`: no role.
    pub(super) role: Value,
    pub(super) request: Value,
    /// Whether the token sends requests itself, which needs the policy `default`.
    pub(super) is_used: bool,
    /// Applied before the renewals. `null`: no change; `"delete"`: the role is deleted.
    pub(super) role_change: Value,
    pub(super) renewals: Vec<Renewal>,
    pub(super) revocation: Revocation,
}

#[derive(Serialize)]
pub(super) struct Renewal {
    /// Below `auth/token/`.
    pub(super) endpoint: &'static str,
    pub(super) increment: &'static str,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
pub(super) enum Revocation {
    /// An endpoint below `auth/token/`, for the parent.
    Parent(&'static str),
    /// An endpoint below `auth/token/`, for the token.
    Token(&'static str),
    /// An endpoint below `sys/`, with a target in its path.
    InPath(&'static str, Target),
    /// An endpoint below `sys/`, with the token's lease ID in the body.
    InBody(&'static str),
    /// The token's lease ID in the body, and another in the path.
    TwoLeaseIds,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
pub(super) enum Target {
    LeaseId,
    PartialLeaseId,
    /// The path that created the token, with the role's suffix.
    Path,
    PathWithSlash,
    PartialPath,
    PathWithoutSuffix,
    /// `auth/token/create`, which covers the parent too.
    AllRoles,
}

pub(super) fn generate() -> Vec<Case> {
    let mut rng = Rng::new(SEED);
    (0..COUNT).map(|number| case(&mut rng, number)).collect()
}

fn case(rng: &mut Rng, number: usize) -> Case {
    let has_role = rng.chance(65);
    let role = if has_role { role(rng) } else { Value::Null };
    let endpoint = rng.pick(&["create", "create", "create", "create-orphan"]);
    // Such a token may lack `default` here and have it in Vault.
    let is_used = role["token_no_default_policy"] != true;
    let renewal = |rng: &mut Rng| Renewal {
        endpoint: rng.pick(&["renew", "renew-accessor", "renew-self"][..2 + usize::from(is_used)]),
        increment: rng.pick(&DURATIONS),
    };
    Case {
        parent_role: rng.pick(&["plain", "plain", "bound"]),
        parent: parent(rng),
        endpoint: if has_role { "create" } else { endpoint },
        request: request(rng, number, has_role),
        is_used,
        role_change: if has_role && rng.chance(45) {
            role_change(rng)
        } else {
            Value::Null
        },
        renewals: (0..rng.between(0, 2)).map(|_| renewal(rng)).collect(),
        revocation: revocation(rng, is_used, !has_role && endpoint == "create-orphan"),
        role,
    }
}

/// Sets `field` to one of the array `values`, in `percent` of 100 calls.
fn maybe(rng: &mut Rng, body: &mut Value, percent: usize, field: &str, values: &Value) {
    if rng.chance(percent) {
        body[field] = rng.pick(values.as_array().unwrap());
    }
}

fn parent(rng: &mut Rng) -> Value {
    let mut policies = rng.subset(&["a", "b", "admin"], 65);
    policies.push(rng.pick(&["creator", "creator", "sudoer", "sudoer", "root"]));
    let mut body = json!({ "policies": policies });
    maybe(rng, &mut body, 20, "no_default_policy", &json!([true]));
    maybe(rng, &mut body, 40, "ttl", &json!(["1h", "30h"]));
    maybe(rng, &mut body, 10, "explicit_max_ttl", &json!(["2h"]));
    maybe(rng, &mut body, 10, "period", &json!(["2h"]));
    maybe(rng, &mut body, 10, "renewable", &json!([false]));
    maybe(rng, &mut body, 2, "num_uses", &json!([1, 5]));
    maybe(rng, &mut body, 40, "entity_alias", &json!(["ann", "boss"]));
    // A root token cannot have an entity with policies.
    if policies.contains(&"root") && body["entity_alias"].is_string() {
        body["entity_alias"] = "new".into();
    }
    if rng.chance(2) {
        return json!({ "policies": ["sudoer"], "type": "batch" });
    }
    body
}

/// Policy names in several spellings, as a list or a string.
fn names(rng: &mut Rng, usual: &[&str], odd: &[&str]) -> Value {
    let mut names = rng.subset(usual, 45);
    if rng.chance(30) {
        names.push(rng.pick(odd));
    }
    if rng.chance(15) {
        names.join(",").into()
    } else {
        names.into()
    }
}

fn role(rng: &mut Rng) -> Value {
    let odd = [
        "", " ", " admin", "ADMIN", "B ", "default", "Default", "root",
    ];
    let globs = ["", "A*", " b* ", "*", "*min", "def*", "root"];
    let mut body = json!({});
    for (percent, field, usual, odd) in [
        (30, "allowed_policies", &["a", "b", "creator"][..], &odd[..]),
        (15, "allowed_policies_glob", &["a*", "b", "c*r"], &globs),
        (20, "disallowed_policies", &["admin"], &odd),
        (15, "disallowed_policies_glob", &["Adm*"], &globs),
    ] {
        if rng.chance(percent) {
            body[field] = names(rng, usual, odd);
        }
    }
    let types = json!(["service", "default-service", "default-batch", "batch"]);
    let aliases = json!([["ann"], "A*, off", [" Ann ", "BOSS"], ["*"], [""]]);
    let cidrs = json!([["127.0.0.1/32"], "127.0.0.0/8", "10.0.0.0/8,127.0.0.2"]);
    let suffixes = json!(["v001", "v001", "a.b", "x_1-2", "v1", "a..b", "v001/a"]);
    let durations = json!(DURATIONS);
    for (percent, field, values) in [
        (35, "orphan", &json!([true, true, false])),
        (20, "renewable", &json!([false, false, true])),
        (20, "token_type", &types),
        (1, "token_type", &json!(["default", "", "Batch"])),
        (50, "allowed_entity_aliases", &aliases),
        (15, "token_bound_cidrs", &cidrs),
        (4, "bound_cidrs", &cidrs),
        (15, "path_suffix", &suffixes),
        (20, "token_explicit_max_ttl", &durations),
        (5, "explicit_max_ttl", &durations),
        (20, "token_period", &durations),
        (5, "period", &durations),
        (12, "token_no_default_policy", &json!([true])),
        // More than a case uses: Vault revokes an exhausted token in the background.
        (12, "token_num_uses", &json!([0, 7, 9])),
    ] {
        maybe(rng, &mut body, percent, field, values);
    }
    if body["token_type"] == "batch" && rng.chance(75) {
        body["orphan"] = true.into();
        body["renewable"] = false.into();
    }
    body
}

fn role_change(rng: &mut Rng) -> Value {
    if rng.chance(10) {
        return "delete".into();
    }
    let (mut body, durations) = (json!({}), json!(DURATIONS));
    for (percent, field, values) in [
        (50, "token_explicit_max_ttl", &durations),
        (50, "token_period", &durations),
        (15, "renewable", &json!([false, true])),
        (10, "orphan", &json!([false, true])),
    ] {
        maybe(rng, &mut body, percent, field, values);
    }
    body
}

fn request(rng: &mut Rng, number: usize, has_role: bool) -> Value {
    let mut body = json!({});
    if rng.chance(60) {
        let odd = [
            "",
            " ",
            "A",
            " admin",
            "Admin1",
            "default",
            "default",
            "root",
            "response-wrapping",
            "control-group",
        ];
        body["policies"] = names(rng, &["a", "b", "creator"], &odd);
    }
    let id = format!("id-{number}");
    let aliases = json!(["ann", "Ann", "boss", "off", "new"]);
    let durations = json!(DURATIONS);
    for (percent, field, values) in [
        (18, "no_parent", &json!([true, true, false])),
        (20, "no_default_policy", &json!([true, true, false])),
        (20, "renewable", &json!([true, false])),
        (45, "ttl", &durations),
        (8, "lease", &durations),
        (20, "explicit_max_ttl", &durations),
        (12, "period", &durations),
        (12, "num_uses", &json!([0, 6, 6, 8, 8, 10, 10, -1])),
        (20, "type", &json!(["service", "batch", "batch", ""])),
        (1, "type", &json!(["default", "Batch"])),
        (4, "id", &json!([id, id, id, format!("s.{id}")])),
        (if has_role { 15 } else { 1 }, "entity_alias", &aliases),
        (5, "meta", &json!([{ "k": "v" }, "k=v,l=w", ["k=v", "l=w"]])),
    ] {
        maybe(rng, &mut body, percent, field, values);
    }
    body
}

/// `shares_path`: the token has the path of the token that runs the cases, which must not be
/// revoked.
fn revocation(rng: &mut Rng, is_used: bool, shares_path: bool) -> Revocation {
    let by_token = ["revoke", "revoke-accessor", "revoke-orphan", "revoke-self"];
    let by_id = ["leases/revoke", "revoke"];
    let by_prefix = [
        "leases/revoke-prefix",
        "leases/revoke-force",
        "revoke-prefix",
        "revoke-force",
    ];
    let targets = [
        Target::LeaseId,
        Target::PartialLeaseId,
        Target::PathWithSlash,
        Target::PartialPath,
        Target::AllRoles,
        Target::Path,
        Target::PathWithoutSuffix,
    ];
    let targets = &targets[..if shares_path { 5 } else { 7 }];
    match rng.below(100) {
        0..25 => Revocation::Parent(rng.pick(&by_token)),
        25..45 => Revocation::Token(rng.pick(&by_token[..3 + usize::from(is_used)])),
        45..85 => Revocation::InPath(rng.pick(&by_prefix), rng.pick(targets)),
        85..92 => Revocation::InPath(rng.pick(&by_id), rng.pick(targets)),
        92..99 => Revocation::InBody(rng.pick(&by_id)),
        _ => Revocation::TwoLeaseIds,
    }
}
