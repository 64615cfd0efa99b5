//! A fake API, and a browser that is logged in to it.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use axum::{body::Body, response::Response};
use http::{HeaderMap, header};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tower_service::Service as _;
use zeroize::Zeroizing;

use crate::client::{
    api::{ApiCall, ApiMethod, ApiResponse, ConsoleApi, SharedApi},
    session::{ConsoleSession, SessionKind},
};

/// An API with canned responses. Any other request gets 403.
#[derive(Default)]
pub(crate) struct MockConsoleApi {
    responses: Vec<(ApiMethod, String, Value)>,
    pub(crate) header_warnings: Vec<String>,
    /// The method, path and body of each request received.
    pub(crate) requests: Mutex<Vec<(ApiMethod, String, Value)>>,
}

impl MockConsoleApi {
    /// An API with one KV version 2 mount, at which the user has all capabilities.
    pub(crate) fn with_kv_mount() -> Self {
        let mounts = json!({
            "data": {
                "auth": {},
                "secret": {
                    "secret/": {
                        "type": "kv",
                        "running_plugin_version": "v1+builtin",
                        "options": { "version": "2" },
                        "description": "",
                        "seal_wrap": true,
                    },
                },
            },
        });
        Self::default()
            .with_response(ApiMethod::Get, "sys/internal/ui/mounts", mounts)
            .with_response(
                ApiMethod::Post,
                "sys/capabilities-self",
                json!({ "data": { "secret/data/a": ["root"] } }),
            )
    }

    /// Responds with `status`. A canned response that is a number stands for an error status.
    pub(crate) fn with_error(self, method: ApiMethod, path: &str, status: u16) -> Self {
        self.with_response(method, path, status.into())
    }

    pub(crate) fn with_response(mut self, method: ApiMethod, path: &str, body: Value) -> Self {
        self.responses.push((method, path.to_owned(), body));
        self
    }
}

#[async_trait]
impl ConsoleApi for MockConsoleApi {
    async fn ask(&self, request: ApiCall<'_>) -> ApiResponse {
        let body = request.body.cloned().unwrap_or_default();
        let method = request.method;
        let path = request.path.to_owned();
        self.requests.lock().unwrap().push((method, path, body));
        let mut responses = self.responses.iter();
        match responses
            .find(|(method, path, _)| (*method, path.as_str()) == (request.method, request.path))
        {
            Some((_, _, Value::Number(status))) => {
                ApiResponse::error(status.to_string().parse().unwrap(), "not now")
            }
            Some((_, _, body)) => ApiResponse {
                status: 200,
                body: body.clone(),
            },
            None => ApiResponse {
                status: 403,
                body: json!({ "errors": ["permission denied"] }),
            },
        }
    }

    async fn download(&self, request: ApiCall<'_>) -> Result<Response, ApiResponse> {
        Err(self.ask(request).await)
    }

    fn cookie_key(&self, salt: &[u8; 16]) -> Option<Zeroizing<[u8; 32]>> {
        let mut key = Zeroizing::new([7; 32]);
        key[..16].copy_from_slice(salt);
        Some(key)
    }

    fn header_warnings(&self) -> Vec<String> {
        self.header_warnings.clone()
    }

    fn now_ms(&self) -> u64 {
        1
    }
}

/// Sends a request as a logged-in browser. Returns the response, its body, and the API.
pub(crate) async fn send_as_browser(
    api: MockConsoleApi,
    method: &str,
    uri: &str,
    form: &str,
) -> (Response, String, Arc<MockConsoleApi>) {
    let session = ConsoleSession::new("hvs.mine", SessionKind::DedicatedToken, 1_000).unwrap();
    let cookie = session.set_cookie_header(&api, &HeaderMap::new()).unwrap();
    let api = Arc::new(api);
    let shared: SharedApi = api.clone();
    let request = http::Request::builder()
        .method(method)
        .uri(uri)
        .header(header::COOKIE, cookie)
        .header("sec-fetch-site", "same-origin")
        .extension(shared)
        .body(Body::from(form.to_owned()))
        .unwrap();
    let response = crate::router().call(request).await.unwrap();
    let (head, body) = response.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let text = String::from_utf8(body.to_vec()).unwrap();
    (Response::from_parts(head, Body::empty()), text, api)
}
