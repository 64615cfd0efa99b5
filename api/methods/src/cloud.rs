//! What `aws`, `azure` and `gcp` share: the cloud says who a client is, and a role says whether that one is admitted.
//!
//! Invariants
//! - A bound is compared with what the cloud has said or signed, never with what a client says beside it.
//! - A bound that cannot be checked is never passed over: either the role is refused, or every login by it.
//! - A token is renewed only while its role still admits the client and gives the same policies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Answer, Change, Cx, Data, Failure, Feature, Grant, Kept, Name, Secret, TokenSettings,
    Unsupported, addresses,
    case::Case as _,
    fields::{self, Texts},
};

use crate::{
    check::require,
    jose::{
        Token,
        keys::{self, Source},
    },
    metadata::texts,
    named,
    policies::{are_same_policies, policies_as_text},
};

pub(crate) mod api;
#[cfg(test)]
pub(crate) mod tests;

/// Unit tests have their own, so that they never use the machine's identity.
#[cfg(test)]
pub(crate) use tests::environment;

/// A variable of the process, for the server's own credentials.
#[cfg(not(test))]
pub(crate) fn environment(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

const NO_ROTATION: &str = "the mount's credentials are not rotated automatically";
pub(crate) const NO_FEDERATION: &str = "plugin workload identity federation is not implemented";
/// Vault Enterprise's settings for the credentials of the mount itself.
pub(crate) const ENTERPRISE_SETTINGS: &[Unsupported] = &[
    Unsupported::ignored("disable_automated_rotation", NO_ROTATION),
    Unsupported::refused("identity_token_audience", NO_FEDERATION),
    Unsupported::ignored("identity_token_ttl", NO_FEDERATION).default_is("1h"),
    Unsupported::refused("rotation_period", NO_ROTATION),
    Unsupported::refused("rotation_policy", NO_ROTATION),
    Unsupported::refused("rotation_schedule", NO_ROTATION),
    Unsupported::refused("rotation_window", NO_ROTATION),
];
/// An older name that Vault does not have on every role, and so never returns.
pub(crate) const NUM_USES: &[(&str, &str)] = &[("num_uses", "token_num_uses")];

/// As `renamed!`. The older names are stored, and so returned, from feature level 2 on.
macro_rules! older_names {
    ($cx:ident, $change:ident, $settings:ident: $($old:ident $new:ident),+) => {
        renamed!($change, $settings: $($old $new),+);
        let is_stored = $crate::cloud::is_level_2($cx);
        $($settings.$old.take_if(|value| !is_stored || $crate::cloud::is_default(value));)+
    };
}
pub(crate) use older_names;

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(crate) fn is_level_2(cx: Cx<'_>) -> bool {
    cx.store.feature_level() >= Feature::VaultSettings.level()
}

/// For a setting that restricts nothing and cannot be stored at feature level 1: there it is dropped with a warning.
pub(crate) fn from_level_2<T>(
    cx: Cx<'_>,
    name: &str,
    value: &mut Option<T>,
    response: &mut Answer,
) {
    if !is_level_2(cx) && value.take().is_some() {
        let warning = format!("{name} is ignored: it needs feature level 2");
        response.warnings.push(warning);
    }
}

/// The fields of `stored`, and those of the object `defaults` that it omits.
pub(crate) fn with_defaults(
    stored: &impl Serialize,
    defaults: &Value,
) -> Result<Map<String, Value>, Failure> {
    let mut all = fields::json(defaults)?;
    all.extend(fields::json(stored)?);
    Ok(all)
}

/// The response to reading a mount's settings, with the defaults of [`ENTERPRISE_SETTINGS`].
pub(crate) fn settings_response(settings: &Map<String, Value>) -> Result<Answer, Failure> {
    let defaults = json!({
        "disable_automated_rotation": false,
        "identity_token_audience": "",
        "identity_token_ttl": 0,
        "rotation_period": 0,
        "rotation_policy": "",
        "rotation_schedule": "",
        "rotation_window": 0,
    });
    Answer::of(&with_defaults(settings, &defaults)?)
}

/// Reads a role, with every field that Vault returns.
pub(crate) async fn read_role<R: Bounds + JsonSchema>(
    cx: Cx<'_>,
    name: Name,
) -> Result<Answer, Failure> {
    let Data(role) = named::show::<R>(cx, name).await?;
    Answer::of(&with_defaults(
        &role.response()?,
        &json!({"alias_metadata": {}}),
    )?)
}

/// The claims of `token`, if a key of `source` has signed it. An outage is a 5xx.
pub(crate) async fn verified(source: &Source<'_>, token: &Token<'_>) -> Result<Value, Failure> {
    keys::verify(source, token)
        .await
        .map_err(|error| match error {
            keys::VerifyError::Unavailable => Failure::Away(error.to_string()),
            keys::VerifyError::UnknownKey => Failure::BadRequest(error.to_string()),
        })
}

/// A role of one of the clouds' methods.
pub(crate) trait Bounds: Kept + Default {
    /// What the cloud has said of who logs in. It is kept with the token, so it holds no secret.
    type Client: Serialize + DeserializeOwned;

    /// Fails with the first bound that does not hold.
    fn admit(&self, client: &Self::Client) -> Result<(), Failure>;

    /// How its tokens shall be.
    fn token(&self) -> TokenSettings;

    /// Its fields as a read returns them.
    fn response(&self) -> Result<Map<String, Value>, Failure> {
        fields::json(self)
    }
}

/// Credentials for a login with a signed JWT.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Login {
    /// Name of the role to log in with.
    pub(crate) role: String,
    /// The signed JWT.
    pub(crate) jwt: Secret,
}

