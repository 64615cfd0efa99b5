//! The container credentials endpoint of ECS and EKS Pod Identity, and EC2's instance metadata
//! (IMDSv2). Neither is called through a proxy.

use serde::Deserialize;
use strongroom_kit::{
    ZeroizingVec, external_json,
    remote::{OutboundRequest, OutboundResponse, Retry, ServerTrust, is_loopback},
    time,
};
use url::Url;
use zeroize::Zeroizing;

use super::{CredentialsWithExpiry, read_token};
use crate::source::{
    CredentialsError::{self, Misconfigured, Unavailable},
    Environment,
};

const ECS_HOST: &str = "169.254.170.2";
/// Besides loopback, the only hosts that are sent a container's authorization token without TLS.
const CONTAINER_HOSTS: [&str; 3] = [ECS_HOST, "169.254.170.23", "[fd00:ec2::23]"];
const IMDS_URL_V4: &str = "http://169.254.169.254";
const IMDS_URL_V6: &str = "http://[fd00:ec2::254]";
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// The URL of the container credentials endpoint, or `None` if the environment names none.
pub(super) fn container_url(environment: Environment<'_>) -> Result<Option<Url>, CredentialsError> {
    let relative = environment("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
        .map(|path| format!("http://{ECS_HOST}{path}"));
    let Some(url) = relative.or_else(|| environment("AWS_CONTAINER_CREDENTIALS_FULL_URI")) else {
        return Ok(None);
    };
    let is_safe = |url: &Url| {
        url.scheme() == "https"
            || is_loopback(url)
            || CONTAINER_HOSTS.contains(&url.host_str().unwrap_or_default())
    };
    let reason = "the container credentials URI must use HTTPS, a loopback address, or the address \
        of ECS or EKS";
    let url = Url::parse(&url).ok().filter(is_safe);
    url.map(Some)
        .ok_or_else(|| Misconfigured(reason.to_owned()))
}

pub(super) async fn container_credentials(
    environment: Environment<'_>,
    url: &Url,
) -> Result<CredentialsWithExpiry, CredentialsError> {
    const SOURCE: &str = "container credentials";
    let token = match environment("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(path) => Some(read_token(&path).await?),
        None => environment("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(Zeroizing::new),
    };
    let trust = ServerTrust::default();
    let mut request = OutboundRequest::get(url.as_str(), &trust);
    if let Some(token) = &token {
        request = request.header("authorization", token);
    }
    parse_credentials(SOURCE, &fetch(SOURCE, request).await?)
}

pub(super) async fn instance_credentials(
    environment: Environment<'_>,
) -> Result<CredentialsWithExpiry, CredentialsError> {
    const ROLES: &str = "iam/security-credentials/";
    let explain_no_credentials = |error| match error {
        Misconfigured(reason) => Misconfigured(format!(
            "no AWS credentials in the environment, a profile, a web identity or a container; \
             {reason}"
        )),
        Unavailable(_) => error,
    };
    let session = ImdsSession::start(environment)
        .await
        .map_err(explain_no_credentials)?;
    let roles = session.get(ROLES).await.map_err(explain_no_credentials)?;
    let role_path = [ROLES, roles.lines().next().unwrap_or_default()].concat();
    parse_credentials("instance metadata", &session.get(&role_path).await?)
}

/// The region of the EC2 instance that this process runs on.
///
/// # Errors
/// The instance metadata service is disabled, unreachable or failing.
pub async fn instance_region(environment: Environment<'_>) -> Result<String, CredentialsError> {
    let session = ImdsSession::start(environment).await?;
    Ok(session.get("placement/region").await?.to_string())
}

/// An IMDSv2 session with the instance metadata service.
struct ImdsSession {
    base_url: String,
    token: Zeroizing<String>,
}

impl ImdsSession {
    async fn start(environment: Environment<'_>) -> Result<Self, CredentialsError> {
        let variable_equals = |name, value: &str| {
            environment(name).is_some_and(|actual| actual.eq_ignore_ascii_case(value))
        };
        if variable_equals("AWS_EC2_METADATA_DISABLED", "true") {
            return Err(Misconfigured(
                "instance metadata is disabled by AWS_EC2_METADATA_DISABLED".to_owned(),
            ));
        }

        let default = if variable_equals("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", "IPv6") {
            IMDS_URL_V6
        } else {
            IMDS_URL_V4
        };
        let base = environment("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        let base = base.as_deref().unwrap_or(default).trim_end_matches('/');
        let url = format!("{base}/latest/api/token");
        let trust = ServerTrust::default();

        // Only one retry: outside EC2, every attempt waits for the connection timeout.
        let retry = Retry {
            max_retries: 1,
            ..Retry::DEFAULT
        };
        let request = OutboundRequest::put(&url, &trust, "text/plain", ZeroizingVec::default())
            .header("accept", "*/*")
            .header("content-length", "0")
            .header("x-aws-ec2-metadata-token-ttl-seconds", "60");
        let response = request
            .no_proxy()
            .max_response_bytes(MAX_RESPONSE_BYTES)
            .with_retry(retry)
            .send()
            .await;

        let unreachable =
            |error| Misconfigured(format!("instance metadata is unreachable: {error}"));
        Ok(Self {
            base_url: base.to_owned(),
            token: response_text("instance metadata token", &response.map_err(unreachable)?)?,
        })
    }

    async fn get(&self, path: &str) -> Result<Zeroizing<String>, CredentialsError> {
        let url = format!("{}/latest/meta-data/{path}", self.base_url);
        let trust = ServerTrust::default();
        let request = OutboundRequest::get(&url, &trust)
            .header("accept", "*/*")
            .header("x-aws-ec2-metadata-token", &self.token);
        fetch(&format!("instance metadata {path}"), request).await
    }
}

async fn fetch(
    source_name: &str,
    request: OutboundRequest<'_>,
) -> Result<Zeroizing<String>, CredentialsError> {
    let response = request
        .no_proxy()
        .max_response_bytes(MAX_RESPONSE_BYTES)
        .with_retry(Retry::DEFAULT)
        .send()
        .await;
    response_text(
        source_name,
        &response.map_err(|error| Unavailable(format!("{source_name}: {error}")))?,
    )
}

fn response_text(
    source_name: &str,
    response: &OutboundResponse,
) -> Result<Zeroizing<String>, CredentialsError> {
    if response.is_success() {
        return Ok(String::from_utf8_lossy(&response.body)
            .trim()
            .to_owned()
            .into());
    }
    let reason = format!("{source_name}: status {}", response.status);
    Err(if response.is_transient() {
        Unavailable(reason)
    } else {
        Misconfigured(reason)
    })
}

fn parse_credentials(
    source_name: &str,
    json: &str,
) -> Result<CredentialsWithExpiry, CredentialsError> {
    #[derive(Deserialize)]
    struct Expiry {
        #[serde(rename = "Expiration")]
        time: String,
    }
    let credentials = external_json::decode(json.as_bytes())
        .map_err(|_| Misconfigured(format!("{source_name}: the response has no access key")))?;
    let expiry = external_json::decode::<Expiry>(json.as_bytes()).ok();
    Ok(CredentialsWithExpiry {
        credentials,
        expires_at: expiry.and_then(|expiry| time::parse_secs(&expiry.time)),
    })
}
