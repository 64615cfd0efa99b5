//! A handler's return value, and how it becomes a response.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use zeroize::Zeroizing;

pub use super::json_text::{
    ZeroizingVec, object_to_json_bytes, to_json_bytes, value_to_json_bytes,
};
use super::{Failure, Lease, TokenSettings};

/// What stands around `data`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Envelope {
    /// Vault's envelope.
    #[default]
    Usual,
    /// The same, with the fields of `data` beside it too, as old clients of `sys` expect.
    AlsoAtTop,
    /// Nothing: the object is the answer.
    None,
    /// Nothing, and `data` is no JSON: bytes of this content type, which go out as they are.
    Raw(&'static str),
}

/// An answer. Who gives it adds the rest of the envelope: the request's id, the token, the lease's id.
#[derive(Debug, Default)]
pub struct Response {
    /// An object. Without it and `grant` the answer is a 204.
    pub data: Option<ZeroizingVec>,
    /// What stands around it.
    pub envelope: Envelope,
    /// HTTP status, if it is not the usual one: health says by it what a node is.
    pub status: Option<u16>,
    /// HTTP headers besides the usual ones, for protocols that want them. A name may come more than once.
    pub headers: Vec<(&'static str, String)>,
    /// A login that succeeded.
    pub grant: Option<Box<LoginGrant>>,
    /// A token that was made, as its `auth` shows it: for who makes tokens, not for engines.
    pub auth: Option<ZeroizingVec>,
    /// What is given out is so for a time: see [`Response::with_lease`].
    pub lease: Option<Box<Lease>>,
    /// Of that lease: for who makes leases, not for engines.
    pub lease_id: String,
    /// The same.
    pub renewable: bool,
    /// Seconds after which a reader should ask again, without a lease.
    pub lease_duration: u64,
    /// For people.
    pub warnings: Vec<String>,
    /// The request is refused, but what it has written stays: a failed login is counted. See [`IntoResponse`] for `Result`.
    pub refusal: Option<Box<Failure>>,
}

impl Response {
    /// The envelope around `data`.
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

    /// What it gives out is revoked when the lease ends.
    #[must_use]
    pub fn with_lease(mut self, lease: Lease) -> Self {
        self.lease = Some(Box::new(lease));
        self
    }

    /// With something for people to read.
    #[must_use]
    pub fn with_warning(mut self, warning: impl Into<String>) -> Self {
        self.warnings.push(warning.into());
        self
    }

    /// With the names of fields that were passed over. As in Vault an empty answer stays empty: programs look for its status.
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

/// What can stand in a handler's `Ok`.
pub trait IntoResponse: Send + Sized + 'static {
    /// What its `data` looks like.
    type Body: JsonSchema;

    /// The answer.
    fn answer(self) -> Result<Response, Failure>;
}

/// 204.
impl IntoResponse for () {
    type Body = ();

    fn answer(self) -> Result<Response, Failure> {
        Ok(Response::default())
    }
}

/// 204 for `None`.
impl<R: IntoResponse> IntoResponse for Option<R> {
    type Body = R::Body;

    fn answer(self) -> Result<Response, Failure> {
        self.map_or_else(|| Ok(Response::default()), IntoResponse::answer)
    }
}

/// `Ok(Err(failure))` refuses the request and keeps what it has written. `Err(failure)` writes nothing.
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

/// For what the others cannot say.
impl IntoResponse for Response {
    type Body = Map<String, Value>;

    fn answer(self) -> Result<Response, Failure> {
        Ok(self)
    }
}

/// A struct under `data`.
#[derive(Debug)]
pub struct Data<T>(pub T);

impl<T: Serialize + JsonSchema + Send + 'static> IntoResponse for Data<T> {
    type Body = T;

    fn answer(self) -> Result<Response, Failure> {
        Response::from_data(&self.0)
    }
}

/// A struct under `data`, whose fields stand beside it too.
#[derive(Debug)]
pub struct TopLevelData<T>(pub T);

impl<T: Serialize + JsonSchema + Send + 'static> IntoResponse for TopLevelData<T> {
    type Body = T;

    fn answer(self) -> Result<Response, Failure> {
        Response::with_envelope(to_json_bytes(&self.0), Envelope::AlsoAtTop)
    }
}

/// A struct that is the whole answer.
#[derive(Debug)]
pub struct PlainJson<T>(pub T);

impl<T: Serialize + JsonSchema + Send + 'static> IntoResponse for PlainJson<T> {
    type Body = T;

    fn answer(self) -> Result<Response, Failure> {
        Response::with_envelope(to_json_bytes(&self.0), Envelope::None)
    }
}

/// Bytes that are the whole answer: a certificate in DER, a text.
#[derive(Debug)]
pub struct RawResponse(pub &'static str, pub Vec<u8>);

impl IntoResponse for RawResponse {
    type Body = ();

    /// Without bytes it is a 204, which has a content type all the same.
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
#[derive(Debug, Serialize, JsonSchema)]
pub struct KeyList {
    /// The names. A name that ends with a slash is a folder.
    pub keys: Vec<String>,
}

impl KeyList {
    /// As data; 404 if there are none.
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

/// A successful login, from which the server creates a token. The auth method never sees that token.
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

/// What an auth method says when one of its tokens is renewed.
#[derive(Debug)]
pub struct TokenRenewalDecision {
    /// The token's settings from now on, or why it is not renewed.
    pub settings: Result<TokenSettings, Failure>,
    /// The user's current groups, if the method can look them up. They take effect also if the renewal is refused.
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
