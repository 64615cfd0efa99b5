//! Restrictions in policies that a request can avoid.

use serde_json::Value;
use strongroom_kit::{Operation, Row};
use tokio::task::coop::consume_budget;

use super::{
    objects::MountTypes,
    policies::{MAX_PART_MIB, NamespacePolicies},
};
use crate::{
    operations::check::{inspector::Inspector, rule::Findings},
    state::policy::{ReviewedPolicy, ReviewedRule, RuleRestriction},
    sys::{
        MountEndpoints,
        policy_routes::{PolicyRoutes, ReachedMount},
    },
};

/// A mount type, and the names of one of its endpoints. After a final slash, the rest of the path is
/// the same for all names.
#[rustfmt::skip]
const ENDPOINT_NAMES: &[(&str, &[&str])] = &[
    ("aws",      &["creds/", "sts/"]),
    ("aws",      &["identity-accesslist/", "identity-whitelist/"]),
    ("aws",      &["roletag-denylist/", "roletag-blacklist/"]),
    ("identity", &["entity-alias", "alias", "persona"]),
    ("identity", &["entity-alias/id/", "alias/id/", "persona/id/"]),
    ("pki",      &["issue/", "issuer/default/issue/"]),
    ("pki",      &["sign/", "issuer/default/sign/"]),
    ("pki",      &["sign-verbatim", "issuer/default/sign-verbatim"]),
    ("pki",      &["sign-verbatim/", "issuer/default/sign-verbatim/"]),
    ("pki",      &["root/sign-intermediate", "issuer/default/sign-intermediate"]),
    ("pki",      &["root/sign-self-issued", "issuer/default/sign-self-issued"]),
    ("pki",      &["root/generate/", "root/rotate/", "issuers/generate/root/"]),
    ("pki",      &["intermediate/generate/", "issuers/generate/intermediate/"]),
    ("pki",      &["config/ca", "issuers/import/bundle"]),
    ("system",   &["policies/acl/", "policy/"]),
    ("system",   &["leases/revoke", "revoke"]),
    ("system",   &["leases/revoke/", "revoke/"]),
    ("system",   &["leases/revoke-prefix/", "revoke-prefix/"]),
    ("system",   &["leases/revoke-force/", "revoke-force/"]),
];

pub(super) async fn unmatched_denials(namespace: &NamespacePolicies<'_>, findings: &mut Findings) {
    report_rules(namespace, findings, |policy, rule| {
        if !rule.blocks_requests() {
            return None;
        }
        let cause = namespace.routes.check_rule(policy, rule).err()?;
        Some(format!("protects nothing: it {cause}"))
    })
    .await;
}

pub(super) async fn other_endpoint_names(
    namespace: &NamespacePolicies<'_>,
    findings: &mut Findings,
) {
    if namespace.is_partial {
        findings.not_checked(&format!(
            "a namespace has over {MAX_PART_MIB} MiB of policies, so not all were compared with each other"
        ));
    }
    report_rules(namespace, findings, |policy, rule| {
        let mounts = namespace.routes.distinct_mounts(rule.path());
        mounts.flat_map(|reached| EndpointAlias::all(&reached)).find_map(|alias| {
            let granting = alias.granting_policy(&namespace.policies, policy, rule)?;
            Some(format!(
                "does not cover {:?}, another name of the same endpoint, which the policy {:?} grants",
                alias.other_path, granting.name
            ))
        })
    })
    .await;
}

pub(super) async fn other_parameter_names(
    namespace: &NamespacePolicies<'_>,
    findings: &mut Findings,
) {
    report_rules(namespace, findings, |_, rule| {
        let (restricted, other) = overlooked_parameter(namespace.routes, rule)?;
        Some(format!(
            "restricts {restricted}, but not {other}, which sets the same value"
        ))
    })
    .await;
}

/// See [`NamespacePolicies::cluster_roles`].
async fn cluster_roles(cluster: &Inspector<'_>, findings: &mut Findings) -> Vec<(String, String)> {
    let mut roles = Vec::new();
    let collect = MountTypes::Engine("kubernetes").visit(cluster, findings, "roles", |role, _| {
        if role.text("kubernetes_role_type") == "ClusterRole"
            && role.text("service_account_name").is_empty()
            && !role.list("allowed_kubernetes_namespaces").contains(&"*")
        {
            roles.push((
                role.full_path(),
                format!("{}creds/{}", role.mount.path, role.name),
            ));
        }
    });
    let outcome = collect.await;
    findings.checked(outcome);
    roles
}

pub(super) async fn cluster_role_bindings(
    namespace: &NamespacePolicies<'_>,
    findings: &mut Findings,
) {
    let reading = cluster_roles(namespace.cluster, findings);
    let roles = namespace.cluster_roles.get_or_init(|| reading).await;
    if roles.is_empty() {
        return;
    }
    report_rules(namespace, findings, |policy, rule| {
        let rule_for = |path: &str| policy.deciding_rule(namespace.routes.namespace.try_local_path(path)?);
        if !rule.permits(Operation::Write) || !rule.overlooks_parameter("cluster_role_binding") {
            return None;
        }
        let (role, _) = roles.iter().find(|(role, credentials)| {
            // Whoever may edit the role gains nothing.
            rule_for(credentials).is_some_and(|deciding| std::ptr::eq(deciding, rule))
                && !rule_for(role).is_some_and(|deciding| deciding.permits(Operation::Write))
        })?;
        Some(format!(
            "lacks cluster_role_binding in denied_parameters, so clients can get the ClusterRole of \
             {role:?} in all Kubernetes namespaces"
        ))
    })
    .await;
}

