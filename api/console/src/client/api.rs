//! The console's interface to the server: API calls, and a key for cookies.

use std::sync::Arc;

use async_trait::async_trait;
use axum::response::Response;
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

/// The API, for the one request of a browser that it came with.
#[async_trait]
pub trait ConsoleApi: Send + Sync + 'static {
    /// Carries `asked` out as any client's request: token, policies, limits, audit.
    async fn ask(&self, request: ApiCall<'_>) -> ApiResponse;
    /// As [`ConsoleApi::ask`], for an answer that is a file.
    async fn download(&self, request: ApiCall<'_>) -> Result<Response, ApiResponse>;
    /// A key that all nodes of the cluster make of `salt`, for cookies and the state of forms only; `None` while this node is sealed.
    fn cookie_key(&self, salt: &[u8; 16]) -> Option<Zeroizing<[u8; 32]>>;
    /// The cluster's clock, milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;
    /// Whether the cluster's feature level allows sessions to be stored on the server.
    fn stores_sessions(&self) -> bool {
        false
    }
    /// The namespace that all requests go to; empty: each says it.
    fn namespace(&self) -> &str {
        ""
    }
}

/// Among the extensions of every request.
pub type SharedApi = Arc<dyn ConsoleApi>;

/// What is to be done at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ApiMethod {
    Get,
    List,
    Post,
    Patch,
    Delete,
}

/// A request to the API.
#[derive(Debug)]
pub struct ApiCall<'a> {
    /// What is to be done.
    pub method: ApiMethod,
    /// Where the path begins; empty: in the root namespace.
    pub namespace: &'a str,
    /// Below `/v1/`, decoded.
    pub path: &'a str,
    /// Parameters besides the path, as they are.
    pub query: &'a [(&'a str, &'a str)],
    /// Whose right it is.
    pub token: Option<&'a str>,
    /// Fields of the body.
    pub body: Option<&'a Value>,
    /// Seconds for which the answer is to be wrapped.
    pub wrap_ttl: Option<u64>,
    /// What this node knows is enough, however old: there may be no leader.
    pub stale: bool,
}

/// What the API answered.
#[derive(Clone, Default)]
pub struct ApiResponse {
    /// HTTP's status.
    pub status: u16,
    /// The whole body; null if there is none.
    pub body: Value,
}

impl ApiResponse {
    /// A request that was not sent.
    #[must_use]
    pub fn error(status: u16, message: &str) -> Self {
        Self {
            status,
            body: json!({ "errors": [message] }),
        }
    }

    /// Whether it was done.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Whether it says nothing about the request: the cluster is away, or busy.
    pub(crate) fn is_unavailable(&self) -> bool {
        self.status == 429 || self.status >= 500
    }

    /// The answer if it was done.
    pub(crate) fn ok(self) -> Option<Self> {
        self.is_ok().then_some(self)
    }

    /// A field of `data`; null if there is none.
    pub(crate) fn field(&self, name: &str) -> &Value {
        json_field(json_field(&self.body, "data"), name)
    }

    /// `data`, if it has any.
    pub(crate) fn data(&self) -> Option<&Map<String, Value>> {
        json_field(&self.body, "data").as_object()
    }

    /// The names that a listing gave.
    pub(crate) fn keys(&self) -> Vec<String> {
        let keys = self.field("keys").as_array();
        let keys = keys.into_iter().flatten();
        keys.filter_map(|key| Some(key.as_str()?.to_owned()))
            .collect()
    }

    /// Why it was not done, as the API says it.
    pub(crate) fn error_message(&self) -> String {
        let errors = json_field(&self.body, "errors").as_array();
        let errors = errors.into_iter().flatten().filter_map(Value::as_str);
        // Some are lists, as Go's clients write them: "1 error occurred:\n\t* …\n\n".
        let lines = errors.flat_map(str::lines).map(str::trim);
        let lines = lines.filter(|line| !line.is_empty() && !line.ends_with("occurred:"));
        let lines = lines.map(|line| line.strip_prefix("* ").unwrap_or(line));
        let text = lines.collect::<Vec<_>>().join("; ");
        match (text.as_str(), self.status) {
            ("", 403) | ("permission denied", _) => "Your policies do not allow this.".to_owned(),
            ("permission denied; invalid token", _) => {
                "Your token has expired or was revoked.".to_owned()
            }
            ("", 404) => "Nothing was found at this path.".to_owned(),
            ("", status) => format!("The server responded with status {status}."),
            _ => text,
        }
    }
}

/// A field of an object; null if there is none.
pub(crate) fn json_field<'v>(value: &'v Value, name: &str) -> &'v Value {
    value.get(name).unwrap_or(&Value::Null)
}

/// A field that is a text; empty if there is none.
pub(crate) fn json_str<'v>(value: &'v Value, name: &str) -> &'v str {
    json_field(value, name).as_str().unwrap_or_default()
}

/// The texts of an array.
pub(crate) fn json_strings(value: &Value) -> Vec<&str> {
    let values = value.as_array().into_iter().flatten();
    values.filter_map(Value::as_str).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_sentences() {
        for (status, errors, want) in [
            (
                403,
                json!(["2 errors occurred:\n\t* permission denied\n\t* invalid token\n\n"]),
                "Your token has expired or was revoked.",
            ),
            (
                403,
                json!(["permission denied"]),
                "Your policies do not allow this.",
            ),
            (
                403,
                json!(["1 error occurred:\n\t* permission denied\n\n"]),
                "Your policies do not allow this.",
            ),
            (400, json!(["2 errors occurred:\n\t* a\n\t* b\n\n"]), "a; b"),
            (404, json!([]), "Nothing was found at this path."),
            (502, Value::Null, "The server responded with status 502."),
        ] {
            let said = ApiResponse {
                status,
                body: json!({ "errors": errors }),
            };
            assert_eq!(said.error_message(), want);
        }
    }
}