/// The role that a login names.
pub(crate) async fn role<R: Bounds>(cx: Cx<'_>, name: &str) -> Result<R, Failure> {
    if name.is_empty() {
        return Err(Failure::bad("role is required"));
    }
    let role = named::find(cx, name).await?;
    role.ok_or_else(|| Failure::bad("invalid role name"))
}

/// Whose login it would be.
pub(crate) async fn role_name<R: Bounds>(
    cx: Cx<'_>,
    Login { role, .. }: Login,
) -> Result<String, Failure> {
    let found = named::find::<R>(cx, &role).await?;
    Ok(found.map_or_else(String::new, |_| role.fold_case()))
}

/// A login by the role `name`, if that admits the client. Names and metadata are for the method to add.
pub(crate) fn grant<R: Bounds>(
    cx: Cx<'_>,
    name: &str,
    role: &R,
    client: &R::Client,
) -> Result<Grant, Failure> {
    let token = role.token();
    if !addresses::admit(&token.bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    role.admit(client)?;
    let internal = texts([
        ("role", name),
        ("client", &json!(client).to_string()),
        ("policies", &policies_as_text(&token.policies)),
    ]);
    Ok(Grant {
        token,
        internal,
        ..Grant::default()
    })
}

/// What a login has kept.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Renewal {
    role: String,
    client: String,
    policies: String,
}

pub(crate) async fn renew<R: Bounds>(cx: Cx<'_>, kept: Renewal) -> Result<TokenSettings, Failure> {
    let role: R = role(cx, &kept.role).await?;
    let unreadable =
        |_| Failure::Internal("the login data stored with the token cannot be read".to_owned());
    role.admit(&strongroom_kit::record::decode(kept.client.as_bytes()).map_err(unreadable)?)?;
    let token = role.token();
    require(
        are_same_policies(&token.policies, &kept.policies),
        "policies have changed, not renewing",
    )?;
    Ok(token)
}

/// Refuses a `bound_*` field that neither this role nor Vault's has. A mere warning about a misspelled bound would leave the role open.
pub(crate) fn refuse_unknown_bounds<R: Bounds>(
    cx: Cx<'_>,
    change: &Change<R>,
) -> Result<(), Failure> {
    let is_unknown = |name: &str| name.starts_with("bound_") && !change.names(name);
    cx.request.fields.refuse(is_unknown)
}

/// Whether there is no bound, or `value` is known and in it.
pub(crate) fn within(bound: &[String], value: &str) -> bool {
    bound.is_empty()
        || (!value.is_empty() && bound.iter().any(|one| one.eq_ignore_ascii_case(value)))
}

/// The text at a JSON pointer; empty: there is none.
pub(crate) fn claim<'a>(claims: &'a Value, pointer: &str) -> &'a str {
    claims
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// The metadata that operators can choose from.
pub(crate) struct Metadata {
    /// What `default` stands for.
    pub(crate) usual: &'static [&'static str],
    pub(crate) others: &'static [&'static str],
}

impl Metadata {
    pub(crate) fn usual(&self) -> Vec<String> {
        self.usual.iter().map(|name| (*name).to_owned()).collect()
    }

    /// Checks what was chosen in `field`, and spells `default` out.
    pub(crate) fn settle(&self, field: &str, chosen: &mut Vec<String>) -> Result<(), Failure> {
        if *chosen == ["default"] {
            *chosen = self.usual();
        }
        let all = [self.usual, self.others].concat();
        let why = format!(
            "{field:?} contains an unavailable field, please select from {:?}",
            all.join(", ")
        );
        require(chosen.iter().all(|name| all.contains(&name.as_str())), &why)
    }
}

/// Those of `all` metadata that are wanted and known.
pub(crate) fn chosen(mut all: Texts, wanted: &[String]) -> Texts {
    all.retain(|name, value| wanted.contains(name) && !value.is_empty());
    all
}