/// Adds a finding for each rule for which `find_fault` returns the rest of a sentence about it.
async fn report_rules(
    namespace: &NamespacePolicies<'_>,
    findings: &mut Findings,
    find_fault: impl Fn(&ReviewedPolicy, &ReviewedRule) -> Option<String> + Send,
) {
    for (policy, rule) in namespace.rules(findings) {
        consume_budget().await;
        if let Some(fault) = find_fault(policy, rule) {
            let risk = format!("The {} {fault}.", policy.describe(rule));
            namespace.report(findings, policy, risk);
        }
    }
}

/// A path that a rule matches, and another path with the same effect.
struct EndpointAlias {
    path: String,
    other_path: String,
    operations: Vec<Operation>,
}

impl EndpointAlias {
    fn all(reached: &ReachedMount<'_>) -> Vec<Self> {
        let mut aliases = Vec::new();
        let Some(endpoints) = MountEndpoints::for_mount(reached.mount) else {
            return aliases;
        };
        for (_, names) in ENDPOINT_NAMES
            .iter()
            .filter(|(kind, _)| *kind == reached.mount.kind)
        {
            // A rule for `issuer/…` restricts the choice of an issuer, not the operation.
            for name in names.iter().filter(|name| !name.starts_with("issuer/")) {
                let parameter = if name.ends_with('/') { "{+name}" } else { "" };
                let Some(example) = reached.rest.example_for(&format!("{name}{parameter}")) else {
                    continue;
                };
                for other_name in names.iter().filter(|other| *other != name) {
                    let other = example.replacen(name, other_name, 1);
                    let mut operations = Operation::ALL.to_vec();
                    operations.retain(|operation| endpoints.row(*operation, &other).is_ok());
                    aliases.push(Self {
                        path: format!("{}{example}", reached.mount_path),
                        other_path: format!("{}{other}", reached.mount_path),
                        operations,
                    });
                }
            }
        }
        aliases
    }

    /// A policy that grants both paths, although `rule` of `policy` restricts only the first.
    fn granting_policy<'p>(
        &self,
        all_policies: &'p [ReviewedPolicy],
        policy: &'p ReviewedPolicy,
        rule: &ReviewedRule,
    ) -> Option<&'p ReviewedPolicy> {
        if rule.restriction == RuleRestriction::None {
            return None;
        }
        let is_weaker_grant = |other: &ReviewedRule| {
            other.restriction < rule.restriction
                && self
                    .operations
                    .iter()
                    .any(|operation| other.permits(*operation))
        };
        let grants_path = |candidate: &ReviewedPolicy| {
            let mut rules = candidate.rules.iter();
            rules.any(|other| other.matches(&self.path) && is_weaker_grant(other))
        };
        if is_weaker_grant(policy.deciding_rule(&self.path)?) {
            return None;
        }
        if let Some(deciding) = policy.deciding_rule(&self.other_path) {
            return (is_weaker_grant(deciding) && grants_path(policy)).then_some(policy);
        }
        // A deny that is no exception to its own policy is meant to be combined with others.
        if rule.restriction != RuleRestriction::Deny || grants_path(policy) {
            return None;
        }
        all_policies.iter().find(|other| {
            grants_path(other)
                && other
                    .deciding_rule(&self.other_path)
                    .is_some_and(is_weaker_grant)
        })
    }
}

/// A parameter that `rule` restricts, and another name for it that the rule accepts.
fn overlooked_parameter(routes: PolicyRoutes<'_>, rule: &ReviewedRule) -> Option<(String, String)> {
    let restricted = rule.restricted_parameters();
    if restricted.is_empty() {
        return None;
    }
    routes.distinct_mounts(rule.path()).find_map(|reached| {
        MountEndpoints::for_mount(reached.mount)?
            .rows()
            .filter(|row| rule.permits(row.operation) && reached.rest.reaches(row))
            .flat_map(renamed_parameters)
            .flat_map(|(old, new)| [(old.clone(), new.clone()), (new, old)])
            .find(|(name, other)| {
                restricted.contains(&name.as_str()) && rule.overlooks_parameter(other)
            })
    })
}

/// The older and the current names of an endpoint's parameters, as its help gives them.
fn renamed_parameters(row: &Row) -> Vec<(String, String)> {
    let schema = (row.ask)();
    let properties = schema.get("properties").and_then(Value::as_object);
    let described = properties
        .into_iter()
        .flatten()
        .filter_map(|(old, property)| {
            let description = property.get("description")?.as_str()?;
            let (new, _) = description
                .strip_prefix("Older name of `")?
                .split_once('`')?;
            Some((old.as_str(), new))
        });
    let mut names: Vec<_> = described.collect();
    names.extend_from_slice(row.aliases);
    names
        .into_iter()
        .map(|(old, new)| (old.to_owned(), new.to_owned()))
        .collect()
}
