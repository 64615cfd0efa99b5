//! Cross-origin requests (CORS): `sys/config/cors` lists the allowed origins.
//!
//! Source: WHATWG Fetch, §3.2 (CORS protocol); responses as recorded from Vault.

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};

use super::{ApiConnection, HttpResponseBody, Service};
use crate::{
    message::{
        error::{ApiError, HttpErrorMapping as _, Recipient},
        response::HttpResponse,
    },
    ports::BodyStream,
    state::web::CorsConfig,
};

const ALLOWED_METHODS: &str = "DELETE,GET,OPTIONS,PATCH,POST,PUT,LIST";
/// How long a browser may cache a preflight response.
const PREFLIGHT_MAX_AGE_SECS: HeaderValue = HeaderValue::from_static("300");

/// Handles a request that has an `Origin` header.
pub(super) async fn handle_cors_request(
    service: &Service,
    request: Request<BodyStream>,
    connection: &ApiConnection,
) -> Response<HttpResponseBody> {
    let web = match service.0.node.core() {
        // If the current mount table cannot be read, the cached settings apply.
        Some(core) => match core.mount_table().await {
            Ok(table) => table.web_settings().clone(),
            Err(_) => core.mounts().cached().web_settings().clone(),
        },
        None => return service.handle_without_cors(request, connection).await,
    };

    let origin = match request.headers().get(header::ORIGIN) {
        Some(origin) if web.cors.enabled => origin.clone(),
        Some(_) | None => return service.handle_without_cors(request, connection).await,
    };
    if !web.cors.allows(&origin) {
        let refusal = ApiError::DeniedBecause("origin not allowed".to_owned());
        return refusal.into_response(Recipient::Client).into_http();
    }

    let mut response = if request.method() == Method::OPTIONS {
        web.cors.preflight(request.headers()).into_http()
    } else {
        service.handle_without_cors(request, connection).await
    };
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::VARY, HeaderValue::from_static("Origin"));
    if web.cors.allow_credentials == Some(true) {
        let enabled = HeaderValue::from_static("true");
        headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, enabled);
    }
    response
}

impl CorsConfig {
    fn allows(&self, origin: &HeaderValue) -> bool {
        let mut allowed = self.allowed_origins.iter();
        allowed.any(|allowed| allowed == "*" || allowed.as_bytes() == origin.as_bytes())
    }

    /// Responds to the preflight request that a browser sends before the request itself.
    fn preflight(&self, request_headers: &HeaderMap) -> HttpResponse {
        let method = request_headers.get(header::ACCESS_CONTROL_REQUEST_METHOD);
        let method = method.and_then(|method| method.to_str().ok());
        if !method.is_some_and(|method| ALLOWED_METHODS.split(',').any(|allowed| allowed == method))
        {
            return HttpResponse::empty(StatusCode::METHOD_NOT_ALLOWED);
        }
        let mut response = HttpResponse::empty(StatusCode::OK);
        let methods = HeaderValue::from_static(ALLOWED_METHODS);
        response.set_header(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        response.set_header(header::ACCESS_CONTROL_MAX_AGE, PREFLIGHT_MAX_AGE_SECS);
        // The names were validated when they were stored.
        if let Ok(headers) = HeaderValue::from_str(&self.allowed_headers.join(",")) {
            response.set_header(header::ACCESS_CONTROL_ALLOW_HEADERS, headers);
        }
        response
    }
}
