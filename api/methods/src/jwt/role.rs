//! JWT and OIDC roles: which JWTs they accept, and the settings of the tokens that they issue.

use std::{collections::BTreeSet, fmt};

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Visitor};
use serde_json::{Map, Value};
use strongroom_kit::{
    Cx, Data, Failure, NamePath, PartialUpdate, Response, Seconds, StoredRecord, case::Case as _,
    duration, fields::StringMap, settings::normalize_policies, with_token_settings,
};

use super::claim_values;
use crate::{check, jose::validity::JwtLeeways};

/// A signed number of seconds, which a request can also give as a duration string.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct LeewaySeconds(i64);

impl<'de> Deserialize<'de> for LeewaySeconds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct LeewayVisitor;
        impl Visitor<'_> for LeewayVisitor {
            type Value = LeewaySeconds;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("seconds, a duration such as 1m30s, or -1 to disable the leeway")
            }

            fn visit_i64<E>(self, seconds: i64) -> Result<LeewaySeconds, E> {
                Ok(LeewaySeconds(seconds))
            }

            fn visit_u64<E: serde::de::Error>(self, seconds: u64) -> Result<LeewaySeconds, E> {
                i64::try_from(seconds).map(LeewaySeconds).map_err(E::custom)
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<LeewaySeconds, E> {
                let (sign, text) = match text.trim().strip_prefix('-') {
                    Some(text) => (-1, text),
                    None => (1, text.trim()),
                };
                let seconds = if text.is_empty() {
                    Some(0)
                } else {
                    duration::parse(text)
                };
                let seconds = seconds.and_then(|seconds| i64::try_from(seconds).ok());
                let seconds = seconds.ok_or_else(|| {
                    E::custom("invalid duration: expected seconds, or a duration such as 1m30s")
                })?;
                Ok(LeewaySeconds(sign * seconds))
            }
        }
        deserializer.deserialize_any(LeewayVisitor)
    }
}

with_token_settings! {
    /// Settings of a JWT or OIDC role.
    #[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct JwtRole {
        /// Allowed values of `redirect_uri` in OIDC logins. Loopback URLs match with any port.
        /// Required for roles of type `oidc`, unless `callback_mode` is `device`.
        pub(crate) allowed_redirect_uris: Vec<String>,
        /// Allowed audiences, at least one of which must be in the `aud` claim. Required for JWT
        /// logins if the JWT has an audience.
        pub(crate) bound_audiences: Vec<String>,
        /// Older name of `token_bound_cidrs`.
        #[serde(skip_serializing_if = "Option::is_none")]
        bound_cidrs: Option<Vec<String>>,
        /// Claims that must match. Each key is a claim name or JSON pointer, and each value is an
        /// allowed value or a list of them.
        pub(crate) bound_claims: Map<String, Value>,
        /// How the values of `bound_claims` are compared: `string` matches exactly, and `glob`
        /// treats `*` as a wildcard.
        #[schemars(extend("enum" = ["string", "glob"], "default" = "string"))]
        pub(crate) bound_claims_type: String,
        /// Subject (`sub`) that the JWT must have. Empty allows any.
        pub(crate) bound_subject: String,
        /// How an OIDC login completes: `client` uses a redirect to the client, and `device` uses
        /// the device authorization flow.
        #[schemars(extend("enum" = ["client", "device"], "default" = "client"))]
        pub(crate) callback_mode: String,
        /// Claims to copy to the metadata of the token and entity alias. Each key is a claim name
        /// or JSON pointer, and each value is the metadata key.
        pub(crate) claim_mappings: StringMap,
        /// Clock skew allowed when validating `exp`, `nbf` and `iat`. 0 uses the default, and -1
        /// allows none.
        #[schemars(extend("format" = "duration", "default" = 60))]
        #[schemars(with = "i64")]
        clock_skew_leeway: LeewaySeconds,
        /// How long a JWT without an `exp` claim is valid after its `iat` or `nbf` time. 0 uses the
        /// default, and -1 means 0 seconds.
        #[schemars(extend("format" = "duration", "default" = 150))]
        #[schemars(with = "i64")]
        expiration_leeway: LeewaySeconds,
        /// Name or JSON pointer of the claim that lists the user's groups, which are matched with
        /// group aliases. Empty uses no groups.
        pub(crate) groups_claim: String,
        /// Maximum time since the user last authenticated with the OIDC provider. 0 means no limit.
        pub(crate) max_age: Seconds,
        /// Older name of `token_max_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        max_ttl: Option<Seconds>,
        /// How long a JWT without `nbf` and `iat` claims is valid before its `exp` time. 0 uses the
        /// default, and -1 means 0 seconds.
        #[schemars(extend("format" = "duration", "default" = 150))]
        #[schemars(with = "i64")]
        not_before_leeway: LeewaySeconds,
        /// Older name of `token_num_uses`.
        #[serde(skip_serializing_if = "Option::is_none")]
        num_uses: Option<u64>,
        /// Tokens from the OIDC provider to add to the token's metadata, under keys with the prefix
        /// `oauth2_`.
        #[schemars(extend("items" = {"type": "string", "enum": ["access_token", "id_token", "refresh_token"]}))]
        pub(crate) oauth2_metadata: Vec<String>,
        /// OIDC scopes to request in addition to `openid`.
        pub(crate) oidc_scopes: Vec<String>,
        /// Older name of `token_period`.
        #[serde(skip_serializing_if = "Option::is_none")]
        period: Option<Seconds>,
        /// Older name of `token_policies`.
        #[serde(skip_serializing_if = "Option::is_none")]
        policies: Option<Vec<String>>,
        /// Type of the role: `jwt` for clients that present a JWT, `oidc` for users who log in at
        /// an OIDC provider.
        #[schemars(extend("enum" = ["jwt", "oidc"], "default" = "oidc"))]
        pub(crate) role_type: String,
        /// Older name of `token_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<Seconds>,
        /// Claim that identifies the user and becomes the entity alias name. Required.
        pub(crate) user_claim: String,
        /// Interprets `user_claim` as a JSON pointer if it starts with a slash.
        pub(crate) user_claim_json_pointer: bool,
        /// Stored for compatibility and has no effect: tokens and claims are never logged.
        verbose_oidc_logging: bool,
    }
}

