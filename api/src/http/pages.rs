//! Routes outside `/v1`: the console, which calls the API in this process with the user's token.
//!
//! Invariants
//! - [`Pages::ask`] is the same pipeline that clients come through, with the user's token, address and connection.
//! - What a form sends is bounded as an unauthenticated request's body is: whether there is a valid session is not known before.

use std::sync::Arc;

use async_trait::async_trait;
use axum::{
    Router,
    body::Body,
    response::{IntoResponse as _, Response as Page},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, header};
use http_body_util::{BodyExt as _, Full, Limited};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use strongroom_console::{Api, Asked, Method as Does, Said, SharedApi};
use strongroom_kit::Feature;
use tower_service::Service as _;
use zeroize::Zeroizing;

use super::{
    Connection, RequestBody, Service,
    admit::Room,
    client,
    request::{NAMESPACE, REQUEST_ID},
};
use crate::{
    message::{error::ApiError, headers::CONSISTENCY, response::Answer},
    ports::Stream,
};

/// What stands for itself in a path; the slash separates.
const KEPT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');
/// Headers of the browser's request that say something of the user to audit devices and load balancers' rules; and the id by which
/// a form that a load balancer sends twice is applied once. The pipeline binds that id to path and body, so a page's requests can share it.
const PASSED_ON: [HeaderName; 3] = [
    HeaderName::from_static(REQUEST_ID),
    HeaderName::from_static("x-forwarded-for"),
    header::USER_AGENT,
];
/// Largest answer that a page is made of, bytes.
const MAX_ANSWER: usize = 64 << 20;

/// Everything that is not the API. Where the configuration has no `ui = true`, a page that says so.
pub(super) fn router(is_on: bool) -> Router {
    if is_on {
        strongroom_console::router()
    } else {
        Router::new().fallback(strongroom_console::turned_off)
    }
}

/// Whether `path` is one of them.
pub(super) fn are_at(path: &str) -> bool {
    path == "/" || path == "/ui" || path.starts_with("/ui/")
}

/// Answers with a page, which has the headers that `sys/config/ui/headers` says.
pub(super) async fn answer<B: RequestBody>(
    service: &Service,
    request: Request<B>,
    connection: &Connection,
) -> Result<Answer, ApiError> {
    let server = &*service.0;
    let (mut head, body) = request.into_parts();
    let body = if head.method == Method::POST {
        let forwarded_for = &server.settings.forwarded_for;
        let mut headers = head.headers.clone();
        let client = client::of_request(false, connection, forwarded_for, &mut headers)?;
        let place = server.settings.limits.unauthenticated(client.ip(), true)?;
        Room::Unauthenticated(place).body(server, body).await?
    } else {
        Bytes::new()
    };
    let asks: SharedApi = Arc::new(Pages::new(service, connection, &head.headers));
    head.extensions.insert(asks);
    let request = Request::from_parts(head, Body::from(body));
    let response = match server.pages.clone().call(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    };
    let (head, body) = response.into_parts();
    let mut answer = Answer::empty(head.status);
    answer.headers.remove(header::CONTENT_TYPE);
    for name in head.headers.keys() {
        answer.headers.remove(name);
    }
    answer.headers.extend(head.headers);
    let known = server.node.core().map(|core| core.mounts().known());
    for (name, values) in known.iter().flat_map(|table| &table.web.1.headers) {
        // They were headers when they were written.
        let Ok(name) = HeaderName::from_bytes(name.as_bytes()) else {
            continue;
        };
        answer.headers.remove(&name);
        for value in values.iter().filter_map(|value| value.parse().ok()) {
            answer.headers.append(&name, value);
        }
    }
    answer.stream = Some(Stream::new(body));
    Ok(answer)
}

/// The API as the user of one browser reaches it.
struct Pages {
    service: Service,
    connection: Connection,
    passed_on: HeaderMap,
}

impl Pages {
    fn new(service: &Service, connection: &Connection, headers: &HeaderMap) -> Self {
        let mut passed_on = HeaderMap::new();
        let certificate = &service.0.settings.forwarded_for.client_cert_header;
        for name in PASSED_ON.iter().chain(certificate) {
            for value in headers.get_all(name) {
                passed_on.append(name, value.clone());
            }
        }
        Self {
            service: service.clone(),
            connection: connection.clone(),
            passed_on,
        }
    }

