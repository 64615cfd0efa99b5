//! Names the ACL policies that may decide a request differently than in the source.

use std::{collections::BTreeSet, sync::Arc};

use serde_json::Value;
use strongroom_api::policy::{Acl, AclPolicy, AclRuleOutline, PolicySubject};
use strongroom_kit::{Capabilities, Operation};

use super::{
    dialect::SourceDialect,
    listings::{WildcardRules, may_match},
    record_check::read_converted,
};
use crate::{FindingEffect, ImportError, job::MountJob};

const LIST_DENIED: &str = "a deny on FOLDER/* also denies listing FOLDER, which the source \
    allowed to a token with list in a broader wildcard rule; add an exact rule for FOLDER/ to \
    decide it";
const LIST_ORDER: &str = "for a token whose wildcard rules for FOLDER and for FOLDER/ disagree \
    about list, such as kv/* and kv/d/*, Strongroom may allow a listing that the source denied, \
    or the reverse; add an exact rule for FOLDER/ to decide it";
const ALLOWED_LISTS: &str = "allowed_parameters also accepts an empty value and any list of \
    allowed values, which the source may have denied; required_parameters excludes the empty \
    value";
const ALLOWED_VALUES: &str = "in allowed_parameters, * does not match across a comma, and a \
    boolean in a JSON policy allows only itself";
const DENIED_VALUES: &str = "denied_parameters denies every form of a value, such as another \
    case or type, or an item of a list, and * denies all values";
const REQUIRED_VALUES: &str = "null does not satisfy required_parameters, nor does an empty \
    value that allowed_parameters does not list";
const WRAPPING: &str = "a wrapping TTL of 0, or one on a snapshot or metrics, does not satisfy \
    min_wrapping_ttl or max_wrapping_ttl";
const TEMPLATE_VALUES: &str = "if a template's value is empty, or contains *, + or a / that the \
    policy does not allow, its rule grants nothing but still restricts, and the token's other \
    rules apply";
const SPELLING: &str = "a rule that restricts a name also restricts it in another case or with a \
    trailing slash";
const MERGE: &str = "identity/entity/merge also needs sudo; add it if this policy is to merge \
    entities";
const UNUSED_CAPABILITY: &str = "scan and subscribe grant nothing, because there are no \
    recursive lists or events";
const CONTROL_GROUP: &str = "its control group refuses requesters without an entity, checks the \
    requester and the approvers again at unwrapping, and shows approvers the names of a \
    request's fields instead of their values";

/// The rule of the built-in `default` policy that lets a token read its own entity.
const OWN_ENTITY_RULE: &str = "identity/entity/name/{{identity.entity.name}}";

pub(super) fn report(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let mut policies = Vec::new();
    for name in job.source.relative_paths("policy/") {
        let path = format!("policy/{name}");
        if let Some(stored) = read_converted(job, &path)?
            && let Some(text) = stored.peek("Raw").and_then(Value::as_str)
            && let Ok(policy) = AclPolicy::parse(name, text)
        {
            policies.push((path, policy.outline(), Arc::new(policy)));
        }
    }

    let dialect = SourceDialect::of(job.context.source);
    let wildcards = WildcardRules::new(policies.iter().flat_map(|(_, rules, _)| rules));
    for (path, rules, policy) in &policies {
        let mut reasons = policy_differences(policy, rules, dialect);
        let paths: BTreeSet<_> = rules
            .iter()
            .map(|rule| rule.path.trim_end_matches('/'))
            .collect();
        let has_exact_rule = |folder: &str| !folder.contains('+') && paths.contains(folder);
        let mut folders = rules
            .iter()
            .filter_map(|rule| wildcards.disputed_folder(rule, dialect));
        if folders.any(|folder| !has_exact_rule(folder) && may_be_listed(job, folder)) {
            reasons.push(match dialect {
                SourceDialect::Vault2 => LIST_DENIED,
                SourceDialect::Vault1 | SourceDialect::OpenBao => LIST_ORDER,
            });
        }
        for reason in reasons {
            job.add_finding(FindingEffect::Changed, path, reason);
        }
    }
    Ok(())
}

