//! The rules about policies, auth methods, identities and secrets engines, in all namespaces.

mod auth_roles;
mod bypasses;
mod certificates;
mod control_groups;
mod credentials;
mod ec2_nonces;
mod kmip;
mod mfa;
mod objects;
mod policies;

pub(super) use self::policies::{PolicyRule, run_policy_rules};
use crate::operations::check::rule::{Rule, rule};

macro_rules! policy_rule {
    ($id:literal, $severity:ident, $run:path) => {
        PolicyRule {
            id: $id,
            severity: strongroom_responses::check::CheckSeverity::$severity,
            run: |namespace, findings| Box::pin($run(namespace, findings)),
        }
    };
}

#[rustfmt::skip]
pub(super) const POLICY_RULES: &[PolicyRule] = &[
    policy_rule!("deny-unmatched",                 Critical, bypasses::unmatched_denials),
    policy_rule!("policy-other-endpoint",          Critical, bypasses::other_endpoint_names),
    policy_rule!("policy-other-parameter",         Critical, bypasses::other_parameter_names),
    policy_rule!("kubernetes-cluster-binding",     Critical, bypasses::cluster_role_bindings),
    policy_rule!("control-group-unknown-group",    Warning,  control_groups::unknown_groups),
    policy_rule!("control-group-few-approvers",    Warning,  control_groups::too_few_approvers),
    policy_rule!("control-group-shared-approver",  Warning,  control_groups::shared_approvers),
];

#[rustfmt::skip]
pub(super) const RULES: &[Rule] = &[
    rule!("oidc-role-unbound",              Critical, auth_roles::unbound_jwt_roles),
    rule!("kubernetes-role-unbound",        Critical, auth_roles::unbound_kubernetes_roles),
    rule!("aws-role-unbound",               Critical, auth_roles::unbound_aws_roles),
    rule!("azure-role-unbound",             Critical, auth_roles::unbound_azure_roles),
    rule!("approle-role-unbound",           Critical, auth_roles::unbound_approle_roles),
    rule!("cert-role-unbound",              Warning,  auth_roles::unbound_cert_roles),
    rule!("aws-nonce-readable",             Warning,  ec2_nonces::readable_nonces),
    rule!("mfa-not-enrolled",               Warning,  mfa::missing_enrollments),
    rule!("lease-irrevocable",              Warning,  credentials::irrevocable_leases),
    rule!("rotation-failing",               Warning,  credentials::failing_rotations),
    rule!("cert-role-expiring",             Warning,  certificates::expiring_cert_roles),
    rule!("pki-issuer-expiring",            Warning,  certificates::expiring_issuers),
    rule!("pki-backdating",                 Warning,  certificates::backdating_roles),
    rule!("kmip-ca-expiring",               Warning,  kmip::expiring_cas),
    rule!("kmip-client-expiring",           Warning,  kmip::expiring_clients),
    rule!("kmip-duplicate-name",            Warning,  kmip::duplicate_names),
];