    fn request(&self, asked: &Asked<'_>) -> Option<Request<Full<Bytes>>> {
        let is_plain = |segment: &str| !matches!(segment, "" | "." | "..");
        let path = asked.path.strip_suffix('/').unwrap_or(asked.path);
        if !path.split('/').all(is_plain) {
            return None;
        }
        let mut target = format!("/v1/{}", utf8_percent_encode(asked.path, KEPT));
        for (index, (name, value)) in asked.query.iter().enumerate() {
            target.push(if index == 0 { '?' } else { '&' });
            target.extend(utf8_percent_encode(name, NON_ALPHANUMERIC));
            target.push('=');
            target.extend(utf8_percent_encode(value, NON_ALPHANUMERIC));
        }
        let (method, kind) = match asked.method {
            Does::Get => ("GET", None),
            Does::List => ("LIST", None),
            Does::Delete => ("DELETE", None),
            Does::Post => ("POST", Some("application/json")),
            Does::Patch => ("PATCH", Some("application/merge-patch+json")),
        };
        let mut request = Request::builder().method(method).uri(target);
        let headers = request.headers_mut()?;
        headers.extend(self.passed_on.clone());
        if let Some(kind) = kind {
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
        }
        if let Some(token) = asked.token {
            let mut token = HeaderValue::from_str(token).ok()?;
            token.set_sensitive(true);
            headers.insert("x-vault-token", token);
        }
        if !asked.namespace.is_empty() {
            headers.insert(NAMESPACE, HeaderValue::from_str(asked.namespace).ok()?);
        }
        if asked.stale {
            headers.insert(&CONSISTENCY, HeaderValue::from_static("stale"));
        }
        if let Some(ttl) = asked.wrap_ttl {
            headers.insert("x-vault-wrap-ttl", HeaderValue::from(ttl));
        }
        let body = asked.body.map(serde_json::to_vec).transpose().ok()?;
        request
            .body(Full::new(body.unwrap_or_default().into()))
            .ok()
    }
}

#[async_trait]
impl Api for Pages {
    async fn ask(&self, asked: Asked<'_>) -> Said {
        let Some(request) = self.request(&asked) else {
            return Said::refused(400, "This name cannot be used in a path.");
        };
        let response = self.service.answer_any(request, &self.connection).await;
        said(response.map(Body::new)).await
    }

    async fn download(&self, asked: Asked<'_>) -> Result<Page, Said> {
        let Some(request) = self.request(&asked) else {
            return Err(Said::refused(400, "This name cannot be used in a path."));
        };
        let response = self.service.answer_any(request, &self.connection).await;
        if response.status().is_success() {
            return Ok(response.map(Body::new).into_response());
        }
        Err(said(response.map(Body::new)).await)
    }

    fn cookie_key(&self, salt: &[u8; 16]) -> Option<Zeroizing<[u8; 32]>> {
        let core = self.service.0.node.core()?;
        Some(Zeroizing::new(
            core.storage().barrier().hmac("console cookie", salt),
        ))
    }

    fn now_ms(&self) -> u64 {
        self.service.0.node.now_ms()
    }

    fn stores_sessions(&self) -> bool {
        let core = self.service.0.node.core();
        core.is_some_and(|core| core.storage().feature_level() >= Feature::ConsoleSessions.level())
    }
}

/// What is text and no JSON, such as a certificate, becomes the field `text`.
async fn said(response: Page) -> Said {
    let status = response.status().as_u16();
    let body = match Limited::new(response.into_body(), MAX_ANSWER)
        .collect()
        .await
    {
        Ok(body) => body.to_bytes(),
        Err(error) => {
            return Said::refused(502, &format!("The response cannot be displayed: {error}."));
        }
    };
    let body = serde_json::from_slice(&body).unwrap_or_else(|_| match std::str::from_utf8(&body) {
        Ok("") => serde_json::Value::Null,
        Ok(text) => serde_json::json!({ "text": text }),
        Err(_) => serde_json::json!({ "warnings": ["The response is a binary file. Download it through the API."] }),
    });
    Said { status, body }
}
