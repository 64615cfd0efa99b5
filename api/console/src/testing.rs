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
    api::{Api, Asked, Method, Said, SharedApi},
    session::{Kind, Session},
};

/// An API that knows some answers, and says 403 to the rest.
#[derive(Default)]
pub(crate) struct Canned {
    answers: Vec<(Method, String, Value)>,
    /// What was asked, with its body.
    pub(crate) asked: Mutex<Vec<(Method, String, Value)>>,
}

impl Canned {
    /// Somebody is logged in who may do everything at a store of version 2.
    pub(crate) fn with_store() -> Self {
        let mounts = json!({ "data": { "auth": {}, "secret": {
                "secret/": { "type": "kv", "options": { "version": "2" }, "description": "", "seal_wrap": true } } } });
        Self::default()
            .says(Method::Get, "sys/internal/ui/mounts", mounts)
            .says(
                Method::Post,
                "sys/capabilities-self",
                json!({ "data": { "secret/data/a": ["root"] } }),
            )
    }

    pub(crate) fn fails(self, method: Method, path: &str, status: u16) -> Self {
        self.says(method, path, status.into())
    }

    pub(crate) fn says(mut self, method: Method, path: &str, answer: Value) -> Self {
        self.answers.push((method, path.to_owned(), answer));
        self
    }
}

#[async_trait]
impl Api for Canned {
    async fn ask(&self, asked: Asked<'_>) -> Said {
        let body = asked.body.cloned().unwrap_or_default();
        let (method, path) = (asked.method, asked.path.to_owned());
        self.asked.lock().unwrap().push((method, path, body));
        let mut known = self.answers.iter();
        match known.find(|(method, path, _)| (*method, path.as_str()) == (asked.method, asked.path))
        {
            Some((_, _, Value::Number(status))) => {
                Said::refused(status.to_string().parse().unwrap(), "not now")
            }
            Some((_, _, body)) => Said {
                status: 200,
                body: body.clone(),
            },
            None => Said {
                status: 403,
                body: json!({ "errors": ["permission denied"] }),
            },
        }
    }

    async fn download(&self, asked: Asked<'_>) -> Result<Response, Said> {
        Err(self.ask(asked).await)
    }

    fn cookie_key(&self, salt: &[u8; 16]) -> Option<Zeroizing<[u8; 32]>> {
        let mut key = Zeroizing::new([7; 32]);
        key[..16].copy_from_slice(salt);
        Some(key)
    }

    fn now_ms(&self) -> u64 {
        1
    }
}

/// What a logged-in browser gets.
pub(crate) async fn visit(
    api: Canned,
    method: &str,
    uri: &str,
    form: &str,
) -> (Response, String, Arc<Canned>) {
    let session = Session::new("hvs.mine", Kind::Own, 1_000).unwrap();
    let cookie = session.cookie(&api, &HeaderMap::new()).unwrap();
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
