//! Stored and built-in policies.
//!
//! `case_forms` returns both lowercase forms of a name, Vault's and that of version 0.2.0, which
//! differ for a few non-ASCII letters. The first is the one in which names are stored at the given
//! feature level.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, StoredRecord, Transaction, case::Case as _};

use super::{AclPolicy, PolicyError};

/// An ACL policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredPolicy {
    /// The policy document, as it was written.
    pub policy: String,
    /// Whether the value of an `{{identity.…}}` template in a rule's path may contain slashes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_slashes_in_identity_templates: bool,
    /// Why an imported policy cannot be enforced. Every request of a token that has the policy is
    /// denied until the policy is rewritten or deleted. Omitted for all other policies.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub disabled_reason: String,
}

impl StoredRecord for StoredPolicy {
    const FOLDER: &str = "policy";
}

/// Normalizes a policy name as Vault does.
#[must_use]
pub fn clean_name(name: &str) -> String {
    name.trim_end_matches('/').fold_case()
}

impl StoredPolicy {
    /// The built-in policy with this name, which exists without being stored. Only `default` can be
    /// changed.
    #[must_use]
    pub fn built_in(name: &str) -> Option<Self> {
        let text = match name {
            "default" => DEFAULT_POLICY,
            "response-wrapping" => RESPONSE_WRAPPING_POLICY,
            "root" => "",
            _ => return None,
        };
        Some(Self {
            policy: text.to_owned(),
            ..Self::default()
        })
    }

    /// The name under which the policy that a client calls `name` is stored, or would be.
    pub(crate) async fn stored_name(
        store: &Transaction<'_>,
        name: &str,
    ) -> Result<String, Failure> {
        let [current, other_form] = name.case_forms(store.feature_level());
        let is_stored_in_other_form = current != other_form
            && !store.contains::<Self>(&current).await?
            && store.contains::<Self>(&other_form).await?;
        Ok(if is_stored_in_other_form {
            other_form
        } else {
            current
        })
    }

    /// Loads the stored or built-in policy with this normalized name. `store` must belong to a
    /// `sys/` mount.
    pub async fn load(store: &Transaction<'_>, name: &str) -> Result<Option<Self>, Failure> {
        Ok(store.get(name).await?.or_else(|| Self::built_in(name)))
    }

    /// Parses the policy document. A policy with a `disabled_reason` is not parsed, and denies
    /// everything.
    pub fn parse(&self, name: &str) -> Result<AclPolicy, PolicyError> {
        if !self.disabled_reason.is_empty() {
            return Ok(AclPolicy::disabled(name, &self.policy));
        }
        let policy = AclPolicy::parse(name, &self.policy)?;
        Ok(policy.with_slashes(self.allow_slashes_in_identity_templates))
    }
}

/// The `default` policy until an operator changes it. The rules are Vault's.
const DEFAULT_POLICY: &str = r#"
# Look up, renew and revoke the calling token
path "auth/token/lookup-self" {
    capabilities = ["read"]
}
path "auth/token/renew-self" {
    capabilities = ["update"]
}
path "auth/token/revoke-self" {
    capabilities = ["update"]
}

# Check the capabilities of the calling token
path "sys/capabilities-self" {
    capabilities = ["update"]
}
path "sys/internal/ui/resultant-acl" {
    capabilities = ["read"]
}

# Read the entity of the calling token
path "identity/entity/id/{{identity.entity.id}}" {
    capabilities = ["read"]
}
path "identity/entity/name/{{identity.entity.name}}" {
    capabilities = ["read"]
}

# Look up and renew a lease by its ID. sys/renew is for older clients
path "sys/leases/renew" {
    capabilities = ["update"]
}
path "sys/renew" {
    capabilities = ["update"]
}
path "sys/leases/lookup" {
    capabilities = ["update"]
}

# Use the cubbyhole of the calling token
path "cubbyhole/*" {
    capabilities = ["create", "read", "update", "delete", "list"]
}

# Wrap data, and look up and unwrap response-wrapping tokens
path "sys/wrapping/wrap" {
    capabilities = ["update"]
}
path "sys/wrapping/lookup" {
    capabilities = ["update"]
}
path "sys/wrapping/unwrap" {
    capabilities = ["update"]
}

# Hash data
path "sys/tools/hash" {
    capabilities = ["update"]
}
path "sys/tools/hash/*" {
    capabilities = ["update"]
}

# Check the status of a request that needs approval, by its accessor
path "sys/control-group/request" {
    capabilities = ["update"]
}

# Log in to applications that use this server as their OIDC provider
path "identity/oidc/provider/+/authorize" {
    capabilities = ["read", "update"]
}
"#;

/// The policy of a response-wrapping token.
const RESPONSE_WRAPPING_POLICY: &str = r#"
path "cubbyhole/response" {
    capabilities = ["create", "read"]
}
path "sys/wrapping/unwrap" {
    capabilities = ["update"]
}
path "auth/token/revoke-self" {
    capabilities = ["update"]
}
"#;