/// The differences that do not depend on other policies.
fn policy_differences(
    policy: &Arc<AclPolicy>,
    rules: &[AclRuleOutline],
    dialect: SourceDialect,
) -> Vec<&'static str> {
    let text = policy.text();
    let is_json = text.trim_start().starts_with('{');
    let allowed_values = || rules.iter().flat_map(|rule| &rule.allowed_values);
    let is_stricter = |value: &Value| {
        is_json && value.is_boolean() || value.as_str().is_some_and(|value| value.contains('*'))
    };
    let acl = Acl::new(std::slice::from_ref(policy), &PolicySubject::default());
    let merge = acl.capabilities_for("identity/entity/merge", Operation::Write);

    let checks = [
        (
            ALLOWED_LISTS,
            dialect != SourceDialect::Vault2 && allowed_values().next().is_some(),
        ),
        (ALLOWED_VALUES, allowed_values().any(is_stricter)),
        (DENIED_VALUES, rules.iter().any(|rule| rule.denies_values)),
        (
            REQUIRED_VALUES,
            rules.iter().any(|rule| rule.requires_parameters),
        ),
        (CONTROL_GROUP, text.contains("control_group")),
        (WRAPPING, rules.iter().any(|rule| rule.requires_wrapping)),
        (
            TEMPLATE_VALUES,
            rules.iter().any(|rule| template_may_differ(rule, dialect)),
        ),
        (
            SPELLING,
            rules
                .iter()
                .any(|rule| rule.ignores_case && is_exception(rule, rules)),
        ),
        (
            MERGE,
            merge.contains(Capabilities::UPDATE) && !merge.contains(Capabilities::SUDO),
        ),
        (
            UNUSED_CAPABILITY,
            text.contains("\"scan\"") || text.contains("\"subscribe\""),
        ),
    ];
    checks
        .into_iter()
        .filter_map(|(reason, applies)| applies.then_some(reason))
        .collect()
}

/// An ID has no special characters. A name is never empty, and one with a wildcard grants nothing
/// in Vault 2 either.
fn template_may_differ(rule: &AclRuleOutline, dialect: SourceDialect) -> bool {
    let names_differ = dialect != SourceDialect::Vault2 || rule.capabilities == Capabilities::DENY;
    let mut templates = rule
        .path
        .split("{{")
        .filter_map(|part| part.split_once("}}"));
    rule.path != OWN_ENTITY_RULE
        && templates.any(|(selector, _)| {
            selector.contains("metadata.") || names_differ && selector.trim().ends_with(".name")
        })
}

/// Whether `rule` is a `deny`, or withholds a capability that a broader rule of its policy grants.
fn is_exception(rule: &AclRuleOutline, rules: &[AclRuleOutline]) -> bool {
    rule.capabilities == Capabilities::DENY
        || rules.iter().any(|other| {
            other.capabilities != Capabilities::DENY
                && !rule.capabilities.contains(other.capabilities)
                && other.path != rule.path
                && may_match(&other.path, &rule.path)
        })
}

/// False for the paths without a list operation that most policies have: those of `default`, and
/// the data of KV version 2.
fn may_be_listed(job: &MountJob<'_, '_>, folder: &str) -> bool {
    let is_kv_data = job.namespace.mounts.iter().any(|mount| {
        let options = mount.target.options.as_ref();
        let version = options.and_then(|options| options.get("version"));
        let rest = folder.strip_prefix(job.namespace.local_path(mount));
        version.is_some_and(|version| version == "2")
            && rest.is_some_and(|rest| rest.split('/').next() == Some("data"))
    });
    !is_kv_data
        && !matches!(
            folder,
            "sys/tools/hash" | "identity/oidc/provider/+/authorize"
        )
}
