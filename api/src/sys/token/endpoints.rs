//! `auth/token/…`: tokens made by tokens, looked up, renewed and ended.
//!
//! Source: answers as recorded from the real server.

use std::sync::LazyLock;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, Cx, Data, Endpoints, Failure, Keys, Lifetime, Operation, Rights, Seconds, Secret,
    Where, addresses, delete, exists, fields::Texts, list, names, read, remove, write,
};

use super::roles::{self, TokenRole};
use crate::{
    ports::Expect,
    state::{
        rights::Caller,
        token::{
            ROOT_POLICY, Read, Remembered, TokenEntry, accessors, auth, children, end,
            found_family, has_family, id, id_behind, is_free,
            issue::{issue, networks, policies},
            put, read as read_entry, replace, time,
        },
    },
    storage::Batch,
    sys::Sys,
};

/// Children that are changed by one command.
const TOGETHER: usize = 200;
/// The table of `auth/token`.
#[rustfmt::skip]
pub(crate) static TABLE: LazyLock<Endpoints<Sys>> = LazyLock::new(|| {
    use Where::Leader;
    Endpoints::new("token", "Tokens: who has one is let in", [
        list  ("accessors",          all_accessors,   "Accessors of all tokens").sudo(),
        write ("create",             create,          "Makes a token below the caller's").runs(Leader).atomic(),
        write ("create-orphan",      create_orphan,   "Makes a token that has no parent").runs(Leader).atomic(),
        write ("create/{role_name}", create,          "Makes a token as a role says").runs(Leader).atomic(),
        read  ("lookup",             lookup,          "What there is to know about the caller's token"),
        write ("lookup",             lookup,          "What there is to know about a token").only_reads(),
        write ("lookup-accessor",    lookup_accessor, "The same, for who knows its accessor").only_reads(),
        read  ("lookup-self",        lookup_self,     "What there is to know about the caller's token"),
        write ("lookup-self",        lookup_self,     "What there is to know about the caller's token").only_reads(),
        write ("renew",              renew,           "Gives a token more time").runs(Leader).atomic(),
        write ("renew-accessor",     renew_accessor,  "The same, for who knows its accessor").runs(Leader).atomic(),
        write ("renew-self",         renew_self,      "Gives the caller's token more time").runs(Leader).atomic(),
        write ("revoke",             revoke,          "Ends a token and all below it").runs(Leader).atomic(),
        write ("revoke-accessor",    revoke_accessor, "The same, for who knows its accessor").runs(Leader).atomic(),
        write ("revoke-orphan",      revoke_orphan,   "Ends a token; those below it stay, without a parent").runs(Leader).sudo(),
        write ("revoke-self",        revoke_self,     "Ends the caller's token and all below it").runs(Leader).atomic(),
        list  ("roles",              names::<TokenRole>,  "Names of all token roles"),
        read  ("roles/{name}",       roles::show,         "Settings of a token role"),
        write ("roles/{name}",       roles::change,       "Makes or changes a token role").creates_unless(exists::<TokenRole>).also(roles::ALIASES),
        delete("roles/{name}",       remove::<TokenRole>, "Removes a token role; its tokens cannot be renewed any more"),
        write ("tidy",               tidy,            "Clears away what ended tokens have left, which happens by itself too").runs(Leader),
    ])
});

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Create {
    /// The token itself, for who has `sudo`; else it is generated.
    id: Secret,
    /// Policies; none: the caller's.
    policies: Vec<String>,
    /// Kept with the token, for people and policies.
    meta: Option<Texts>,
    /// Makes an orphan; needs `sudo`.
    no_parent: bool,
    /// Leaves the policy `default` out.
    no_default_policy: bool,
    /// For people.
    display_name: String,
    /// Requests it is good for; 0: any number.
    num_uses: i64,
    /// Whether it can be renewed.
    renewable: Option<bool>,
    /// Time for which it is valid unless it is renewed.
    ttl: Seconds,
    /// Older name of `ttl`.
    lease: Seconds,
    /// The longest that it can be valid, whatever else is said.
    explicit_max_ttl: Seconds,
    /// Each renewal gives so much, without an end; needs `sudo`.
    period: Seconds,
    /// `service` or `batch`.
    r#type: String,
    /// Name of whose token it is, if the role allows it.
    entity_alias: String,
}

