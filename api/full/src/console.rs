//! Connects the console to the core.

use std::sync::Arc;

use async_trait::async_trait;
use axum::{Router, response::Response as Page};
use bytes::Bytes;
use http::{HeaderValue, Request, header};
use http_body_util::{BodyExt as _, Full, Limited};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use strongroom_console::{Api, Asked, Method as Does, Said, SharedApi};
use strongroom_core::http::pages::{Browser, CONSISTENCY, Console, NAMESPACE};
use strongroom_kit::Feature;
use zeroize::Zeroizing;

/// What stands for itself in a path; the slash separates.
const KEPT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');
/// Largest answer that a page is made of, bytes.
const MAX_ANSWER: usize = 64 << 20;

inventory::submit!(Console {
    router: strongroom_console::router,
    disabled_router: || Router::new().fallback(strongroom_console::turned_off),
    attach: |browser, extensions| {
        extensions.insert::<SharedApi>(Arc::new(Pages(browser)));
    },
});

struct Pages(Browser);

fn request(asked: &Asked<'_>) -> Option<Request<Full<Bytes>>> {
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

#[async_trait]
impl Api for Pages {
    async fn ask(&self, asked: Asked<'_>) -> Said {
        let Some(request) = request(&asked) else {
            return Said::refused(400, "This name cannot be used in a path.");
        };
        let response = self.0.send(request).await;
        said(response).await
    }

    async fn download(&self, asked: Asked<'_>) -> Result<Page, Said> {
        let Some(request) = request(&asked) else {
            return Err(Said::refused(400, "This name cannot be used in a path."));
        };
        let response = self.0.send(request).await;
        if response.status().is_success() {
            return Ok(response);
        }
        Err(said(response).await)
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
