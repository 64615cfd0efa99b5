//! Code shared by `aws`, `azure` and `gcp`: the cloud provider identifies a client, and a role
//! decides whether it may log in. A *bound* is one of a role's `bound_*` constraints.
//!
//! Invariants
//! - A bound is compared with what the provider has reported or signed, never with the client's
//!   other request fields.
//! - A bound that cannot be checked is never ignored: either the role is rejected, or every login
//!   with it is.
//! - A token is renewed only while its role still admits the client and grants the same policies.
//!   [`renew`] checks the identity that was stored at login, and does not ask the provider again.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Cx, Data, Failure, Feature, LoginGrant, NamePath, PartialUpdate, Response, Secret,
    StoredRecord, TokenSettings, UnsupportedField, addresses,
    case::Case as _,
    fields::{self, StringMap},
};

use crate::{
    case_insensitive,
    check::require,
    jose::{
        UnverifiedJwt,
        keys::{self, JwtKeySource},
    },
    metadata::string_map,
    policies::{are_same_policies, policies_as_text},
};

pub(crate) mod api;
#[cfg(test)]
pub(crate) mod tests;

/// Unit tests have their own environment variables, so they never use the host's cloud credentials.
#[cfg(test)]
pub(crate) use tests::environment;

/// Reads a non-empty environment variable, for the server's own credentials.
#[cfg(not(test))]
pub(crate) fn environment(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

const NO_ROTATION_REASON: &str = "the mount's credentials are not rotated automatically";
pub(crate) const NO_FEDERATION_REASON: &str =
    "plugin workload identity federation is not implemented";
/// Vault Enterprise's settings for the credentials of the mount itself.
pub(crate) const UNSUPPORTED_ENTERPRISE_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::ignored("disable_automated_rotation", NO_ROTATION_REASON),
    UnsupportedField::refused("identity_token_audience", NO_FEDERATION_REASON),
    UnsupportedField::ignored("identity_token_ttl", NO_FEDERATION_REASON).with_default("1h"),
    UnsupportedField::refused("rotation_period", NO_ROTATION_REASON),
    UnsupportedField::refused("rotation_policy", NO_ROTATION_REASON),
    UnsupportedField::refused("rotation_schedule", NO_ROTATION_REASON),
    UnsupportedField::refused("rotation_window", NO_ROTATION_REASON),
];
/// The deprecated name of `token_num_uses`. Vault's AWS and Google Cloud roles lack it, so there it
/// is accepted but never returned.
pub(crate) const NUM_USES_ALIAS: &[(&str, &str)] = &[("num_uses", "token_num_uses")];

/// Like `sync_deprecated_fields!`, but the deprecated fields are stored, and therefore returned,
/// only with `Feature::VaultSettings` and only if they differ from their default.
macro_rules! sync_deprecated_fields_at_feature_level {
    ($cx:ident, $change:ident, $settings:ident: $($old:ident => $new:ident),+) => {
        sync_deprecated_fields!($change, $settings: $($old => $new),+);
        let stores_older_names = $crate::cloud::has_vault_settings_feature($cx);
        $($settings.$old.take_if(|value| !stores_older_names || $crate::cloud::is_default(value));)+
    };
}
pub(crate) use sync_deprecated_fields_at_feature_level;

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Whether the cluster's feature level includes `Feature::VaultSettings`, which is level 2.
pub(crate) fn has_vault_settings_feature(cx: Cx<'_>) -> bool {
    cx.store.feature_level() >= Feature::VaultSettings.level()
}

/// Without `Feature::VaultSettings`, clears `value` and adds a warning. Only for settings that
/// restrict nothing and cannot be stored at feature level 1.
pub(crate) fn ignore_below_feature_level_2<T>(
    cx: Cx<'_>,
    name: &str,
    value: &mut Option<T>,
    response: &mut Response,
) {
    if !has_vault_settings_feature(cx) && value.take().is_some() {
        let warning = format!("{name} is ignored: it needs feature level 2");
        response.warnings.push(warning);
    }
}

/// The fields of `stored`, and those of the object `defaults` that it omits.
pub(crate) fn merge_defaults(
    stored: &impl Serialize,
    defaults: &Value,
) -> Result<Map<String, Value>, Failure> {
    let mut merged = fields::to_object(defaults)?;
    merged.extend(fields::to_object(stored)?);
    Ok(merged)
}

/// The response to reading a mount's settings, with the defaults of
/// [`UNSUPPORTED_ENTERPRISE_FIELDS`].
pub(crate) fn config_response(config: &Map<String, Value>) -> Result<Response, Failure> {
    let defaults = json!({
        "disable_automated_rotation": false,
        "identity_token_audience": "",
        "identity_token_ttl": 0,
        "rotation_period": 0,
        "rotation_policy": "",
        "rotation_schedule": "",
        "rotation_window": 0,
    });
    Response::from_data(&merge_defaults(config, &defaults)?)
}

/// Reads a role, with every field that Vault returns.
pub(crate) async fn read_role<R: CloudRole + JsonSchema>(
    cx: Cx<'_>,
    name: NamePath,
) -> Result<Response, Failure> {
    let Data(role) = case_insensitive::read::<R>(cx, name).await?;
    Response::from_data(&merge_defaults(
        &role.response_fields()?,
        &json!({"alias_metadata": {}}),
    )?)
}

/// Returns the claims of `token` if a key of `source` signed it. An outage is a 5xx error
/// (`Failure::Away`).
pub(crate) async fn verify_signature(
    source: &JwtKeySource<'_>,
    token: &UnverifiedJwt<'_>,
) -> Result<Value, Failure> {
    keys::verify_signature(source, token)
        .await
        .map_err(|error| match error {
            keys::JwtSignatureError::Unavailable => Failure::Away(error.to_string()),
            keys::JwtSignatureError::UnknownKey => Failure::BadRequest(error.to_string()),
        })
}