async fn create(cx: Cx<'_, Sys>, wanted: Create) -> Result<Answer, Failure> {
    make(cx, wanted, false).await
}

async fn create_orphan(cx: Cx<'_, Sys>, wanted: Create) -> Result<Answer, Failure> {
    make(cx, wanted, true).await
}

#[expect(
    clippy::too_many_lines,
    reason = "one rule after the other, as they are documented"
)]
async fn make(cx: Cx<'_, Sys>, wanted: Create, orphan: bool) -> Result<Answer, Failure> {
    let (sys, now_ms) = (cx.engine, cx.request.now_ms);
    let parent = sys.caller()?;
    let above = &parent.known.entry;
    let is_sudo = parent.has(
        &sys.namespace,
        &["auth/token/", cx.request.path].concat(),
        Operation::Write,
        Rights::SUDO,
    );
    // Only the path names it, or it would do so past the policies.
    let role_name = cx.request.path.strip_prefix("create/").unwrap_or_default();
    let role = match role_name {
        "" => None,
        name => match cx.store.get::<TokenRole>(name).await? {
            Some(role) => Some(role),
            None => return Err(Failure::BadRequest(format!("unknown role {name}"))),
        },
    };
    if above.is_batch {
        return Err(Failure::bad("batch tokens cannot create more tokens"));
    }
    if above.num_uses > 0 {
        return Err(Failure::bad(
            "restricted use token cannot generate child tokens",
        ));
    }
    let num_uses = u64::try_from(wanted.num_uses)
        .map_err(|_| Failure::bad("number of uses cannot be negative"))?;
    if !wanted.entity_alias.is_empty() && role.is_none() {
        return Err(Failure::bad(
            "'entity_alias' is only allowed in combination with token role",
        ));
    }
    let for_sudo = |asked: bool, what: &str| match asked && !is_sudo {
        true => Err(Failure::BadRequest(format!(
            "root or sudo privileges required to {what}"
        ))),
        false => Ok(()),
    };
    for_sudo(!wanted.id.reveal().is_empty(), "specify token id")?;
    for_sudo(wanted.no_parent && role.is_none(), "create orphan token")?;
    for_sudo(wanted.period.0 > 0, "create periodic token")?;
    // In a namespace below the parent's, the names of its policies and its entity mean something else, or nothing.
    let is_below = above.namespace != sys.namespace;
    for_sudo(is_below, "directly generate a token in a child namespace")?;
    let inherited: &[String] = if is_below { &[] } else { &above.policies };
    // All namespaces share the tokens' names: one could find out, or take, those of another.
    if !wanted.id.reveal().is_empty() && !sys.namespace.is_root() {
        return Err(Failure::bad(
            "token IDs can only be manually specified in the root namespace",
        ));
    }
    let is_batch = kind(&wanted, role.as_ref())?;

    let with_default = !wanted.no_default_policy
        && !role
            .as_ref()
            .is_some_and(|role| role.token_no_default_policy);
    let given = match &role {
        Some(role) if role.limits_policies() => {
            role.policies(&wanted.policies, inherited, with_default)?
        }
        // Only what the parent has.
        _ if wanted.policies.is_empty() => policies(inherited, is_below && with_default),
        _ if is_sudo => policies(&wanted.policies, with_default),
        _ => {
            let has_default = with_default && above.policies.iter().any(|name| name == "default");
            let given = policies(&wanted.policies, has_default);
            let known = policies(&above.policies, true);
            if !given.iter().all(|name| known.contains(name)) {
                return Err(Failure::bad("child policies must be subset of parent"));
            }
            given
        }
    };
    let is_root = given.iter().any(|name| name == ROOT_POLICY);
    if is_root && is_below {
        return Err(Failure::bad(
            "root tokens may not be created from a parent namespace",
        ));
    }
    if is_root && !above.is_root() {
        return Err(Failure::bad(
            "root tokens may not be created without parent token being root",
        ));
    }
    if is_root && is_batch {
        return Err(Failure::bad("batch tokens cannot be root tokens"));
    }

    let lesser = |one: u64, other: u64| {
        if one == 0 || other == 0 {
            one.max(other)
        } else {
            one.min(other)
        }
    };
    let role_max = role
        .as_ref()
        .map_or(0, |role| role.token_explicit_max_ttl.0);
    let role_period = role.as_ref().map_or(0, |role| role.token_period.0);
    let explicit_max_ttl = lesser(wanted.explicit_max_ttl.0, role_max);
    let period = lesser(wanted.period.0, role_period);
    let asked = wanted.ttl.or(wanted.lease.0);
    let (ttl, warning) = if is_root && asked == 0 && period == 0 && explicit_max_ttl == 0 {
        if above.expires_ms != 0 {
            return Err(Failure::bad(
                "expiring root tokens cannot create non-expiring root tokens",
            ));
        }
        (0, None)
    } else {
        Lifetime {
            increment: asked,
            explicit_max_ttl,
            period,
            default: cx.request.mount.default_lease_ttl,
            longest: cx.request.mount.max_lease_ttl,
            ..Lifetime::default()
        }
        .ttl()?
    };

    let is_orphan = orphan || wanted.no_parent || role.as_ref().is_some_and(|role| role.orphan);
    let path = match &role {
        None => ["auth/token/", cx.request.path].concat(),
        Some(role) if role.path_suffix.is_empty() => {
            format!("auth/token/create/{role_name}")
        }
        Some(role) => format!("auth/token/create/{role_name}/{}", role.path_suffix),
    };
    let entity_id = match &role {
        Some(role) if !wanted.entity_alias.is_empty() => {
            let alias = wanted.entity_alias.to_lowercase();
            let allowed = role.allowed_entity_aliases.iter().flatten();
            let mut allowed = allowed.map(|name| name.to_lowercase());
            if !allowed.any(|pattern| roles::glob(&pattern, &alias)) {
                return Err(Failure::bad("invalid 'entity_alias' value"));
            }
            sys.entity_of(&alias, cx.request.mount.accessor).await?
        }
        _ if is_orphan || is_below => String::new(),
        _ => above.entity_id.clone(),
    };
    let bound = role
        .as_ref()
        .map_or(&[][..], |role| &role.token_bound_cidrs);
    let mut entry = TokenEntry {
        policies: given,
        namespace: sys.namespace.clone(),
        path: sys.namespace.full(&path),
        display_name: display_name(&wanted.display_name),
        metadata: wanted.meta.unwrap_or_default(),
        issued_ms: now_ms,
        creation_ttl: ttl,
        explicit_max_ttl,
        period,
        num_uses: match role.as_ref().map_or(0, |role| role.token_num_uses) {
            0 => num_uses,
            limit if num_uses == 0 => limit,
            limit => limit.min(num_uses),
        },
        renewable: ttl > 0
            && !is_batch
            && wanted.renewable.unwrap_or(true)
            && role.as_ref().is_none_or(|role| role.renewable),
        is_batch,
        parent: if is_orphan {
            String::new()
        } else {
            parent.known.id.to_string()
        },
        entity_id,
        bound_cidrs: networks(bound)?,
        role: role_name.to_owned(),
        ..TokenEntry::default()
    };
    entry.live(ttl, now_ms);

    let storage = sys.core()?.storage();
    let mut batch = Batch::default();
    if !is_orphan {
        still_there(&parent.known, &mut batch);
        found_family(storage, &parent.known.id, &mut batch).await?;
    }
    let custom = Some(wanted.id.reveal()).filter(|id| !id.is_empty());
    if let Some(token) = custom {
        if token.contains('.') {
            return Err(Failure::bad(
                "custom token ID cannot have the 's.' prefix or contain a '.'",
            ));
        }
        if !is_free(storage, &id(storage.barrier(), token), &mut batch).await? {
            return Err(Failure::bad("cannot create a token with a duplicate ID"));
        }
    }
    let issued = issue(storage, entry, custom, &mut batch)?;
    let mut warnings: Vec<String> = warning.into_iter().collect();
    for name in &issued.entry.policies {
        if sys.core()?.policy(&sys.namespace, name).await?.is_none() {
            warnings.push(format!("Policy {name:?} does not exist"));
        }
    }
    sys.commits(batch);
    let auth = auth(&issued.entry, &issued.token, &[])?;
    sys.gives_out(issued);
    Ok(Answer {
        auth: Some(auth),
        warnings,
        ..Answer::default()
    })
}

