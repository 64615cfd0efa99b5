//! Parses browser requests, and calls the API on behalf of pages.

use axum::{
    body::Bytes,
    extract::{FromRequest, FromRequestParts, Request},
    response::{IntoResponse, Redirect, Response},
};
use http::{StatusCode, Uri, request::Parts};
use serde_json::Value;

use crate::{
    api::{Api, Asked, Method, Said, SharedApi},
    namespace, page,
    text::with_query,
};

/// What a page ends with.
pub(crate) type Outcome = Result<Response, Stop>;

/// Why a request does not end as its page had in mind.
#[derive(Debug)]
pub(crate) enum Stop {
    /// Log in first, then come back to this address.
    LogIn(String),
    /// Something else is shown.
    Shown(Box<Response>),
}

impl Stop {
    /// Shows `response` instead.
    pub(crate) fn with(response: impl IntoResponse) -> Self {
        Self::Shown(Box::new(response.into_response()))
    }
}

impl IntoResponse for Stop {
    fn into_response(self) -> Response {
        match self {
            Self::LogIn(back) => {
                Redirect::to(&with_query("/ui/login", &[("to", &back)])).into_response()
            }
            Self::Shown(response) => *response,
        }
    }
}

/// Names and values, as a form or an address has them; a name may come more than once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pairs(Vec<(String, String)>);

impl Pairs {
    /// What stands behind an address's `?`.
    pub(crate) fn of_query(uri: &Uri) -> Self {
        Self::parse(uri.query().unwrap_or_default().as_bytes())
    }

    /// These.
    pub(crate) fn of(pairs: &[(&str, &str)]) -> Self {
        let pairs = pairs.iter();
        let pairs = pairs.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Self(pairs.collect())
    }

    pub(crate) fn parse(text: &[u8]) -> Self {
        let pairs = form_urlencoded::parse(text);
        // Browsers send the line breaks of a text as CR LF, however they were typed.
        let plain = |text: &str| text.replace("\r\n", "\n");
        Self(
            pairs
                .map(|(name, value)| (name.into_owned(), plain(&value)))
                .collect(),
        )
    }

    /// The first value of this name; empty if there is none.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.all(name).next().unwrap_or_default()
    }

    /// The first value of this name, if it says anything.
    pub(crate) fn given(&self, name: &str) -> Option<&str> {
        Some(self.get(name).trim()).filter(|value| !value.is_empty())
    }

    /// All values of this name, in order.
    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        let pairs = self.0.iter().filter(move |(known, _)| known == name);
        pairs.map(|(_, value)| value.as_str())
    }

    /// All names and values, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let pairs = self.0.iter();
        pairs.map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Whether there is a value of this name.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| known == name)
    }
}

/// What stands behind the `?`.
pub(crate) struct Query(pub(crate) Pairs);

impl<S: Sync> FromRequestParts<S> for Query {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        Ok(Self(Pairs::of_query(&parts.uri)))
    }
}

/// What a form sends.
pub(crate) struct Form(pub(crate) Pairs);

impl<S: Send + Sync> FromRequest<S> for Form {
    type Rejection = Stop;

    async fn from_request(request: Request, state: &S) -> Result<Self, Stop> {
        let chosen = namespace::chosen(request.headers()).to_owned();
        let is_users = !matches!(
            request.uri().path(),
            "/ui/namespace" | "/ui/once" | "/ui/setup" | "/ui/unseal"
        );
        let body = Bytes::from_request(request, state).await;
        let body = body.map_err(|refused| {
            let text = page::plain("This was too much", "The form could not be read.");
            Stop::with((refused.into_response().status(), text))
        })?;
        let mut pairs = Pairs::parse(&body);
        if is_users && pairs.get(namespace::FIELD) != chosen {
            return Err(namespace::changed());
        }
        pairs.0.retain(|(name, _)| name != namespace::FIELD);
        Ok(Self(pairs))
    }
}

/// The API that came with the request, in the namespace that it is for.
pub(crate) fn api_of(parts: &Parts) -> Result<SharedApi, Stop> {
    Ok(namespace::within(root_api_of(parts)?, parts))
}

/// The same in the root namespace, from where any token finds its own.
pub(crate) fn root_api_of(parts: &Parts) -> Result<SharedApi, Stop> {
    parts.extensions.get::<SharedApi>().cloned().ok_or_else(|| {
        let text = page::plain("This page cannot be shown", "The server has no API here.");
        Stop::with((StatusCode::INTERNAL_SERVER_ERROR, text))
    })
}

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

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::{Arc, Mutex};

    use async_trait::async_trait;
    use axum::{body::Body, response::Response};
    use http::{HeaderMap, header};
    use http_body_util::BodyExt as _;
    use serde_json::json;
    use tower_service::Service as _;
    use zeroize::Zeroizing;

    use super::*;
    use crate::session::{Kind, Session};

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
            match known
                .find(|(method, path, _)| (*method, path.as_str()) == (asked.method, asked.path))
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

    #[test]
    fn forms_keep_their_order_and_line_breaks() {
        let pairs = Pairs::parse(b"name=a&value=x%0D%0Ay&name=b&value=&other=+");
        assert_eq!(pairs.all("name").collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(pairs.all("value").collect::<Vec<_>>(), ["x\ny", ""]);
        assert_eq!((pairs.get("none"), pairs.given("other")), ("", None));
        assert!(pairs.has("other") && !pairs.has("none"));
    }
}
