//! `sys/policy`, `sys/policies/…`: policies, and password policies, as they are written and kept.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, AtTop, Cx, Data, Endpoint, Failure, Keys, Name, Page, Secret, Transaction, Unsupported,
    case::Case as _, delete, duration, encoding, hcl, list, names, password, read, remove, write,
};

use crate::{
    state::{
        password_policy::PasswordPolicy,
        policy::{StoredPolicy, clean_name},
    },
    sys::level,
};

/// Paths are relative to `sys/`.
#[rustfmt::skip]
pub(crate) fn endpoints<E: Sync + 'static>() -> Vec<Endpoint<E>> {
    use strongroom_kit::Operation::List;
    vec![
        list  ("policies/acl/{*name}",              all,                       "Lists the ACL policies, or those under a name prefix that ends at a slash")
            .guarded_like("policies/acl/", &[(List, "policies/acl")]),
        read  ("policies/acl/{*name}",              show,                      "Reads an ACL policy"),
        write ("policies/acl/{*name}",              change,                    "Creates or updates an ACL policy").changes_rights().unsupported(UNSUPPORTED),
        delete("policies/acl/{*name}",              delete_policy,             "Deletes an ACL policy, which immediately affects all tokens that have it").changes_rights(),
        read  ("policy",                            all_old,                   "Lists the ACL policies (legacy form of `policies/acl`)"),
        list  ("policy/{*name}",                    all_old,                   "Lists the ACL policies (legacy form of `policies/acl`)")
            .guarded_like("policy/", &[(List, "policy")]),
        read  ("policy/{*name}",                    show_old,                  "Reads an ACL policy (legacy form of `policies/acl`)"),
        write ("policy/{*name}",                    change,                    "Creates or updates an ACL policy (legacy form of `policies/acl`)").also(&[("rules", "policy")]).changes_rights().unsupported(UNSUPPORTED),
        delete("policy/{*name}",                    delete_policy,             "Deletes an ACL policy (legacy form of `policies/acl`)").changes_rights(),
        list  ("policies/password",                 names::<PasswordPolicy>,   "Lists the password policies"),
        read  ("policies/password/{name}",          show_password_policy,      "Reads a password policy"),
        write ("policies/password/{name}",          change_password_policy,    "Creates or updates a password policy"),
        delete("policies/password/{name}",          remove::<PasswordPolicy>,  "Deletes a password policy"),
        read  ("policies/password/{name}/generate", generate,                  "Generates a password from a password policy"),
    ]
}

/// OpenBao's, for what policies here do not do. Passed over, a policy would live longer than somebody thought, or be written over.
const UNSUPPORTED: &[Unsupported] = &[
    Unsupported::refused(
        "allow_wildcards_in_identity_templates",
        "identity templates never expand to wildcards",
    ),
    Unsupported::refused("cas", NO_VERSIONS),
    Unsupported::refused("cas_required", NO_VERSIONS),
    Unsupported::refused("expiration", NO_EXPIRY),
    Unsupported::refused("ttl", NO_EXPIRY),
];
const NO_VERSIONS: &str = "policies are not versioned";
const NO_EXPIRY: &str = "policies do not expire";

/// An ACL policy.
#[derive(Deserialize, JsonSchema)]
struct Written {
    /// The name of the policy. It is converted to lowercase.
    name: String,
    /// The policy document in HCL or JSON, optionally base64-encoded.
    #[serde(default)]
    policy: String,
    /// Whether the value of an `{{identity.…}}` template in a rule's path may contain slashes.
    #[serde(default)]
    allow_slashes_in_identity_templates: bool,
}

async fn change(cx: Cx<'_, impl Sync>, written: Written) -> Result<Answer, Failure> {
    let name = checked_name(cx.store, &written.name).await?;
    if matches!(name.as_str(), "root" | "response-wrapping") {
        return Err(Failure::BadRequest(format!(
            "cannot update {name:?} policy"
        )));
    }
    // Unlike other fields, it is a condition also when it is 0.
    if cx
        .request
        .fields
        .get("cas")
        .is_some_and(|cas| *cas == 0 || cas == "0")
    {
        return Err(Failure::BadRequest(format!(
            "cas is not supported: {NO_VERSIONS}"
        )));
    }
    let policy = StoredPolicy {
        policy: decoded(written.policy),
        allow_slashes_in_identity_templates: written.allow_slashes_in_identity_templates,
        disabled_reason: String::new(),
    };
    if policy.policy.is_empty() {
        return Err(Failure::bad("'policy' parameter not supplied or empty"));
    }
    let parsed = policy.parse(&name);
    parsed.map_err(|error| Failure::BadRequest(format!("failed to parse policy: {error}")))?;
    hcl::require_level(&policy.policy, cx.store.feature_level())?;
    if let Ok(items) = hcl::parse(&policy.policy) {
        require_level_for_ttls(&items, cx.store.feature_level())?;
    }
    cx.store.put(&name, &policy)?;
    if name == written.name {
        return Ok(Answer::default());
    }
    Ok(Answer::default().warn(format!("policy name was converted to {name}")))
}

