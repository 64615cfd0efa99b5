//! Calls the API on behalf of pages.

use serde_json::Value;

use super::api::{Api, Asked, Method, Said};

/// A request without anything special.
pub(crate) fn plainly<'a>(
    token: Option<&'a str>,
    method: Method,
    path: &'a str,
    body: Option<&'a Value>,
) -> Asked<'a> {
    Asked {
        method,
        namespace: "",
        path,
        query: &[],
        token,
        body,
        wrap_ttl: None,
        stale: false,
    }
}

/// Asks without a body.
pub(crate) async fn ask(api: &dyn Api, token: Option<&str>, method: Method, path: &str) -> Said {
    send(api, token, method, path, None).await
}

/// Asks with a body.
pub(crate) async fn send(
    api: &dyn Api,
    token: Option<&str>,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Said {
    api.ask(plainly(token, method, path, body)).await
}
