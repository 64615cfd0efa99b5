//! The HTTP client of `object_store`: our TLS provider, the system's roots, timeouts and bounded
//! bodies.

use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
        HttpResponseBody, HttpService,
    },
};
use strongroom_kit::http_client::{self, EnvironmentProxies};

use super::listing::ListingApi;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Until the response starts, and between two pieces of it.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// For any response but an object's content.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_RESPONSE: usize = 16 << 20;

#[derive(Clone, Debug)]
pub(super) struct Transport(reqwest::Client);

impl Transport {
    /// Blocks, to read the root certificates.
    pub(super) fn new() -> reqwest::Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let tls = rustls::ClientConfig::builder()
            .with_root_certificates(roots)
            .with_no_client_auth();
        http_client::builder(tls, EnvironmentProxies::Use)
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(READ_TIMEOUT)
            .build()
            .map(Self)
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let is_download =
            head.method == http::Method::GET && head.uri.query().is_none_or(str::is_empty);
        let listing = head.uri.query().and_then(ListingApi::of_query);
        let body = body.collect().await?.to_bytes();
        let mut request = self
            .0
            .request(head.method, head.uri.to_string())
            .headers(head.headers)
            .body(body);
        if !is_download {
            request = request.timeout(RESPONSE_TIMEOUT);
        }
        let response: http::Response<reqwest::Body> = request.send().await.map_err(failed)?.into();
        let (head, body) = response.into_parts();
        if is_download && head.status.is_success() {
            return Ok(HttpResponse::from_parts(
                head,
                HttpResponseBody::new(body.map_err(failed)),
            ));
        }
        let body = match Limited::new(body, MAX_RESPONSE).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) => return Err(HttpError::new_boxed(HttpErrorKind::Interrupted, error)),
        };
        let body = if head.status.is_success() {
            if let Some(api) = listing {
                let checked = api.check(&body);
                checked.map_err(|error| HttpError::new(HttpErrorKind::Decode, error))?;
            }
            HttpResponseBody::from(body)
        } else {
            HttpResponseBody::from(error_code(&body))
        };
        Ok(HttpResponse::from_parts(head, body))
    }
}

/// All that is kept of an error response: the rest can repeat the request's credentials.
fn error_code(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let code = text.split_once("<Code>").map_or("", |(_, rest)| rest);
    code.chars()
        .take_while(char::is_ascii_alphanumeric)
        .take(64)
        .collect()
}

fn failed(error: reqwest::Error) -> HttpError {
    let kind = if error.is_connect() {
        HttpErrorKind::Connect
    } else if error.is_timeout() {
        HttpErrorKind::Timeout
    } else {
        HttpErrorKind::Interrupted
    };
    HttpError::new_boxed(
        kind,
        strongroom_base::errors::format_chain(&error.without_url()).into(),
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_code_of_an_error_is_kept() {
        let body = b"<Error><Code>InvalidToken</Code><Token-0>hidden</Token-0></Error>";
        assert_eq!(super::error_code(body), "InvalidToken");
        assert_eq!(super::error_code(b"hidden"), "");
    }
}
