//! Calls the API on behalf of pages.

use serde_json::Value;

use super::api::{ApiCall, ApiMethod, ApiResponse, ConsoleApi};

/// A request without a namespace, query parameters, response wrapping or stale reads.
pub(crate) fn new_request<'a>(
    token: Option<&'a str>,
    method: ApiMethod,
    path: &'a str,
    body: Option<&'a Value>,
) -> ApiCall<'a> {
    ApiCall {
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

/// Sends a [`new_request`] without a body.
pub(crate) async fn send_without_body(
    api: &dyn ConsoleApi,
    token: Option<&str>,
    method: ApiMethod,
    path: &str,
) -> ApiResponse {
    send(api, token, method, path, None).await
}

/// Sends a [`new_request`].
pub(crate) async fn send(
    api: &dyn ConsoleApi,
    token: Option<&str>,
    method: ApiMethod,
    path: &str,
    body: Option<&Value>,
) -> ApiResponse {
    api.ask(new_request(token, method, path, body)).await
}
