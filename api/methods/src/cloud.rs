//! What `aws`, `azure` and `gcp` share: the cloud says who a client is, and a role says whether that one is admitted.
//!
//! Invariants
//! - A bound is compared with what the cloud has said or signed, never with what a client says beside it.
//! - A bound that cannot be checked is never passed over: either the role is refused, or every login by it.
//! - A token is renewed only while its role still admits the client and gives the same policies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use strongroom_kit::{
    Change, Cx, Failure, Grant, Kept, Secret, TokenSettings, addresses, fields::Texts,
};

use crate::{named, policies_as_text, require, texts};

/// A role of one of the clouds' methods.
pub(crate) trait Bounds: Kept + Default {
    /// What the cloud has said of who logs in. It is kept with the token, so it holds no secret.
    type Client: Serialize + DeserializeOwned;

    /// Fails with the first bound that does not hold.
    fn admit(&self, client: &Self::Client) -> Result<(), Failure>;

    /// How its tokens shall be.
    fn token(&self) -> TokenSettings;
}

/// Who logs in with a signed token.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Login {
    /// The role.
    pub(crate) role: String,
    /// The signed token.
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
    Ok(found.map_or_else(String::new, |_| role.to_lowercase()))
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
    let unreadable = |_| Failure::Internal("what a login has kept cannot be read".to_owned());
    role.admit(&strongroom_kit::record::decode(kept.client.as_bytes()).map_err(unreadable)?)?;
    let token = role.token();
    require(
        policies_as_text(&token.policies) == kept.policies,
        "policies have changed, not renewing",
    )?;
    Ok(token)
}

/// Refuses a write that sets a `bound_*` field which the role has not, or one of the `others`. Unknown fields are ignored elsewhere; here that
/// would admit more clients than was meant.
pub(crate) fn refuse_unsupported<R: Bounds>(
    cx: Cx<'_>,
    change: &Change<R>,
    others: &[&str],
) -> Result<(), Failure> {
    let matters = |name: &str| name.starts_with("bound_") || others.contains(&name);
    cx.request
        .fields
        .refuse(|name| matters(name) && !change.names(name))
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
