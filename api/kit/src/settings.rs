//! Token settings common to all auth methods.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Failure, Seconds, UnsupportedField, addresses, case::Case as _, fields::StringMap};

/// OpenBao's token settings that are not implemented. Declare them on every row that writes a
/// [`with_token_settings`](crate::with_token_settings) struct.
pub const UNSUPPORTED: &[UnsupportedField] = &[UnsupportedField::refused(
    "token_strictly_bind_ip",
    "use token_bound_cidrs to bind tokens to IP addresses",
)];

/// Converts policy names to lower case, sorts them and removes duplicates, as Vault does for fields
/// named `policies`. A name keeps its case if Vault and version 0.2.0 lowercase it differently,
/// which they do only for `İ` and a final `Σ`.
pub fn normalize_policies(policies: &mut Vec<String>) {
    for name in policies.iter_mut() {
        *name = name.fold_if_unambiguous();
    }
    policies.retain(|name| !name.is_empty());
    policies.sort();
    policies.dedup();
}

/// Settings of a token: Vault's `token_*` fields without the prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TokenSettings {
    /// Policies of the token, in addition to `default`.
    pub policies: Vec<String>,
    /// Initial TTL of the token. 0 uses the mount's default TTL.
    pub ttl: Seconds,
    /// Maximum lifetime of the token, including renewals. 0 uses the mount's maximum TTL.
    pub max_ttl: Seconds,
    /// Hard limit on the token's lifetime, which also applies to periodic tokens. 0 means no limit.
    pub explicit_max_ttl: Seconds,
    /// Makes the token periodic: each renewal resets its TTL to this value. 0 means not periodic.
    pub period: Seconds,
    /// Number of requests that the token can make. 0 means unlimited.
    pub num_uses: u64,
    /// Omits the `default` policy from the token.
    pub no_default_policy: bool,
    /// Token type: `service`, `batch`, `default-service` or `default-batch`. Empty or `default`
    /// uses the mount's token type.
    pub r#type: String,
    /// IP addresses or CIDR blocks from which the token can be used. Empty allows any address.
    pub bound_cidrs: Vec<String>,
    /// The `custom_metadata` of the entity alias, if the login creates one.
    #[serde(skip_serializing_if = "StringMap::is_empty")]
    pub alias_metadata: StringMap,
}

impl TokenSettings {
    /// Validates the settings, with Vault's error messages.
    pub fn check(&self) -> Result<(), Failure> {
        if !matches!(
            self.r#type.as_str(),
            "" | "default" | "service" | "batch" | "default-service" | "default-batch"
        ) {
            return Err(Failure::BadRequest(format!(
                "invalid 'token_type' value {:?}",
                self.r#type
            )));
        }

        if matches!(self.r#type.as_str(), "batch" | "default-batch") {
            let limits = [
                (self.period.0, "periodic tokens"),
                (self.num_uses, "tokens with limited use count"),
            ];
            if let Some((_, description)) = limits.iter().find(|(limit, _)| *limit > 0) {
                return Err(Failure::BadRequest(format!(
                    "'token_type' cannot be a batch type for {description}"
                )));
            }
        }

        if self.max_ttl.0 > 0 && self.ttl.0 > self.max_ttl.0 {
            return Err(Failure::bad_request(
                "'token_ttl' cannot be greater than 'token_max_ttl'",
            ));
        }
        addresses::check("token_bound_cidrs", &self.bound_cidrs)
    }
}

/// Declares the struct for a role or user of an auth method: its own fields, plus the token fields
/// that all auth methods share. The struct gets the methods `settle_at`, which normalizes and
/// validates it and must be called before it is stored, and `token_settings`.
#[macro_export]
macro_rules! with_token_settings {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident {
            $($(#[$field_attribute:meta])* $field_visibility:vis $field:ident: $field_type:ty,)*
        }
    ) => {
        $(#[$attribute])*
        $visibility struct $name {
            $($(#[$field_attribute])* $field_visibility $field: $field_type,)*
            /// The `custom_metadata` of an entity alias that a login creates. Existing aliases are
            /// not changed.
            #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
            pub alias_metadata: $crate::fields::StringMap,
            /// IP addresses or CIDR blocks from which issued tokens can be used. Empty allows any
            /// address.
            pub token_bound_cidrs: Vec<String>,
            /// Hard limit on the lifetime of issued tokens, which also applies to periodic tokens.
            /// 0 means no limit.
            pub token_explicit_max_ttl: $crate::Seconds,
            /// Maximum lifetime of issued tokens, including renewals. 0 uses the mount's maximum
            /// TTL.
            pub token_max_ttl: $crate::Seconds,
            /// Omits the `default` policy from issued tokens.
            pub token_no_default_policy: bool,
            /// Number of requests that an issued token can make. 0 means unlimited.
            pub token_num_uses: u64,
            /// Makes issued tokens periodic: each renewal resets the TTL to this value, so they can
            /// be renewed indefinitely. 0 means not periodic.
            pub token_period: $crate::Seconds,
            /// Policies of issued tokens, in addition to `default`.
            pub token_policies: Vec<String>,
            /// Initial TTL of issued tokens. 0 uses the mount's default TTL.
            pub token_ttl: $crate::Seconds,
            /// Type of issued tokens. `default` uses the mount's token type.
            #[schemars(extend("enum" = ["default", "service", "batch", "default-service", "default-batch"], "default" = "default"))]
            pub token_type: String,
        }

        impl $name {
            /// Fills in the default token type, normalizes the bound CIDRs, and validates the token
            /// settings with Vault's error messages.
            $visibility fn settle(&mut self) -> Result<(), $crate::Failure> {
                if self.token_type.is_empty() {
                    "default".clone_into(&mut self.token_type);
                }
                $crate::addresses::normalize(&mut self.token_bound_cidrs);
                self.token_settings().check()
            }

            /// Like `settle`, and also rejects settings that a cluster at `feature_level` must not
            /// store.
            $visibility fn settle_at(&mut self, feature_level: u32) -> Result<(), $crate::Failure> {
                let is_set = !self.alias_metadata.is_empty();
                $crate::Feature::RoleConstraints.require_for("alias_metadata", is_set, feature_level)?;
                self.settle()
            }

            /// Returns the settings for the tokens that a login issues.
            $visibility fn token_settings(&self) -> $crate::TokenSettings {
                $crate::TokenSettings {
                    policies: self.token_policies.clone(),
                    ttl: self.token_ttl,
                    max_ttl: self.token_max_ttl,
                    explicit_max_ttl: self.token_explicit_max_ttl,
                    period: self.token_period,
                    num_uses: self.token_num_uses,
                    no_default_policy: self.token_no_default_policy,
                    r#type: self.token_type.clone(),
                    bound_cidrs: self.token_bound_cidrs.clone(),
                    alias_metadata: self.alias_metadata.clone(),
                }
            }
        }
    };
}
