//! Calls the API of Consul or Kubernetes.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use serde_json::Value;
use strongroom_client::{HttpClient, HttpClientError, HttpClientSettings, UNIX_SOCKET_URL};
use strongroom_config::{SecretFileError, ServiceRegistration};
use zeroize::Zeroizing;

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub(super) enum RegistryError {
    #[error(transparent)]
    TokenFile(#[from] SecretFileError),
    #[error("the token contains invalid characters")]
    InvalidToken(#[from] header::InvalidHeaderValue),
    #[error(transparent)]
    Connection(#[from] HttpClientError),
    #[error("{path} returned {status}")]
    Refused { path: String, status: StatusCode },
    #[error("the response is invalid")]
    Response(#[from] serde_json::Error),
    #[error("another cluster has a healthy instance of the service: {0}")]
    OtherCluster(String),
    #[error("the service's instances are not listed; the token needs read access to all nodes")]
    InstancesHidden,
    #[error("another healthy server is registered as {0}; each node needs its own api_addr")]
    IdInUse(String),
}

pub(super) struct RegistryClient<'a> {
    config: &'a ServiceRegistration,
    base_url: &'a str,
    http: HttpClient,
}

impl<'a> RegistryClient<'a> {
    pub(super) fn new(config: &'a ServiceRegistration) -> Self {
        let mut http = HttpClient::new(HttpClientSettings {
            tls: config.tls.clone(),
            timeout: TIMEOUT,
            max_retries: 0,
        });
        http.disable_redirects();
        let mut base_url = config.address.as_str();
        if let Some(path) = base_url.strip_prefix("unix://") {
            http.set_socket(path.into());
            base_url = UNIX_SOCKET_URL;
        }
        Self {
            config,
            base_url,
            http,
        }
    }

    pub(super) async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Bytes, RegistryError> {
        let media_type = HeaderValue::from_static(match method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        });
        let mut headers = HeaderMap::from_iter([(header::CONTENT_TYPE, media_type)]);
        if let Some(token) = &self.config.token {
            let value = Zeroizing::new(["Bearer ", &token.read()?].concat());
            headers.insert(header::AUTHORIZATION, value.parse()?);
        }

        let url = format!("{}/{path}", self.base_url);
        let body = body.map_or_else(Bytes::new, |body| body.to_string().into());
        let response = Box::pin(self.http.send(&method, &url, &headers, &body)).await;
        // A new client reads the certificate files again, which may have been renewed.
        let response = response.inspect_err(|_| *self = Self::new(self.config))?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        Err(RegistryError::Refused {
            path: path.to_owned(),
            status: response.status(),
        })
    }
}
