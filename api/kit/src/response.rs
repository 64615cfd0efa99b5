//! A handler's return value, and how it becomes a response.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use zeroize::Zeroizing;

pub use super::json_text::{
    ZeroizingVec, object_to_json_bytes, to_json_bytes, value_to_json_bytes,
};
use super::{Failure, Lease, TokenSettings, header_warning};

/// How `data` is embedded in the HTTP response body. The envelope is the JSON object around it,
/// with `request_id`, `lease_id` and so on; it has nothing to do with the envelopes of seal wrap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Envelope {
    /// Vault's standard envelope, with the object under `data`.
    #[default]
    Usual,
    /// The standard envelope, with the fields of `data` repeated at the top level, as old clients
    /// of `sys` expect.
    AlsoAtTop,
    /// No envelope: the object is the whole body.
    None,
    /// No envelope, and `data` is not JSON: its bytes are sent unchanged, with this content type.
    Raw(&'static str),
}

/// A handler's response. The core adds the rest of the envelope: the request ID, the token and the
/// lease ID.
#[derive(Debug, Default)]
pub struct Response {
    /// A JSON object, or raw bytes with [`Envelope::Raw`]. A response without content is a 204.
    pub data: Option<ZeroizingVec>,
    /// How `data` is embedded in the body.
    pub envelope: Envelope,
    /// Overrides the HTTP status. For example, the health endpoint reports a node's state with it.
    pub status: Option<u16>,
    /// Additional HTTP headers, for protocols that need them. A name may occur more than once.
    pub headers: Vec<(&'static str, String)>,
    /// A successful login, for which the core creates a token.
    pub grant: Option<Box<LoginGrant>>,
    /// The `auth` object of an issued token, as JSON. Set by the core, not by engines.
    pub auth: Option<ZeroizingVec>,
    /// The lease for the secret in `data`: see [`Response::with_lease`].
    pub lease: Option<Box<Lease>>,
    /// The ID of the issued lease. Set by the core, not by engines.
    pub lease_id: String,
    /// Whether the issued lease is renewable. Set by the core, not by engines.
    pub renewable: bool,
    /// In a response without a lease, the seconds after which the client should read the value
    /// again.
    pub lease_duration: u64,
    /// Warnings for the user.
    pub warnings: Vec<String>,
    /// Fails the request with this error but still commits its writes, for example to count a
    /// failed login. See [`IntoResponse`] for `Result`.
    pub refusal: Option<Box<Failure>>,
}

impl Response {
    /// Creates a response with `data` in the standard envelope.
    pub fn from_data(data: &impl Serialize) -> Result<Self, Failure> {
        Self::with_envelope(to_json_bytes(data), Envelope::Usual)
    }

    /// Not generic, so that it is compiled once.
    fn with_envelope(
        data: Result<ZeroizingVec, Failure>,
        envelope: Envelope,
    ) -> Result<Self, Failure> {
        Ok(Self {
            data: Some(data?),
            envelope,
            ..Self::default()
        })
    }

    /// Attaches a lease. The secret in the response is revoked when the lease expires.
    #[must_use]
    pub fn with_lease(mut self, lease: Lease) -> Self {
        self.lease = Some(Box::new(lease));
        self
    }

    /// Adds a warning in a [header](header_warning), so that an empty response remains a 204. Use it
    /// for a new warning wherever a release has responded with 204, which clients check for.
    #[must_use]
    pub fn with_header_warning(mut self, warning: &str) -> Self {
        self.headers
            .push((header_warning::NAME, header_warning::encode(warning)));
        self
    }

    /// The warnings in the body, followed by those in headers.
    #[must_use]
    pub fn all_warnings(&self) -> Vec<String> {
        let headers = self.headers.iter();
        let headers = headers.filter(|(name, _)| *name == header_warning::NAME);
        let mut warnings = self.warnings.clone();
        warnings.extend(header_warning::decode(headers.map(|(_, value)| value)));
        warnings
    }

    /// Adds a warning for the user. It is part of the body, so an empty response becomes a 200: see
    /// [`Response::with_header_warning`].
    #[must_use]
    pub fn with_warning(mut self, warning: impl Into<String>) -> Self {
        self.warnings.push(warning.into());
        self
    }

    /// Adds a warning that names the ignored fields, if there are any. As in Vault, an empty
    /// response stays empty, because clients check for its 204 status.
    #[must_use]
    pub fn with_unknown_fields_warning(mut self, unknown_fields: &[String]) -> Self {
        let is_empty = self.data.is_none()
            && self.grant.is_none()
            && self.auth.is_none()
            && self.warnings.is_empty();
        if !unknown_fields.is_empty() && !is_empty {
            let names = unknown_fields.join(" ");
            self.warnings.push(format!(
                "Endpoint ignored these unrecognized parameters: [{names}]"
            ));
        }
        self
    }
}

/// A type that a handler can return in `Ok`.
pub trait IntoResponse: Send + Sized + 'static {
    /// The type whose JSON Schema documents the response's `data`.
    type Body: JsonSchema;

