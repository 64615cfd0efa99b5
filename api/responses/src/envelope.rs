//! The fields beside `data`: the lease, the wrapping token, and the outcome of a login.

use std::{borrow::Cow, collections::BTreeMap};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{Secret, fields::StringMap};

/// The names of a body's top-level fields. The core writes the envelope without serde, so that
/// reading a secret neither parses nor serializes it.
pub mod field_names {
    /// The ID of the request.
    pub const REQUEST_ID: &str = "request_id";
    /// The ID of the lease.
    pub const LEASE_ID: &str = "lease_id";
    /// Whether the lease can be renewed.
    pub const RENEWABLE: &str = "renewable";
    /// The TTL of the lease.
    pub const LEASE_DURATION: &str = "lease_duration";
    /// The endpoint's own response.
    pub const DATA: &str = "data";
    /// The wrapping token.
    pub const WRAP_INFO: &str = "wrap_info";
    /// The list of warnings.
    pub const WARNINGS: &str = "warnings";
    /// The outcome of a login.
    pub const AUTH: &str = "auth";
    /// The list of messages that an error response has in place of the envelope.
    pub const ERRORS: &str = "errors";
}

/// The JSON object around a response's `data`.
#[derive(Default)]
pub struct ResponseEnvelope<'a> {
    /// The ID of the lease. Empty if there is none.
    pub lease_id: &'a str,
    /// The TTL of the lease, in seconds.
    pub lease_duration: u64,
    /// The wrapping token, if the response is wrapped.
    pub wrap_info: Option<WrapInfo>,
    /// The outcome of a login.
    pub auth: Option<TokenAuthResponse>,
}

impl<'a> ResponseEnvelope<'a> {
    /// Decodes the envelope of a response body.
    pub fn from_body(body: &'a Map<String, Value>) -> serde_json::Result<Self> {
        fn field<'a, T: Deserialize<'a> + Default>(
            body: &'a Map<String, Value>,
            name: &str,
        ) -> serde_json::Result<T> {
            match body.get(name) {
                Some(value) => T::deserialize(value),
                None => Ok(T::default()),
            }
        }

        Ok(Self {
            lease_id: field(body, field_names::LEASE_ID)?,
            lease_duration: field(body, field_names::LEASE_DURATION)?,
            wrap_info: field(body, field_names::WRAP_INFO)?,
            auth: field(body, field_names::AUTH)?,
        })
    }
}

/// The `wrap_info` object, which describes the token of a wrapped response.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WrapInfo {
    /// The wrapping token.
    pub token: Secret,
    /// The accessor of the wrapping token.
    pub accessor: String,
    /// The wrapping token's TTL, in seconds.
    pub ttl: u64,
    /// When the response was wrapped, in RFC 3339 format.
    pub creation_time: String,
    /// The path of the request whose response was wrapped.
    pub creation_path: String,
    /// The accessor of the token or AppRole secret ID in the wrapped response.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub wrapped_accessor: String,
}

/// A newly issued or renewed token, as returned in `auth`. A login that is waiting for MFA has no
/// token and no policies.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenAuthResponse {
    /// The token.
    pub client_token: Secret,
    /// The accessor of the token. Empty for a batch token.
    pub accessor: String,
    /// All policies of the token: `token_policies` and `identity_policies`.
    pub policies: Option<Vec<String>>,
    /// The policies attached directly to the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_policies: Option<Vec<String>>,
    /// The policies that the token gets from its entity and the entity's groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub identity_policies: Vec<String>,
    /// The key-value metadata of the token.
    pub metadata: Option<StringMap>,
    /// The TTL of the token, in seconds.
    pub lease_duration: u64,
    /// Whether the token can be renewed.
    pub renewable: bool,
    /// The ID of the token's entity. Empty if it has none.
    pub entity_id: String,
    /// The token type: `service` or `batch`, or `default` if there is no token.
    pub token_type: Cow<'static, str>,
    /// Whether the token has no parent.
    pub orphan: bool,
    /// The MFA that the login is waiting for. `null` when a token is issued.
    pub mfa_requirement: Option<MfaRequirement>,
    /// The maximum number of requests that the token can make. 0 means unlimited.
    pub num_uses: u64,
}

/// The MFA that a login must pass.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MfaRequirement {
    /// The ID to send to `sys/mfa/validate`.
    pub mfa_request_id: String,
    /// The enforcements that the login must all satisfy, by name.
    pub mfa_constraints: BTreeMap<String, MfaMethodChoice>,
}

/// The MFA methods of one enforcement.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MfaMethodChoice {
    /// Any one of these methods satisfies the enforcement.
    pub any: Vec<MfaMethodSummary>,
}

/// An MFA method that satisfies an enforcement.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MfaMethodSummary {
    /// The type of the method, such as `totp`.
    pub r#type: Cow<'static, str>,
    /// The ID of the method.
    pub id: String,
    /// Whether the user must enter a passcode.
    pub uses_passcode: bool,
    /// The name of the method. Empty if it has none.
    pub name: String,
}
