//! Routes outside `/v1`: the console, which calls the API in this process with the user's token.
//!
//! Invariants
//! - [`ConsoleApiClient::send`] uses the same pipeline as a client's request, with the user's
//!   token, address and connection.
//! - A form's body has the limits of an unauthenticated request, because the session is not checked
//!   before it is read.

use std::sync::OnceLock;

use axum::{Router, body::Body};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Extensions, HeaderMap, HeaderName, Method, Request, Response, header};
use http_body_util::Full;
use strongroom_kit::Feature;
use tower_service::Service as _;
use zeroize::Zeroizing;

pub use super::request::NAMESPACE;
use super::{
    ApiConnection, HttpResponseBody, Service, admit::AdmissionPermit, client, limits::SlotLifetime,
    request::REQUEST_ID,
};
pub use crate::message::headers::{CONSISTENCY, CONTROL_GROUP};
use crate::{
    message::{error::ApiError, response::HttpResponse},
    ports::BodyStream,
};

/// The headers of the browser's request that its API requests get too. They describe the user to
/// audit devices and to rules on client addresses, and carry the request ID, by which a form that a
/// load balancer sends twice is applied once. That ID is bound to path and body, so a page's
/// requests can share it.
const PASSTHROUGH_HEADERS: [HeaderName; 3] = [
    HeaderName::from_static(REQUEST_ID),
    HeaderName::from_static("x-forwarded-for"),
    header::USER_AGENT,
];

/// The console, which `strongroom-api` registers with `inventory::submit!`.
pub struct ConsoleHooks {
    /// The console's routes.
    pub router: fn() -> Router,
    /// The routes of a node without `ui = true`.
    pub disabled_router: fn() -> Router,
    /// Makes the API available to the handler of a request.
    pub attach: fn(ConsoleApiClient, &mut Extensions),
}

inventory::collect!(ConsoleHooks);

fn console() -> Option<&'static ConsoleHooks> {
    inventory::iter::<ConsoleHooks>().next()
}

/// The router for everything outside the API.
pub(super) fn router(is_enabled: bool) -> Router {
    static ENABLED: OnceLock<Router> = OnceLock::new();
    match console() {
        Some(console) if is_enabled => ENABLED.get_or_init(console.router).clone(),
        Some(console) => (console.disabled_router)(),
        None => Router::new(),
    }
}

/// Whether `path` belongs to the console.
pub(super) fn is_console_path(path: &str) -> bool {
    path == "/" || path == "/ui" || path.starts_with("/ui/")
}

/// Serves a console page, with the headers configured in `sys/config/ui/headers`.
pub(super) async fn serve_page(
    service: &Service,
    request: Request<BodyStream>,
    connection: &ApiConnection,
) -> Result<HttpResponse, ApiError> {
    let server = &*service.0;
    let (mut head, mut body) = request.into_parts();
    let body = if head.method == Method::POST {
        let forwarded_for = &server.settings.forwarded_for;
        let mut headers = head.headers.clone();
        let client = client::client_address(connection, forwarded_for, &mut headers)?;
        let slot = server
            .settings
            .limits
            .acquire_unauthenticated(client.ip(), SlotLifetime::UntilDone)?;
        AdmissionPermit::Unauthenticated(slot)
            .read_body(server, &mut body, None)
            .await?
    } else {
        Bytes::new()
    };

    if let Some(console) = console() {
        let api_client = ConsoleApiClient::new(service, connection, &head.headers);
        (console.attach)(api_client, &mut head.extensions);
    }
    let request = Request::from_parts(head, Body::from(body));
    let response = match server.console_router.clone().call(request).await {
        Ok(response) => response,
        Err(never) => match never {},
    };

    // The page's headers replace the defaults, and those in `sys/config/ui/headers` replace the
    // page's.
    let (head, body) = response.into_parts();
    let mut page = HttpResponse::empty(head.status);
    page.headers.remove(header::CONTENT_TYPE);
    for name in head.headers.keys() {
        page.headers.remove(name);
    }
    page.headers.extend(head.headers);
    let mounts = server.node.core().map(|core| core.mounts().cached());
    for (name, values) in mounts
        .iter()
        .flat_map(|table| &table.web_settings().headers)
    {
        // The names were validated when they were stored.
        let Ok(name) = HeaderName::from_bytes(name.as_bytes()) else {
            continue;
        };
        page.headers.remove(&name);
        for value in values.iter().filter_map(|value| value.parse().ok()) {
            page.headers.append(&name, value);
        }
    }
    page.stream = Some(BodyStream::new(body));
    Ok(page)
}

/// An in-process API client that acts for the user of one browser.
pub struct ConsoleApiClient {
    service: Service,
    connection: ApiConnection,
    passthrough_headers: HeaderMap,
}

impl ConsoleApiClient {
    fn new(service: &Service, connection: &ApiConnection, headers: &HeaderMap) -> Self {
        let mut passthrough_headers = HeaderMap::new();
        let certificate_header = &service.0.settings.forwarded_for.client_cert_header;
        for name in PASSTHROUGH_HEADERS.iter().chain(certificate_header) {
            for value in headers.get_all(name) {
                passthrough_headers.append(name, value.clone());
            }
        }
        Self {
            service: service.clone(),
            connection: connection.clone(),
            passthrough_headers,
        }
    }

    /// Executes `request` as the user.
    pub async fn send(&self, mut request: Request<Full<Bytes>>) -> Response<Body> {
        request
            .headers_mut()
            .extend(self.passthrough_headers.clone());
        let response = self.send_boxed(request.map(BodyStream::new)).await;
        response.map(Body::new)
    }

    /// Boxed for the same reason as [`Service::handle_boxed`].
    #[inline(never)]
    fn send_boxed(
        &self,
        request: Request<BodyStream>,
    ) -> BoxFuture<'_, Response<HttpResponseBody>> {
        Box::pin(self.service.handle_without_cors(request, &self.connection))
    }

    /// The key that encrypts the console's cookies and form state. Every node of the cluster
    /// derives the same one from `salt`; `None` while this node is sealed.
    #[must_use]
    pub fn cookie_key(&self, salt: &[u8; 16]) -> Option<Zeroizing<[u8; 32]>> {
        let core = self.service.0.node.core()?;
        Some(Zeroizing::new(
            core.storage().barrier().hmac("console cookie", salt),
        ))
    }

    /// Whether the listener has `chroot_namespace`.
    #[must_use]
    pub fn is_confined(&self) -> bool {
        self.service.0.listener_options.chroot_namespace.is_some()
    }

    /// Milliseconds since the Unix epoch.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.service.0.node.now_ms()
    }

    /// Whether the cluster's feature level includes `feature`; false while this node is sealed.
    #[must_use]
    pub fn is_active(&self, feature: Feature) -> bool {
        let core = self.service.0.node.core();
        core.is_some_and(|core| core.storage().feature_level() >= feature.level())
    }
}