/// A role of the AWS, Azure or Google Cloud auth method.
pub(crate) trait CloudRole: StoredRecord + Default {
    /// The client's identity as the provider reported it. It is stored with the token, so it must
    /// hold no secret.
    type Client: Serialize + DeserializeOwned;

    /// Fails with the first bound that does not hold.
    fn check_bounds(&self, client: &Self::Client) -> Result<(), Failure>;

    /// The settings of the tokens that the role issues.
    fn grant_token_settings(&self) -> TokenSettings;

    /// The role's fields as a read returns them.
    fn response_fields(&self) -> Result<Map<String, Value>, Failure> {
        fields::to_object(self)
    }
}

/// Credentials for a login with a signed JWT.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct CloudJwtLoginRequest {
    /// Name of the role to log in with.
    pub(crate) role: String,
    /// The signed JWT.
    pub(crate) jwt: Secret,
}

/// Loads the role that a request names, or fails with status 400.
pub(crate) async fn require_role<R: CloudRole>(cx: Cx<'_>, name: &str) -> Result<R, Failure> {
    if name.is_empty() {
        return Err(Failure::bad_request("role is required"));
    }
    let role = case_insensitive::find(cx, name).await?;
    role.ok_or_else(|| Failure::bad_request("invalid role name"))
}

/// Returns the name of the role that a login request is for, or an empty string if it does not
/// exist.
pub(crate) async fn resolve_role_name<R: CloudRole>(
    cx: Cx<'_>,
    CloudJwtLoginRequest { role, .. }: CloudJwtLoginRequest,
) -> Result<String, Failure> {
    let stored_role = case_insensitive::find::<R>(cx, &role).await?;
    Ok(stored_role.map_or_else(String::new, |_| role.fold_case()))
}

/// Checks the client's address and the bounds of the role `name`, and returns the [`LoginGrant`],
/// from which a token is issued. The auth method adds the display name, alias and metadata.
pub(crate) fn authorize_login<R: CloudRole>(
    cx: Cx<'_>,
    name: &str,
    role: &R,
    principal: &R::Client,
) -> Result<LoginGrant, Failure> {
    let token = role.grant_token_settings();
    if !addresses::allows(&token.bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    role.check_bounds(principal)?;
    let renewal_data = string_map([
        ("role", name),
        ("client", &json!(principal).to_string()),
        ("policies", &policies_as_text(&token.policies)),
    ]);
    Ok(LoginGrant {
        token,
        internal: renewal_data,
        ..LoginGrant::default()
    })
}

/// The data that a login stores with its token for renewals.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct CloudRenewalData {
    role: String,
    /// The [`CloudRole::Client`] as JSON.
    client: String,
    policies: String,
}

pub(crate) async fn renew<R: CloudRole>(
    cx: Cx<'_>,
    renewal: CloudRenewalData,
) -> Result<TokenSettings, Failure> {
    let role: R = require_role(cx, &renewal.role).await?;
    let unreadable =
        |_| Failure::Internal("the login data stored with the token cannot be read".to_owned());
    role.check_bounds(
        &strongroom_kit::record::decode(renewal.client.as_bytes()).map_err(unreadable)?,
    )?;
    let token = role.grant_token_settings();
    require(
        are_same_policies(&token.policies, &renewal.policies),
        "policies have changed, not renewing",
    )?;
    Ok(token)
}

/// Rejects a `bound_*` field that neither this role nor Vault's has. A mere warning about a
/// misspelled bound would leave the role without the intended restriction.
pub(crate) fn reject_unknown_bounds<R: CloudRole>(
    cx: Cx<'_>,
    change: &PartialUpdate<R>,
) -> Result<(), Failure> {
    let is_unknown = |name: &str| name.starts_with("bound_") && !change.has_field(name);
    cx.request.fields.reject_unsupported(is_unknown)
}

/// Whether `allowed_values` is empty, or contains the non-empty `value` ignoring case.
pub(crate) fn satisfies_bound(allowed_values: &[String], value: &str) -> bool {
    allowed_values.is_empty()
        || (!value.is_empty()
            && allowed_values
                .iter()
                .any(|allowed| allowed.eq_ignore_ascii_case(value)))
}

/// The string at a JSON pointer, or an empty string if there is none.
pub(crate) fn string_claim<'a>(claims: &'a Value, pointer: &str) -> &'a str {
    claims
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// The metadata fields that operators can select.
pub(crate) struct MetadataFieldSet {
    /// The fields that the value `default` selects.
    pub(crate) defaults: &'static [&'static str],
    pub(crate) optional: &'static [&'static str],
}

impl MetadataFieldSet {
    pub(crate) fn defaults(&self) -> Vec<String> {
        self.defaults
            .iter()
            .map(|name| (*name).to_owned())
            .collect()
    }

    /// Validates the selection in the setting `field`, and expands `default`.
    pub(crate) fn normalize_selection(
        &self,
        field: &str,
        selected: &mut Vec<String>,
    ) -> Result<(), Failure> {
        if *selected == ["default"] {
            *selected = self.defaults();
        }
        let available = [self.defaults, self.optional].concat();
        let reason = format!(
            "{field:?} contains an unavailable field, please select from {:?}",
            available.join(", ")
        );
        require(
            selected
                .iter()
                .all(|name| available.contains(&name.as_str())),
            &reason,
        )
    }
}

/// Keeps the entries of `metadata` that are selected and not empty.
pub(crate) fn select_metadata(mut metadata: StringMap, selected: &[String]) -> StringMap {
    metadata.retain(|name, value| selected.contains(name) && !value.is_empty());
    metadata
}