/// Whether a batch token is wanted, and can be.
fn kind(wanted: &Create, role: Option<&TokenRole>) -> Result<bool, Failure> {
    let roles = role.map_or("default-service", |role| role.token_type.as_str());
    let is_batch = match (roles, wanted.r#type.as_str()) {
        (_, other) if !matches!(other, "" | "default" | "service" | "batch") => {
            return Err(Failure::bad("invalid 'token_type' value"));
        }
        ("service", _) => false,
        ("batch", _) => true,
        (_, "service") => false,
        (_, "batch") => true,
        (roles, _) => roles == "default-batch",
    };
    let cannot = [
        ("explicit_max_ttl", wanted.explicit_max_ttl.0 > 0),
        (
            "num_uses",
            wanted.num_uses != 0 || role.is_some_and(|role| role.token_num_uses > 0),
        ),
        ("period", wanted.period.0 > 0),
        ("id", !wanted.id.reveal().is_empty()),
        (
            "renewable",
            wanted.renewable == Some(true) && wanted.r#type == "batch",
        ),
    ];
    match cannot.iter().find(|(_, given)| is_batch && *given) {
        Some((name, _)) => Err(Failure::BadRequest(format!(
            "batch tokens cannot have {name:?} set"
        ))),
        None => Ok(is_batch),
    }
}