/// A role as it is stored.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct JwtRoleRecord(pub(crate) JwtRole);

impl StoredRecord for JwtRoleRecord {
    const FOLDER: &str = "role";
}

impl JwtRole {
    fn new() -> Self {
        Self {
            bound_claims_type: "string".to_owned(),
            callback_mode: "client".to_owned(),
            role_type: "oidc".to_owned(),
            ..Self::default()
        }
    }

    pub(super) fn leeways(&self) -> JwtLeeways {
        JwtLeeways {
            expiration: self.expiration_leeway.0,
            not_before: self.not_before_leeway.0,
            clock_skew: self.clock_skew_leeway.0,
        }
    }

    /// Rejects invalid settings, with Vault's error messages.
    fn validate(&self) -> Result<(), Failure> {
        let require_one_of = |name: &str, value: &str, allowed: &[&str]| {
            if allowed.contains(&value) {
                Ok(())
            } else {
                Err(Failure::BadRequest(format!("invalid '{name}': {value}")))
            }
        };
        require_one_of("role_type", &self.role_type, &["jwt", "oidc"])?;
        require_one_of(
            "bound_claims_type",
            &self.bound_claims_type,
            &["string", "glob"],
        )?;
        require_one_of("callback_mode", &self.callback_mode, &["client", "device"])?;
        claim_values::validate_bound_claims(&self.bound_claims, self.bound_claims_type == "glob")
            .map_err(Failure::BadRequest)?;

        let mut targets = BTreeSet::from(["role"]);
        for target in self.claim_mappings.values() {
            if !targets.insert(target) {
                return Err(Failure::BadRequest(match target.as_str() {
                    "role" => {
                        "metadata key \"role\" is reserved and may not be a mapping destination"
                            .to_owned()
                    }
                    _ => format!("multiple keys are mapped to metadata key {target:?}"),
                }));
            }
        }

        let token_names = ["access_token", "id_token", "refresh_token"];
        let mut requested = self.oauth2_metadata.iter();
        if let Some(unknown) = requested.find(|name| !token_names.contains(&name.as_str())) {
            return Err(Failure::BadRequest(format!(
                "Unrecognized oauth2 metadata name {unknown}"
            )));
        }

        let is_bound = !self.bound_audiences.is_empty()
            || !self.token_bound_cidrs.is_empty()
            || !self.bound_subject.is_empty()
            || !self.bound_claims.is_empty();
        let is_oidc = self.role_type == "oidc";
        if self.user_claim.is_empty() {
            Err(Failure::bad_request(
                "a user claim must be defined on the role",
            ))
        } else if is_oidc && self.allowed_redirect_uris.is_empty() && self.callback_mode != "device"
        {
            Err(Failure::bad_request(
                "a role of type oidc, which is the default, needs allowed_redirect_uris",
            ))
        } else if !is_oidc && !is_bound {
            Err(Failure::bad_request(
                "the role needs at least one bound constraint",
            ))
        } else {
            Ok(())
        }
    }
}

/// Finds a role by name, ignoring case.
pub(super) async fn find_role(cx: Cx<'_>, name: &str) -> Result<Option<JwtRole>, Failure> {
    let role = cx.store.get::<JwtRoleRecord>(&name.fold_case()).await?;
    Ok(role.map(|JwtRoleRecord(settings)| settings))
}

pub(super) async fn read_role(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<JwtRole>, Failure> {
    let role = find_role(cx, &name).await?;
    role.map(Data).ok_or(Failure::NotFound)
}

pub(super) async fn write_role(
    cx: Cx<'_>,
    change: PartialUpdate<JwtRole>,
) -> Result<Response, Failure> {
    let old = find_role(cx, &change.name).await?;
    let mut role = change.apply_to(Some(old.unwrap_or_else(JwtRole::new)))?;
    role.policies.iter_mut().for_each(normalize_policies);
    sync_deprecated_fields!(change, role:
        policies => token_policies, num_uses => token_num_uses, ttl => token_ttl,
        max_ttl => token_max_ttl, period => token_period, bound_cidrs => token_bound_cidrs);
    // Normalize and validate the token settings.
    role.settle_at(cx.store.feature_level())?;
    if let Some(legacy_cidrs) = &mut role.bound_cidrs {
        legacy_cidrs.clone_from(&role.token_bound_cidrs);
    }

    role.validate()?;
    check::require_period_within_mount(cx, role.token_period)?;

    let mut response = check::role_written(cx, role.token_max_ttl);
    if role.verbose_oidc_logging {
        response = response
            .with_warning("verbose_oidc_logging has no effect: tokens and claims are never logged");
    }

    cx.store
        .put(&change.name.fold_case(), &JwtRoleRecord(role))?;
    Ok(response)
}