/// Rejects the wrapping TTLs that make version 0.1.0 refuse a policy, and with it every token that has the policy.
fn require_level_for_ttls(items: &[hcl::Item], active: u32) -> Result<(), Failure> {
    for item in items {
        if let hcl::Node::Value(serde_json::Value::String(text)) = &item.node
            && item.name.fold_case().ends_with("_wrapping_ttl")
        {
            duration::require_level(&item.name, text, active)?;
        }
        for block in item.blocks().unwrap_or_default() {
            require_level_for_ttls(block, active)?;
        }
    }
    Ok(())
}

/// The stored name of a policy. `own/` does not name `own`: a rule for the policies in the folder `own/*` matches that path.
async fn checked_name(store: &Transaction<'_>, name: &str) -> Result<String, Failure> {
    if has_empty_segment(name) {
        return Err(Failure::bad(
            "the policy name must not be empty or contain an empty path segment",
        ));
    }
    StoredPolicy::stored_name(store, name).await
}

fn has_empty_segment(name: &str) -> bool {
    name.split('/').any(str::is_empty)
}

/// Vault takes a policy in base64 too.
fn decoded(text: String) -> String {
    let bytes = encoding::base64(&text).ok();
    bytes
        .and_then(|bytes| String::from_utf8(bytes.to_vec()).ok())
        .unwrap_or(text)
}