fn display_name(given: &str) -> String {
    if given.is_empty() {
        return "token".to_owned();
    }
    let plain = |character: char| {
        if character.is_ascii_alphanumeric() {
            character
        } else {
            '-'
        }
    };
    let name: String = format!("token-{given}").chars().map(plain).collect();
    name.trim_end_matches('-').to_owned()
}

/// What is written is written only if the token is as it was.
fn still_there(known: &Remembered, batch: &mut Batch) {
    if let Some(key) = &known.stored_key {
        batch.check_stored(key.to_vec(), Expect::ModIndex(known.mod_index));
    }
}

/// A token in answers.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Described {
    accessor: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bound_cidrs: Vec<String>,
    creation_time: u64,
    creation_ttl: u64,
    display_name: String,
    entity_id: String,
    expire_time: Option<String>,
    explicit_max_ttl: u64,
    id: Secret,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    identity_policies: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    issue_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_renewal: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_renewal_time: Option<u64>,
    meta: Option<Texts>,
    #[serde(skip_serializing_if = "String::is_empty")]
    namespace_path: String,
    num_uses: i64,
    orphan: bool,
    path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    period: Option<u64>,
    policies: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    renewable: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<String>,
    ttl: u64,
    r#type: &'static str,
}

/// `token` is empty for who knows its accessor only.
pub(crate) fn described(
    entry: &TokenEntry,
    token: &str,
    identity_policies: &[String],
    now_ms: u64,
) -> Described {
    let ends = entry.expires_ms != 0;
    Described {
        accessor: entry.accessor.clone(),
        bound_cidrs: entry.bound_cidrs.iter().map(addresses::shown).collect(),
        creation_time: entry.issued_ms / 1000,
        creation_ttl: entry.creation_ttl,
        display_name: entry.display_name.clone(),
        entity_id: entry.entity_id.clone(),
        expire_time: time(entry.expires_ms),
        explicit_max_ttl: entry.explicit_max_ttl,
        id: token.to_owned().into(),
        identity_policies: identity_policies.to_vec(),
        issue_time: time(entry.issued_ms).filter(|_| ends),
        last_renewal: time(entry.renewed_ms),
        last_renewal_time: Some(entry.renewed_ms / 1000).filter(|time| *time > 0),
        meta: Some(entry.metadata.clone()).filter(|metadata| !metadata.is_empty()),
        num_uses: i64::try_from(entry.num_uses).unwrap_or(i64::MAX),
        orphan: entry.parent.is_empty(),
        namespace_path: entry.namespace.path().to_owned(),
        path: entry.namespace.local(&entry.path).to_owned(),
        period: Some(entry.period).filter(|period| *period > 0),
        policies: entry.policies.clone(),
        renewable: Some(entry.renewable).filter(|_| ends),
        role: Some(entry.role.clone()).filter(|role| !role.is_empty()),
        ttl: entry.ttl_left(now_ms),
        r#type: if entry.is_batch { "batch" } else { "service" },
    }
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct OfToken {
    /// The token.
    token: Secret,
    /// Time that it shall get.
    increment: Seconds,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct OfAccessor {
    /// The token's accessor.
    accessor: String,
    /// Time that it shall get.
    increment: Seconds,
}

fn own(cx: Cx<'_, Sys>) -> Result<Data<Described>, Failure> {
    let caller = cx.engine.caller()?;
    let policies = &caller.standing.identity_policies;
    let token = cx.engine.token.as_ref().map_or("", |token| token.as_str());
    let entry = &caller.known.entry;
    let mut own = described(entry, token, policies, cx.request.now_ms);
    // Looking was a use. 0 would be any number of them, so that the last one is told by what clients know for it.
    own.num_uses = match own.num_uses {
        0 => 0,
        1 => -1,
        uses => uses - 1,
    };
    Ok(Data(own))
}

async fn lookup_self(cx: Cx<'_, Sys>, _: OfToken) -> Result<Data<Described>, Failure> {
    own(cx)
}

async fn lookup(
    cx: Cx<'_, Sys>,
    OfToken { token, .. }: OfToken,
) -> Result<Data<Described>, Failure> {
    if token.reveal().is_empty() {
        return own(cx);
    }
    match cx.engine.holder(token.reveal(), cx.request.now_ms).await? {
        Some(holder) => {
            let policies = &holder.standing.identity_policies;
            Ok(Data(described(
                &holder.known.entry,
                token.reveal(),
                policies,
                cx.request.now_ms,
            )))
        }
        None => Err(Failure::DeniedBecause("bad token".to_owned())),
    }
}

/// The token that an accessor stands for, valid or not.
async fn behind(cx: Cx<'_, Sys>, accessor: &str) -> Result<Option<(String, Read)>, Failure> {
    if accessor.is_empty() {
        return Err(Failure::listed("missing accessor"));
    }
    let storage = cx.engine.core()?.storage();
    let Some(id) = id_behind(storage, &cx.engine.namespace, accessor).await? else {
        return Ok(None);
    };
    Ok(read_entry(storage, &id).await?.map(|found| (id, found)))
}

/// The same if it is valid, and the policies that it has because of whose it is.
async fn valid(cx: Cx<'_, Sys>, accessor: &str) -> Result<(String, Read, Vec<String>), Failure> {
    let invalid = || Failure::listed("invalid accessor");
    let (id, found) = behind(cx, accessor).await?.ok_or_else(invalid)?;
    let core = cx.engine.core()?;
    let standing = core.standing_of(&found.entry, cx.request.now_ms).await?;
    let policies = standing.ok_or_else(invalid)?.identity_policies.clone();
    Ok((id, found, policies))
}

async fn lookup_accessor(cx: Cx<'_, Sys>, ask: OfAccessor) -> Result<Data<Described>, Failure> {
    let (_, Read { entry, .. }, policies) = valid(cx, &ask.accessor).await?;
    Ok(Data(described(&entry, "", &policies, cx.request.now_ms)))
}

async fn all_accessors(cx: Cx<'_, Sys>, (): ()) -> Result<Data<Keys>, Failure> {
    Keys::of(accessors(cx.engine.core()?.storage(), &cx.engine.namespace).await?)
}

async fn renew_self(
    cx: Cx<'_, Sys>,
    OfToken { increment, .. }: OfToken,
) -> Result<Answer, Failure> {
    let (sys, caller) = (cx.engine, cx.engine.caller()?);
    let token = sys.token.as_ref().map_or("", |token| token.as_str());
    extend(cx, caller, token, increment).await
}

async fn renew(cx: Cx<'_, Sys>, OfToken { token, increment }: OfToken) -> Result<Answer, Failure> {
    if token.reveal().is_empty() {
        return Err(Failure::bad("missing token ID"));
    }
    let holder = cx.engine.holder(token.reveal(), cx.request.now_ms).await?;
    let holder = holder.ok_or_else(|| Failure::bad("token not found"))?;
    extend(cx, &holder, token.reveal(), increment).await
}

async fn renew_accessor(cx: Cx<'_, Sys>, ask: OfAccessor) -> Result<Answer, Failure> {
    let (id, found, _) = valid(cx, &ask.accessor).await?;
    let mut batch = Batch::default();
    batch.check(found.at, Expect::ModIndex(found.mod_index));
    renewed(cx, (&id, &found.entry), "", ask.increment, batch).await
}

async fn extend(
    cx: Cx<'_, Sys>,
    holder: &Caller,
    token: &str,
    increment: Seconds,
) -> Result<Answer, Failure> {
    let known = &holder.known;
    let mut batch = Batch::default();
    still_there(known, &mut batch);
    let whose = (&*known.id, &*known.entry);
    renewed(cx, whose, token, increment, batch).await
}

/// Gives the token more time, by what its role or auth method says today. `batch` makes sure that its entry is still this one.
async fn renewed(
    cx: Cx<'_, Sys>,
    (id, old): (&str, &TokenEntry),
    token: &str,
    increment: Seconds,
    mut batch: Batch,
) -> Result<Answer, Failure> {
    let (entry, warning) = cx.engine.renewed(cx, old, increment).await?;
    let storage = cx.engine.core()?.storage();
    // Those below it end with it, sooner than they thought.
    if entry.expires_ms < old.expires_ms && has_family(storage, id, &mut batch).await? {
        cx.engine.changes_rights();
    }
    replace(storage.barrier(), id, old, &entry, &mut batch)?;
    cx.engine.commits(batch);
    cx.engine.changes_token(id, &entry);
    // The renewal may have changed the entity's groups.
    let standing = cx.engine.core()?.standing_of(&entry, cx.request.now_ms);
    let standing = standing.await?.ok_or(Failure::Denied)?;
    Ok(Answer {
        auth: Some(auth(&entry, token, &standing.identity_policies)?),
        warnings: warning.into_iter().collect(),
        ..Answer::default()
    })
}

impl Sys {
    /// The entry of a token that gets more time, and what was cut off.
    pub(crate) async fn renewed(
        &self,
        cx: Cx<'_, Sys>,
        entry: &TokenEntry,
        increment: Seconds,
    ) -> Result<(TokenEntry, Option<String>), Failure> {
        let now_ms = cx.request.now_ms;
        if entry.is_batch {
            return Err(Failure::bad("batch tokens cannot be renewed"));
        }
        if entry.expires_ms == 0 || !entry.renewable {
            return Err(Failure::bad("lease is not renewable"));
        }
        let mut entry = entry.clone();
        let core = self.core()?;
        let mut wanted = Lifetime {
            increment: increment.0,
            ttl: entry.ttl,
            max_ttl: entry.max_ttl,
            explicit_max_ttl: entry.explicit_max_ttl,
            period: entry.period,
            default: cx.request.mount.default_lease_ttl,
            longest: cx.request.mount.max_lease_ttl,
            age: now_ms.saturating_sub(entry.issued_ms) / 1000,
        };
        if !entry.role.is_empty() {
            let Some(role) = cx.engine.token_role::<TokenRole>(&entry.role).await? else {
                return Err(Failure::BadRequest(format!(
                    "original token role {:?} could not be found, not renewing",
                    entry.role
                )));
            };
            if role.token_period.0 > 0 {
                wanted.period = role.token_period.0;
            }
        }
        if let Some((settings, lifetime)) = core.method_renews(&entry, cx.request).await? {
            wanted = Lifetime {
                ttl: settings.ttl.0,
                max_ttl: settings.max_ttl.0,
                period: settings.period.0,
                default: lifetime.default,
                longest: lifetime.longest,
                ..wanted
            };
            entry.max_ttl = settings.max_ttl.0;
            entry.period = settings.period.0;
        }
        let (ttl, warning) = wanted.ttl()?;
        entry.live(ttl, now_ms);
        entry.renewed_ms = now_ms;
        Ok((entry, warning))
    }
}

async fn ends(cx: Cx<'_, Sys>, id: &str, entry: &TokenEntry) -> Result<Answer, Failure> {
    if entry.is_batch {
        return Err(Failure::bad("batch tokens cannot be revoked"));
    }
    let mut batch = Batch::default();
    if end(cx.engine.core()?.storage(), id, entry, &mut batch).await? {
        cx.engine.changes_rights();
    }
    cx.engine.commits(batch);
    Ok(Answer::default())
}

async fn revoke_self(cx: Cx<'_, Sys>, (): ()) -> Result<Answer, Failure> {
    let known = &cx.engine.caller()?.known;
    ends(cx, &known.id, &known.entry).await
}

/// It is no error if there is no such token: it shall not be valid, and is not.
async fn revoke(cx: Cx<'_, Sys>, OfToken { token, .. }: OfToken) -> Result<Answer, Failure> {
    if token.reveal().is_empty() {
        return Err(Failure::bad("missing token ID"));
    }
    match cx.engine.token(token.reveal()).await? {
        Some(known) => ends(cx, &known.id, &known.entry).await,
        None => Ok(Answer::default()),
    }
}

async fn revoke_accessor(cx: Cx<'_, Sys>, ask: OfAccessor) -> Result<Answer, Failure> {
    match behind(cx, &ask.accessor).await? {
        Some((id, found)) => ends(cx, &id, &found.entry).await,
        None => strongroom_kit::store::warning("No token found with this accessor"),
    }
}

/// First the children lose their parent, in steps; a cut in between leaves some of them orphans, and the same request goes on.
async fn revoke_orphan(cx: Cx<'_, Sys>, OfToken { token, .. }: OfToken) -> Result<Answer, Failure> {
    if token.reveal().is_empty() {
        return Err(Failure::bad("missing token ID"));
    }
    let (sys, core) = (cx.engine, cx.engine.core()?);
    let storage = core.storage();
    let found = sys.token(token.reveal()).await?;
    let found = found.ok_or_else(|| Failure::bad("token to revoke not found"))?;
    loop {
        let below = children(storage, &found.id, TOGETHER).await?;
        if below.is_empty() {
            break;
        }
        let mut batch = Batch::default();
        for child in below {
            batch.delete(format!(
                "{}/{}/{child}",
                crate::state::token::CHILDREN,
                found.id
            ));
            if let Some(Read {
                mut entry,
                at,
                mod_index,
            }) = read_entry(storage, &child).await?
            {
                batch.check(at, Expect::ModIndex(mod_index));
                entry.parent.clear();
                put(storage.barrier(), &child, &entry, &mut batch)?;
            }
        }
        // A repetition finds fewer children, and changes only those.
        storage
            .commit_maintenance(batch, &sys.request_id.fresh(), sys.deadline)
            .await?;
    }
    ends(cx, &found.id, &found.entry).await
}

async fn tidy(cx: Cx<'_, Sys>, (): ()) -> Result<Answer, Failure> {
    cx.engine.core()?.sweep_soon();
    Ok(Answer {
        status: Some(202),
        ..Answer::default()
    }
    .warn("Tidy operation successfully started. Any information from the operation will be printed to Strongroom's server logs."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_for_people_are_plain() {
        for (given, want) in [
            ("", "token"),
            ("bob x!", "token-bob-x"),
            ("a_b", "token-a-b"),
        ] {
            assert_eq!(display_name(given), want);
        }
    }
}
