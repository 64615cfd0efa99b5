//! Roles of auth methods that admit everyone whom their identity provider knows.

use serde_json::Value;
use strongroom_kit::pem;

use super::objects::{MountObject, MountTypes::Auth};
use crate::operations::check::{
    inspector::{Inspector, NotChecked},
    rule::Findings,
};

fn matches_everything(glob: &str) -> bool {
    !glob.is_empty() && glob.bytes().all(|byte| byte == b'*')
}

/// Whether each of these lists is empty or has a glob that matches everything.
fn are_unrestricted(role: &MountObject<'_>, fields: &[&str]) -> bool {
    let mut lists = fields.iter().map(|field| role.list(field));
    lists.all(|globs| globs.is_empty() || globs.into_iter().any(matches_everything))
}

pub(super) async fn unbound_jwt_roles(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    let check = |role: &MountObject<'_>, findings: &mut Findings| {
        let accepts_any_value = |allowed: &Value| {
            let values = allowed
                .as_array()
                .map_or(std::slice::from_ref(allowed), Vec::as_slice);
            role.text("bound_claims_type") == "glob"
                && values
                    .iter()
                    .filter_map(Value::as_str)
                    .any(matches_everything)
        };
        // All users of a provider have the same issuer, and can get the same audience.
        let mut claims = role.field("bound_claims").as_object().into_iter().flatten();
        let is_unbound = claims
            .all(|(name, allowed)| name == "iss" || name == "aud" || accepts_any_value(allowed));
        if is_unbound && role.text("bound_subject").is_empty() {
            let body = r#"{"bound_claims": {"CLAIM": "VALUE"}}"#;
            findings.add(
                role.full_path(),
                "Every user or workload of the provider can log in, because neither bound_claims \
                 nor bound_subject restricts the role.",
                format!("echo '{body}' | {}", role.command("write", "-")),
            );
        }
    };
    Auth(&["jwt", "oidc"])
        .visit(cluster, findings, "role", check)
        .await
}

pub(super) async fn unbound_kubernetes_roles(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    let check = |role: &MountObject<'_>, findings: &mut Findings| {
        let allows_any = |field| role.list(field).into_iter().any(matches_everything);
        if allows_any("bound_service_account_names")
            && allows_any("bound_service_account_namespaces")
        {
            findings.add(
                role.full_path(),
                "Every pod of the Kubernetes cluster can log in.",
                role.command("write", "bound_service_account_namespaces=NAMESPACES"),
            );
        }
    };
    Auth(&["kubernetes"])
        .visit(cluster, findings, "role", check)
        .await
}

pub(super) async fn unbound_aws_roles(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    const ACCOUNT_FIELDS: &[&str] = &[
        "bound_account_id",
        "bound_ec2_instance_id",
        "bound_iam_instance_profile_arn",
        "bound_iam_principal_arn",
        "bound_iam_role_arn",
        "bound_subnet_id",
        "bound_vpc_id",
    ];
    let check = |role: &MountObject<'_>, findings: &mut Findings| {
        if are_unrestricted(role, ACCOUNT_FIELDS) {
            findings.add(
                role.full_path(),
                "Instances of every AWS account that the server can query can log in, because an \
                 AMI or a region does not identify an account.",
                role.command("write", "bound_account_id=ACCOUNT_ID"),
            );
        }
    };
    Auth(&["aws"]).visit(cluster, findings, "role", check).await
}

pub(super) async fn unbound_azure_roles(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    let check = |role: &MountObject<'_>, findings: &mut Findings| {
        let lacks = |field| role.list(field).is_empty();
        let is_imitable = lacks("bound_subscription_ids")
            || (lacks("bound_resource_groups") && !lacks("bound_scale_sets"));
        if is_imitable
            && are_unrestricted(role, &["bound_group_ids", "bound_service_principal_ids"])
        {
            findings.add(
                role.full_path(),
                "Other workloads of the tenant can log in, because the role depends only on names \
                 or locations that their owners can choose too.",
                role.command(
                    "write",
                    "bound_subscription_ids=SUBSCRIPTION bound_resource_groups=GROUP",
                ),
            );
        }
    };
    Auth(&["azure"])
        .visit(cluster, findings, "role", check)
        .await
}

pub(super) async fn unbound_approle_roles(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    let check = |role: &MountObject<'_>, findings: &mut Findings| {
        let allows_any_address = |field| {
            let blocks = role.list(field);
            blocks.is_empty() || blocks.iter().any(|block| block.ends_with("/0"))
        };
        if role.field("bind_secret_id") == false
            && allows_any_address("secret_id_bound_cidrs")
            && allows_any_address("token_bound_cidrs")
        {
            findings.add(
                role.full_path(),
                "Anyone who knows the role ID can log in, from any address.",
                role.command("write", "bind_secret_id=true"),
            );
        }
    };
    Auth(&["approle"])
        .visit(cluster, findings, "role", check)
        .await
}

pub(super) async fn unbound_cert_roles(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    const NAME_FIELDS: &[&str] = &[
        "allowed_common_names",
        "allowed_dns_sans",
        "allowed_email_sans",
        "allowed_names",
        "allowed_organizational_units",
        "allowed_organizations",
        "allowed_uri_sans",
        "required_extensions",
    ];
    let check = |role: &MountObject<'_>, findings: &mut Findings| {
        let trusted = pem::summaries(role.text("certificate")).unwrap_or_default();
        if trusted.first().is_some_and(|first| first.is_ca) && are_unrestricted(role, NAME_FIELDS) {
            findings.add(
                role.full_path(),
                "Every client certificate that the role's CA has issued can log in.",
                role.command("write", "allowed_common_names=NAMES"),
            );
        }
    };
    Auth(&["cert"])
        .visit(cluster, findings, "certs", check)
        .await
}
