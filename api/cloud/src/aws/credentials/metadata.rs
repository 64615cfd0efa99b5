//! The container credentials endpoint of ECS and EKS Pod Identity, and EC2's instance metadata (IMDSv2). Neither is called through a proxy.

use strongroom_kit::{
    Text,
    remote::{Call, Response, Retry, Trust, is_loopback},
};
use url::Url;
use zeroize::Zeroizing;

use super::{Credentials, read_token};
use crate::source::{
    CredentialsError::{self, Misconfigured, Unavailable},
    Environment,
};

const ECS: &str = "169.254.170.2";
/// Besides loopback, the only hosts that get a container's token without TLS.
const CONTAINER_HOSTS: [&str; 3] = [ECS, "169.254.170.23", "[fd00:ec2::23]"];
const INSTANCE_V4: &str = "http://169.254.169.254";
const INSTANCE_V6: &str = "http://[fd00:ec2::254]";
const MAX_RESPONSE: usize = 64 << 10;

/// `None`: this is not such a container.
pub(super) fn container_url(environment: Environment<'_>) -> Result<Option<Url>, CredentialsError> {
    let relative = environment("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
        .map(|path| format!("http://{ECS}{path}"));
    let Some(url) = relative.or_else(|| environment("AWS_CONTAINER_CREDENTIALS_FULL_URI")) else {
        return Ok(None);
    };
    let is_safe = |url: &Url| {
        url.scheme() == "https"
            || is_loopback(url)
            || CONTAINER_HOSTS.contains(&url.host_str().unwrap_or_default())
    };
    let why = "the container credentials URI must use HTTPS, a loopback address, or the address of ECS or EKS";
    let url = Url::parse(&url).ok().filter(is_safe);
    url.map(Some).ok_or_else(|| Misconfigured(why.to_owned()))
}

pub(super) async fn container_credentials(
    environment: Environment<'_>,
    url: &Url,
) -> Result<Credentials, CredentialsError> {
    const SOURCE: &str = "container credentials";
    let token = match environment("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(path) => Some(read_token(&path).await?),
        None => environment("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(Zeroizing::new),
    };
    let trust = Trust::default();
    let mut call = Call::get(url.as_str(), &trust);
    if let Some(token) = &token {
        call = call.with("authorization", token);
    }
    parse(SOURCE, &fetch(SOURCE, call).await?)
}

pub(super) async fn instance_credentials(
    environment: Environment<'_>,
) -> Result<Credentials, CredentialsError> {
    const ROLES: &str = "iam/security-credentials/";
    let none = |error| match error {
        Misconfigured(why) => Misconfigured(format!(
            "no AWS credentials in the environment, a profile, a web identity or a container; {why}"
        )),
        Unavailable(_) => error,
    };
    let session = Session::start(environment).await.map_err(none)?;
    let roles = session.get(ROLES).await.map_err(none)?;
    let item = [ROLES, roles.lines().next().unwrap_or_default()].concat();
    parse("instance metadata", &session.get(&item).await?)
}

/// The region of the EC2 instance that this process runs on.
///
/// # Errors
/// The instance metadata service is disabled, unreachable or failing.
pub async fn instance_region(environment: Environment<'_>) -> Result<String, CredentialsError> {
    let session = Session::start(environment).await?;
    Ok(session.get("placement/region").await?.to_string())
}

/// With the instance metadata service.
struct Session {
    base: String,
    token: Zeroizing<String>,
}

impl Session {
    async fn start(environment: Environment<'_>) -> Result<Self, CredentialsError> {
        let is = |name, value: &str| {
            environment(name).is_some_and(|set| set.eq_ignore_ascii_case(value))
        };
        if is("AWS_EC2_METADATA_DISABLED", "true") {
            return Err(Misconfigured(
                "instance metadata is disabled by AWS_EC2_METADATA_DISABLED".to_owned(),
            ));
        }
        let default = if is("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", "IPv6") {
            INSTANCE_V6
        } else {
            INSTANCE_V4
        };
        let base = environment("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        let base = base.as_deref().unwrap_or(default).trim_end_matches('/');
        let (url, trust) = (format!("{base}/latest/api/token"), Trust::default());
        // Outside EC2 every attempt waits for the connection timeout.
        let retry = Retry {
            max_retries: 1,
            ..Retry::DEFAULT
        };
        let call = Call::put(&url, &trust, "text/plain", Text::default())
            .with("accept", "*/*")
            .with("content-length", "0")
            .with("x-aws-ec2-metadata-token-ttl-seconds", "60");
        let response = call
            .direct()
            .at_most(MAX_RESPONSE)
            .retrying(retry)
            .send()
            .await;
        let unreachable =
            |error| Misconfigured(format!("instance metadata is unreachable: {error}"));
        Ok(Self {
            base: base.to_owned(),
            token: body("instance metadata token", &response.map_err(unreachable)?)?,
        })
    }

    async fn get(&self, item: &str) -> Result<Zeroizing<String>, CredentialsError> {
        let (url, trust) = (
            format!("{}/latest/meta-data/{item}", self.base),
            Trust::default(),
        );
        let call = Call::get(&url, &trust)
            .with("accept", "*/*")
            .with("x-aws-ec2-metadata-token", &self.token);
        fetch(&format!("instance metadata {item}"), call).await
    }
}

async fn fetch(source: &str, call: Call<'_>) -> Result<Zeroizing<String>, CredentialsError> {
    let response = call
        .direct()
        .at_most(MAX_RESPONSE)
        .retrying(Retry::DEFAULT)
        .send()
        .await;
    body(
        source,
        &response.map_err(|error| Unavailable(format!("{source}: {error}")))?,
    )
}

fn body(source: &str, response: &Response) -> Result<Zeroizing<String>, CredentialsError> {
    if response.is_success() {
        return Ok(String::from_utf8_lossy(&response.body)
            .trim()
            .to_owned()
            .into());
    }
    let why = format!("{source}: status {}", response.status);
    Err(if response.is_transient() {
        Unavailable(why)
    } else {
        Misconfigured(why)
    })
}

fn parse(source: &str, json: &str) -> Result<Credentials, CredentialsError> {
    serde_json::from_str(json)
        .map_err(|_| Misconfigured(format!("{source}: the response has no access key")))
}