    /// Converts the value into a [`Response`].
    fn answer(self) -> Result<Response, Failure>;
}

/// Responds with 204.
impl IntoResponse for () {
    type Body = ();

    fn answer(self) -> Result<Response, Failure> {
        Ok(Response::default())
    }
}

/// Responds with 204 for `None`.
impl<R: IntoResponse> IntoResponse for Option<R> {
    type Body = R::Body;

    fn answer(self) -> Result<Response, Failure> {
        self.map_or_else(|| Ok(Response::default()), IntoResponse::answer)
    }
}

/// A handler that returns `Ok(Err(failure))` fails the request but commits its writes. One that
/// returns `Err(failure)` discards its buffered writes.
impl<R: IntoResponse> IntoResponse for Result<R, Failure> {
    type Body = R::Body;

    fn answer(self) -> Result<Response, Failure> {
        let rejected = |failure| Response {
            refusal: Some(Box::new(failure)),
            ..Response::default()
        };
        self.map_or_else(|failure| Ok(rejected(failure)), IntoResponse::answer)
    }
}

/// For responses that the typed wrappers cannot express.
impl IntoResponse for Response {
    type Body = Map<String, Value>;

    fn answer(self) -> Result<Response, Failure> {
        Ok(self)
    }
}

/// Responds with the struct under `data` in the standard envelope.
#[derive(Debug)]
pub struct Data<T>(pub T);

impl<T: Serialize + JsonSchema + Send + 'static> IntoResponse for Data<T> {
    type Body = T;

    fn answer(self) -> Result<Response, Failure> {
        Response::from_data(&self.0)
    }
}

/// Responds with the struct under `data`, and repeats its fields at the top level.
#[derive(Debug)]
pub struct TopLevelData<T>(pub T);

impl<T: Serialize + JsonSchema + Send + 'static> IntoResponse for TopLevelData<T> {
    type Body = T;

    fn answer(self) -> Result<Response, Failure> {
        Response::with_envelope(to_json_bytes(&self.0), Envelope::AlsoAtTop)
    }
}

/// Responds with the struct as the whole body, without an envelope.
#[derive(Debug)]
pub struct PlainJson<T>(pub T);

impl<T: Serialize + JsonSchema + Send + 'static> IntoResponse for PlainJson<T> {
    type Body = T;

    fn answer(self) -> Result<Response, Failure> {
        Response::with_envelope(to_json_bytes(&self.0), Envelope::None)
    }
}

/// Responds with a content type and raw bytes as the whole body, such as a DER certificate or plain
/// text.
#[derive(Debug)]
pub struct RawResponse(pub &'static str, pub Vec<u8>);

impl IntoResponse for RawResponse {
    type Body = ();

    /// An empty body is a 204 that still has the content type.
    fn answer(self) -> Result<Response, Failure> {
        let Self(content_type, bytes) = self;
        Ok(Response {
            status: bytes.is_empty().then_some(204),
            envelope: Envelope::Raw(content_type),
            data: Some(Zeroizing::new(bytes)),
            ..Response::default()
        })
    }
}

/// A non-empty list of names.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct KeyList {
    /// The names. A name that ends with a slash is a folder.
    pub keys: Vec<String>,
}

impl KeyList {
    /// Wraps `keys` in a list response, or returns 404 if there are none.
    pub fn or_not_found(keys: Vec<String>) -> Result<Data<Self>, Failure> {
        if keys.is_empty() {
            return Err(Failure::NotFound);
        }
        Ok(Data(Self { keys }))
    }
}

/// The identity of a client within one auth method, which is the same at every login.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoginAlias {
    /// The alias name, unique within the mount.
    pub name: String,
    /// Alias metadata, which templated policies can use.
    #[serde(default)]
    pub metadata: BTreeMap<String, String>,
}

/// A successful login, from which the server creates a token. The auth method never sees that
/// token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LoginGrant {
    /// The token's display name, which is appended to the mount's name.
    pub display_name: String,
    /// The entity alias of the client.
    pub alias: Option<LoginAlias>,
    /// The client's groups in the external system.
    pub group_aliases: Vec<String>,
    /// The token's metadata.
    pub metadata: BTreeMap<String, String>,
    /// Settings of the token.
    pub token: TokenSettings,
    /// Non-secret data that the auth method receives when the token is renewed.
    pub internal: BTreeMap<String, String>,
}

/// An auth method's decision on the renewal of one of its tokens.
#[derive(Debug)]
pub struct TokenRenewalDecision {
    /// The token's new settings, or the reason why the renewal is rejected.
    pub settings: Result<TokenSettings, Failure>,
    /// The user's current groups, if the method can look them up. They take effect even if the
    /// renewal is rejected.
    pub group_aliases: Option<Vec<String>>,
}

impl IntoResponse for LoginGrant {
    type Body = Self;

    fn answer(self) -> Result<Response, Failure> {
        Ok(Response {
            grant: Some(Box::new(self)),
            ..Response::default()
        })
    }
}