async fn delete_policy(cx: Cx<'_, impl Sync>, Name { name }: Name) -> Result<(), Failure> {
    let name = checked_name(cx.store, &name).await?;
    match name.as_str() {
        "default" => Err(Failure::bad("cannot delete default policy")),
        "root" | "response-wrapping" => Err(Failure::BadRequest(format!(
            "cannot delete {name:?} policy"
        ))),
        _ => {
            cx.store.remove::<StoredPolicy>(&name);
            Ok(())
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct Shown {
    /// The name of the policy.
    name: String,
    #[serde(flatten)]
    policy: StoredPolicy,
}

async fn show(cx: Cx<'_, impl Sync>, Name { name }: Name) -> Result<Data<Shown>, Failure> {
    if has_empty_segment(&name) {
        return Err(Failure::NotFound);
    }
    let name = StoredPolicy::stored_name(cx.store, &name).await?;
    let policy = StoredPolicy::load(cx.store, &name).await?;
    let policy = policy.ok_or(Failure::NotFound)?;
    Ok(Data(Shown { name, policy }))
}

#[derive(Serialize, JsonSchema)]
struct ShownOld {
    /// The name of the policy.
    name: String,
    /// The policy document, as it was written.
    rules: String,
}

async fn show_old(cx: Cx<'_, impl Sync>, name: Name) -> Result<AtTop<ShownOld>, Failure> {
    let Data(Shown { name, policy }) = show(cx, name).await?;
    let rules = policy.policy;
    Ok(AtTop(ShownOld { name, rules }))
}

async fn all(cx: Cx<'_, impl Sync>, Name { name }: Name) -> Result<Data<Keys>, Failure> {
    let (folder, page) = (clean_name(&name), cx.page()?);
    let mut names = policies(cx.store, &folder, &page).await?;
    let legacy = name.trim_end_matches('/').legacy_case();
    if legacy != folder {
        names.extend(policies(cx.store, &legacy, &page).await?);
        names = page.of_unsorted(names);
    }
    Keys::of(names)
}

#[derive(Serialize, JsonSchema)]
struct AllOld {
    /// The names of the policies.
    keys: Vec<String>,
    /// The names of the policies; identical to `keys`.
    policies: Vec<String>,
}

async fn all_old(cx: Cx<'_, impl Sync>, Name { name }: Name) -> Result<AtTop<AllOld>, Failure> {
    let Data(Keys { keys }) = all(cx, Name { name }).await?;
    let policies = keys.clone();
    Ok(AtTop(AllOld { keys, policies }))
}

/// Full names of all policies, or of those in `folder`; the one for wrapping tokens is not shown. `root` comes last in the whole list, as
/// in Vault.
async fn policies(
    store: &Transaction<'_>,
    folder: &str,
    page: &Page,
) -> Result<Vec<String>, Failure> {
    let mut names = store.tree_page::<StoredPolicy>(folder, page).await?;
    if !folder.is_empty() {
        return Ok(names);
    }
    names.push("default".to_owned());
    names = page.of_unsorted(names);
    names.push("root".to_owned());
    if !page.is_whole() {
        names = page.of_unsorted(names);
    }
    Ok(names)
}

#[derive(Deserialize, JsonSchema)]
struct WrittenPasswordPolicy {
    /// The name of the password policy.
    name: String,
    /// The password length and character rules in HCL or JSON, optionally base64-encoded.
    #[serde(default)]
    policy: String,
    /// The source of randomness. Both values use the operating system's generator, mixed with the HSM's if entropy augmentation is
    /// configured.
    #[schemars(extend("enum" = ["platform", "seal"]))]
    #[serde(default)]
    entropy_source: String,
}

async fn change_password_policy(
    cx: Cx<'_, impl Sync>,
    written: WrittenPasswordPolicy,
) -> Result<Answer, Failure> {
    let policy = decoded(written.policy);
    if policy.is_empty() {
        return Err(Failure::listed("missing policy"));
    }
    let text = policy.clone();
    strongroom_kit::aside::aside(move || password::check(&text)).await??;
    hcl::require_level(&policy, cx.store.feature_level())?;
    let mut entropy_source = written.entropy_source;
    let mut answer = match entropy_source.as_str() {
        "" | "platform" => Answer::default(),
        "seal" => Answer::default().warn("the HSM contributes entropy to passwords only on nodes that have an entropy \"seal\" stanza"),
        other => return Err(Failure::listed(&format!("unsupported entropy source {other}"))),
    };
    if !entropy_source.is_empty() && !level::stores_vault_settings(cx) {
        entropy_source.clear();
        answer = level::warn_of_dropped(answer, &["entropy_source"]);
    }
    cx.store.put(
        &written.name,
        &PasswordPolicy {
            policy,
            entropy_source,
        },
    )?;
    Ok(answer)
}

async fn show_password_policy(
    cx: Cx<'_, impl Sync>,
    Name { name }: Name,
) -> Result<Data<PasswordPolicy>, Failure> {
    let policy = cx.store.get(&name).await?.ok_or_else(|| {
        let why = "1 error occurred:\n\t* policy does not exist\n\n";
        Failure::NoRoute(why.to_owned())
    })?;
    Ok(Data(policy))
}

#[derive(Serialize, JsonSchema)]
struct Generated {
    /// The generated password. It is not stored.
    password: Secret,
}

async fn generate(cx: Cx<'_, impl Sync>, name: Name) -> Result<Data<Generated>, Failure> {
    let Data(PasswordPolicy { policy, .. }) = show_password_policy(cx, name).await?;
    let password = password::generate_aside(&policy).await?;
    Ok(Data(Generated { password }))
}

#[cfg(test)]
mod tests {
    use Operation::{Delete, List, Read, Write};
    use base64::{Engine as _, engine::general_purpose::STANDARD};
    use serde_json::{Value, json};
    use strongroom_kit::{Endpoints, Operation, testing::TestMount};

    use super::*;

    const POLICY: &str = r#"path "secret/*" { capabilities = ["read"] }"#;

    fn table() -> Endpoints {
        Endpoints::new("sys", "Policies", endpoints())
    }

    #[test]
    fn policies_are_kept_as_vault_keeps_them() {
        let table = table();
        let mount = TestMount::new(&table);
        let bad = |why: &str| Err(Failure::bad(why));
        let written = json!({ "policy": POLICY });
        for (operation, path, body, want) in [
            (Write, "policies/acl/Web", written.clone(), Ok(Value::Null)),
            (
                Read,
                "policies/acl/web",
                json!({}),
                Ok(json!({ "name": "web", "policy": POLICY })),
            ),
            (
                Read,
                "policy/WEB",
                json!({}),
                Ok(json!({ "name": "web", "rules": POLICY })),
            ),
            (
                Write,
                "policy/team/a b",
                json!({ "rules": STANDARD.encode(POLICY) }),
                Ok(Value::Null),
            ),
            (
                Read,
                "policies/acl/team/a b",
                json!({}),
                Ok(json!({ "name": "team/a b", "policy": POLICY })),
            ),
            (
                List,
                "policies/acl",
                json!({}),
                Ok(json!({ "keys": ["default", "team/a b", "web", "root"] })),
            ),
            (
                List,
                "policies/acl/team",
                json!({}),
                Ok(json!({ "keys": ["team/a b"] })),
            ),
            (List, "policies/acl/none", json!({}), Err(Failure::NotFound)),
            (
                Read,
                "policy",
                json!({}),
                Ok(
                    json!({ "keys": ["default", "team/a b", "web", "root"], "policies": ["default", "team/a b", "web", "root"] }),
                ),
            ),
            (Read, "policies/acl/web/", json!({}), Err(Failure::NotFound)),
            (
                Delete,
                "policies/acl/web/",
                json!({}),
                bad("the policy name must not be empty or contain an empty path segment"),
            ),
            (Delete, "policies/acl/team/a b", json!({}), Ok(Value::Null)),
            (Delete, "policy/web", json!({}), Ok(Value::Null)),
            (Read, "policies/acl/web", json!({}), Err(Failure::NotFound)),
            (
                Read,
                "policies/acl/root",
                json!({}),
                Ok(json!({ "name": "root", "policy": "" })),
            ),
            (
                Write,
                "policies/acl/root",
                written.clone(),
                bad("cannot update \"root\" policy"),
            ),
            (
                Delete,
                "policies/acl/Root",
                json!({}),
                bad("cannot delete \"root\" policy"),
            ),
            (
                Write,
                "policy/response-wrapping",
                written.clone(),
                bad("cannot update \"response-wrapping\" policy"),
            ),
            (
                Delete,
                "policy/default",
                json!({}),
                bad("cannot delete default policy"),
            ),
            (Write, "policy/default", written.clone(), Ok(Value::Null)),
            (
                Read,
                "policy/default",
                json!({}),
                Ok(json!({ "name": "default", "rules": POLICY })),
            ),
            (
                List,
                "policy",
                json!({}),
                Ok(json!({ "keys": ["default", "root"], "policies": ["default", "root"] })),
            ),
            (
                Write,
                "policies/acl/a//b",
                written,
                bad("the policy name must not be empty or contain an empty path segment"),
            ),
            (
                Write,
                "policies/acl/a",
                json!({}),
                bad("'policy' parameter not supplied or empty"),
            ),
            (
                Write,
                "policies/acl/a",
                json!({ "policy": POLICY, "ttl": "1h" }),
                bad("ttl is not supported: policies do not expire"),
            ),
            (
                Write,
                "policies/acl/a",
                json!({ "policy": "path \"a\" {\n capabilities = [\"bogus\"] }" }),
                bad("failed to parse policy: path \"a\": invalid capability \"bogus\" on line 2"),
            ),
        ] {
            let answer = mount.data(operation, path, &body);
            assert_eq!(answer, want, "{operation:?} {path} {body}");
        }
    }

    #[test]
    fn built_in_policies_are_policies() {
        for name in ["default", "response-wrapping", "root"] {
            StoredPolicy::built_in(name).unwrap().parse(name).unwrap();
        }
    }

    #[test]
    fn password_policies_give_passwords() {
        let table = table();
        let mount = TestMount::new(&table);
        let policy = r#"length = 10 rule "charset" { charset = "a" }"#;
        let missing =
            || Failure::NoRoute("1 error occurred:\n\t* policy does not exist\n\n".to_owned());
        for (operation, path, body, want) in [
            (
                Write,
                "policies/password/web",
                json!({ "policy": policy }),
                Ok(Value::Null),
            ),
            (
                Read,
                "policies/password/web",
                json!({}),
                Ok(json!({ "policy": policy })),
            ),
            (
                Read,
                "policies/password/web/generate",
                json!({}),
                Ok(json!({ "password": "aaaaaaaaaa" })),
            ),
            (
                List,
                "policies/password",
                json!({}),
                Ok(json!({ "keys": ["web"] })),
            ),
            (
                Write,
                "policies/password/web",
                json!({}),
                Err(Failure::listed("missing policy")),
            ),
            (Delete, "policies/password/web", json!({}), Ok(Value::Null)),
            (Read, "policies/password/web", json!({}), Err(missing())),
            (
                Read,
                "policies/password/web/generate",
                json!({}),
                Err(missing()),
            ),
        ] {
            let answer = mount.data(operation, path, &body);
            assert_eq!(answer, want, "{operation:?} {path} {body}");
        }
    }
}
