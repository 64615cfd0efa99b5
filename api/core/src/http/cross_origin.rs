//! Cross-origin requests (CORS): `sys/config/cors` lists the allowed origins.
//!
//! Source: WHATWG Fetch, §3.2 (CORS protocol); answers as recorded from the real server.

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};

use super::{Connection, Payload, RequestBody, Service};
use crate::{
    message::{
        error::{ApiError, OverHttp as _},
        response::Answer,
    },
    state::web::Cors,
};

const METHODS: &str = "DELETE,GET,OPTIONS,PATCH,POST,PUT,LIST";
/// For so many seconds a browser need not ask again.
const MAX_AGE: HeaderValue = HeaderValue::from_static("300");

/// Answers a request that says which page it comes from.
pub(super) async fn answer<B: RequestBody>(
    service: &Service,
    request: Request<B>,
    connection: &Connection,
) -> Response<Payload> {
    let web = match service.0.node.core() {
        // An unauthenticated request; where it cannot be answered, it is as before.
        Some(core) => match core.mounts().current(core.storage()).await {
            Ok(table) => table.web.1.clone(),
            Err(_) => core.mounts().known().web.1.clone(),
        },
        None => return service.answer_any(request, connection).await,
    };
    let origin = request.headers().get(header::ORIGIN).cloned();
    let Some(origin) = origin.filter(|_| web.cors.enabled) else {
        return service.answer_any(request, connection).await;
    };
    if !web.cors.allows(&origin) {
        let refused = ApiError::DeniedBecause("origin not allowed".to_owned());
        return refused.into_answer(false).into_http();
    }
    let mut answer = if request.method() == Method::OPTIONS {
        web.cors.preflight(request.headers()).into_http()
    } else {
        service.answer_any(request, connection).await
    };
    let headers = answer.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::VARY, HeaderValue::from_static("Origin"));
    if web.cors.allow_credentials == Some(true) {
        let yes = HeaderValue::from_static("true");
        headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, yes);
    }
    answer
}

impl Cors {
    fn allows(&self, origin: &HeaderValue) -> bool {
        let mut allowed = self.allowed_origins.iter();
        allowed.any(|allowed| allowed == "*" || allowed.as_bytes() == origin.as_bytes())
    }

    /// What a browser asks before it sends the request itself.
    fn preflight(&self, asked: &HeaderMap) -> Answer {
        let method = asked.get(header::ACCESS_CONTROL_REQUEST_METHOD);
        let method = method.and_then(|method| method.to_str().ok());
        if !method.is_some_and(|method| METHODS.split(',').any(|known| known == method)) {
            return Answer::empty(StatusCode::METHOD_NOT_ALLOWED);
        }
        let mut answer = Answer::empty(StatusCode::OK);
        let methods = HeaderValue::from_static(METHODS);
        answer.header(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        answer.header(header::ACCESS_CONTROL_MAX_AGE, MAX_AGE);
        // They were names of headers when they were written.
        if let Ok(headers) = HeaderValue::from_str(&self.allowed_headers.join(",")) {
            answer.header(header::ACCESS_CONTROL_ALLOW_HEADERS, headers);
        }
        answer
    }
}
