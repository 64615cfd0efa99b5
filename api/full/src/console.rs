//! Connects the web console to the core: translates the console's API calls into in-process HTTP
//! requests.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use axum::{Router, response::Response};
use bytes::Bytes;
use http::{HeaderValue, Request, header};
use http_body_util::{BodyExt as _, Full, Limited};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use strongroom_console::{ApiCall, ApiMethod, ApiResponse, ConsoleApi, SharedApi};
use strongroom_core::http::pages::{
    CONSISTENCY, CONTROL_GROUP, ConsoleApiClient, ConsoleHooks, NAMESPACE,
};
use strongroom_kit::{Feature, header_warning};
use zeroize::Zeroizing;

/// The characters that are percent-encoded in a path: all except the unreserved ones and the `/`
/// separator.
const PATH_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');
/// Maximum size of an API response that the console buffers to render a page.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
const INVALID_PATH_MESSAGE: &str = "This name cannot be used in a path.";

inventory::submit!(ConsoleHooks {
    router: strongroom_console::router,
    disabled_router: || Router::new().fallback(strongroom_console::disabled_page),
    attach: |client, extensions| {
        extensions.insert::<SharedApi>(Arc::new(ConsoleApiAdapter {
            client,
            header_warnings: Mutex::default(),
        }));
    },
});

/// The console's way to call the API: each call becomes an HTTP request that the core executes in
/// process, with the user's token.
struct ConsoleApiAdapter {
    client: ConsoleApiClient,
    header_warnings: Mutex<BTreeSet<String>>,
}

impl ConsoleApiAdapter {
    /// Executes `request`. Warnings in headers are remembered, and are also returned in place of an
    /// empty body, for the pages that show the response.
    async fn call(&self, request: Request<Full<Bytes>>) -> ApiResponse {
        let response = self.client.send(request).await;
        let warnings = header_warning::decode(response.headers().get_all(header_warning::NAME));
        let mut response = to_api_response(response).await;
        if response.body.is_null() && !warnings.is_empty() {
            response.body = serde_json::json!({ "warnings": warnings });
        }
        self.header_warnings.lock().extend(warnings);
        response
    }
}

/// Returns `None` if the path has an empty, `.` or `..` segment, or if the call cannot be encoded
/// as an HTTP request.
fn to_http_request(api_request: &ApiCall<'_>) -> Option<Request<Full<Bytes>>> {
    let is_valid_segment = |segment: &str| !matches!(segment, "" | "." | "..");
    let path = api_request
        .path
        .strip_suffix('/')
        .unwrap_or(api_request.path);
    if !path.split('/').all(is_valid_segment) {
        return None;
    }

    let mut uri = format!(
        "/v1/{}",
        utf8_percent_encode(api_request.path, PATH_ENCODE_SET)
    );
    for (index, (name, value)) in api_request.query.iter().enumerate() {
        uri.push(if index == 0 { '?' } else { '&' });
        uri.extend(utf8_percent_encode(name, NON_ALPHANUMERIC));
        uri.push('=');
        uri.extend(utf8_percent_encode(value, NON_ALPHANUMERIC));
    }

    let (method, content_type) = match api_request.method {
        ApiMethod::Get => ("GET", None),
        ApiMethod::List => ("LIST", None),
        ApiMethod::Delete => ("DELETE", None),
        ApiMethod::Post => ("POST", Some("application/json")),
        ApiMethod::Patch => ("PATCH", Some("application/merge-patch+json")),
    };
    let mut request = Request::builder().method(method).uri(uri);
    let headers = request.headers_mut()?;
    headers.insert(&CONTROL_GROUP, HeaderValue::from_static("refuse"));
    if let Some(content_type) = content_type {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    if let Some(token) = api_request.token {
        let mut token = HeaderValue::from_str(token).ok()?;
        token.set_sensitive(true);
        headers.insert("x-vault-token", token);
    }
    if !api_request.namespace.is_empty() {
        headers.insert(
            NAMESPACE,
            HeaderValue::from_str(api_request.namespace).ok()?,
        );
    }
    if api_request.stale {
        headers.insert(&CONSISTENCY, HeaderValue::from_static("stale"));
    }
    if let Some(ttl) = api_request.wrap_ttl {
        headers.insert("x-vault-wrap-ttl", HeaderValue::from(ttl));
    }

    let body = api_request.body.map(serde_json::to_vec).transpose().ok()?;
    request
        .body(Full::new(body.unwrap_or_default().into()))
        .ok()
}

#[async_trait]
impl ConsoleApi for ConsoleApiAdapter {
    async fn ask(&self, api_request: ApiCall<'_>) -> ApiResponse {
        let Some(request) = to_http_request(&api_request) else {
            return ApiResponse::error(400, INVALID_PATH_MESSAGE);
        };
        self.call(request).await
    }

    async fn request_approval(&self, api_request: ApiCall<'_>) -> ApiResponse {
        let Some(mut request) = to_http_request(&api_request) else {
            return ApiResponse::error(400, INVALID_PATH_MESSAGE);
        };
        request.headers_mut().remove(&CONTROL_GROUP);
        self.call(request).await
    }

    async fn download(&self, api_request: ApiCall<'_>) -> Result<Response, ApiResponse> {
        let Some(request) = to_http_request(&api_request) else {
            return Err(ApiResponse::error(400, INVALID_PATH_MESSAGE));
        };
        let response = self.client.send(request).await;
        if response.status().is_success() {
            return Ok(response);
        }
        Err(to_api_response(response).await)
    }

    fn cookie_key(&self, salt: &[u8; 16]) -> Option<Zeroizing<[u8; 32]>> {
        self.client.cookie_key(salt)
    }

    fn header_warnings(&self) -> Vec<String> {
        self.header_warnings.lock().iter().cloned().collect()
    }

    fn now_ms(&self) -> u64 {
        self.client.now_ms()
    }

    fn is_in_root_namespace(&self) -> bool {
        !self.client.is_confined()
    }

    fn stores_sessions(&self) -> bool {
        self.client.is_active(Feature::ConsoleSessions)
    }
}

/// Buffers and parses a response. A text body that is not JSON, such as a certificate, is returned
/// in the field `text`.
async fn to_api_response(response: Response) -> ApiResponse {
    let status = response.status().as_u16();
    let body = match Limited::new(response.into_body(), MAX_RESPONSE_BYTES)
        .collect()
        .await
    {
        Ok(body) => body.to_bytes(),
        Err(error) => {
            return ApiResponse::error(502, &format!("The response cannot be displayed: {error}."));
        }
    };
    let body = serde_json::from_slice(&body).unwrap_or_else(|_| match std::str::from_utf8(&body) {
        Ok("") => serde_json::Value::Null,
        Ok(text) => serde_json::json!({ "text": text }),
        Err(_) => serde_json::json!({
            "warnings": ["The response is a binary file. Download it through the API."]
        }),
    });
    ApiResponse { status, body }
}
