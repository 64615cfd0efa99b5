//! Connects the console to the core.

use std::sync::Arc;

use async_trait::async_trait;
use axum::{Router, response::Response as Page};
use bytes::Bytes;
use http::{HeaderValue, Request, header};
use http_body_util::{BodyExt as _, Full, Limited};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use strongroom_console::{ApiCall, ApiMethod as Does, ApiResponse, ConsoleApi, SharedApi};
use strongroom_core::http::pages::{CONSISTENCY, ConsoleApiClient, ConsoleHooks, NAMESPACE};
use strongroom_kit::Feature;
use zeroize::Zeroizing;

/// What stands for itself in a path; the slash separates.
const PATH_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');
/// Largest answer that a page is made of, bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

inventory::submit!(ConsoleHooks {
    router: strongroom_console::router,
    disabled_router: || Router::new().fallback(strongroom_console::disabled_page),
    attach: |browser, extensions| {
        extensions.insert::<SharedApi>(Arc::new(ConsoleApiAdapter(browser)));
    },
});

struct ConsoleApiAdapter(ConsoleApiClient);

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
        Does::Get => ("GET", None),
        Does::List => ("LIST", None),
        Does::Delete => ("DELETE", None),
        Does::Post => ("POST", Some("application/json")),
        Does::Patch => ("PATCH", Some("application/merge-patch+json")),
    };
    let mut request = Request::builder().method(method).uri(uri);
    let headers = request.headers_mut()?;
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
            return ApiResponse::error(400, "This name cannot be used in a path.");
        };
        let response = self.0.send(request).await;
        to_api_response(response).await
    }

    async fn download(&self, api_request: ApiCall<'_>) -> Result<Page, ApiResponse> {
        let Some(request) = to_http_request(&api_request) else {
            return Err(ApiResponse::error(
                400,
                "This name cannot be used in a path.",
            ));
        };
        let response = self.0.send(request).await;
        if response.status().is_success() {
            return Ok(response);
        }
        Err(to_api_response(response).await)
    }

    fn cookie_key(&self, salt: &[u8; 16]) -> Option<Zeroizing<[u8; 32]>> {
        self.0.cookie_key(salt)
    }

    fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }

    fn stores_sessions(&self) -> bool {
        self.0.is_active(Feature::ConsoleSessions)
    }
}

/// What is text and no JSON, such as a certificate, becomes the field `text`.
async fn to_api_response(response: Page) -> ApiResponse {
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
        Err(_) => serde_json::json!({ "warnings": ["The response is a binary file. Download it through the API."] }),
    });
    ApiResponse { status, body }
}
