//! A request of a workload.

use serde_json::Value;

/// An HTTP request that a workload sends.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) method: &'static str,
    /// The path after `/v1/`.
    pub(super) path: String,
    pub(super) body: Option<Value>,
    /// A token to use instead of the root token.
    pub(super) token: Option<String>,
    pub(super) header: Option<(&'static str, &'static str)>,
}

impl Request {
    pub(super) fn new(method: &'static str, path: impl Into<String>) -> Self {
        Self {
            method,
            path: path.into(),
            body: None,
            token: None,
            header: None,
        }
    }

    pub(super) fn put(path: impl Into<String>, body: Value) -> Self {
        Self {
            body: Some(body),
            ..Self::new("PUT", path)
        }
    }

    pub(super) fn by(self, token: &str) -> Self {
        Self {
            token: Some(token.to_owned()),
            ..self
        }
    }
}
