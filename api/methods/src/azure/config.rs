//! Settings of the mount: whose tokens are accepted.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_kit::{
    Answer, Change, Cx, Failure, Kept, Seconds, Unsupported, remote::Retry, table::is_name,
};

use crate::{cloud, require};

const NO_CREDENTIALS: &str =
    "only public keys are fetched from Azure, which requires no credentials";
pub(super) const UNSUPPORTED: &[Unsupported] = &[
    Unsupported::ignored("client_secret", NO_CREDENTIALS),
    Unsupported::ignored("root_password_ttl", NO_CREDENTIALS).default_is("4380h"),
];
/// Vault's defaults.
const MAX_RETRIES: i64 = 3;
const RETRY_DELAY: Seconds = Seconds(4);
const MAX_RETRY_DELAY: Seconds = Seconds(60);
const ROOT_PASSWORD_TTL: u64 = 4380 * 3600;
/// Vault takes the delays in seconds and returns them in nanoseconds.
const NANOSECONDS: u64 = 1_000_000_000;

/// Configuration of the Azure auth method.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Settings {
    /// Azure client ID. Stored for compatibility and has no effect: only public keys are fetched from Azure, and `client_secret` is not
    /// stored.
    client_id: String,
    /// Azure cloud: `AzurePublicCloud`, `AzureUSGovernmentCloud` or `AzureChinaCloud`. For another cloud, set `oidc_discovery_url`.
    #[schemars(extend("default" = "AzurePublicCloud"))]
    environment: String,
    /// Maximum number of retries of the tenant's discovery request after an outage.
    #[schemars(extend("default" = MAX_RETRIES))]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_retries: Option<i64>,
    /// Maximum delay between retries of Azure Resource Manager calls. Stored for compatibility and has no effect. Returned in nanoseconds.
    #[schemars(extend("default" = MAX_RETRY_DELAY.0))]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_retry_delay: Option<Seconds>,
    /// Issuer URL of the tenant, which overrides `environment`. For version 2 tokens, use `https://login.microsoftonline.com/TENANT/v2.0`.
    pub(super) oidc_discovery_url: String,
    /// Audience (`aud`) that access tokens must have. Required.
    pub(super) resource: String,
    /// Initial delay between retries of Azure Resource Manager calls. Stored for compatibility and has no effect. Returned in nanoseconds.
    #[schemars(extend("default" = RETRY_DELAY.0))]
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_delay: Option<Seconds>,
    /// ID or domain name of the Entra ID tenant. Required.
    pub(super) tenant_id: String,
}

impl Kept for Settings {
    const FOLDER: &str = "config";
}

impl Settings {
    /// Where the tenant's discovery document is: at the cloud's login host, and at the issuer's, which may be all that a firewall allows.
    pub(super) fn discovery_urls(&self) -> Result<[String; 2], Failure> {
        let hosts = match self.environment.to_lowercase().as_str() {
            "" | "azurepubliccloud" => ["login.microsoftonline.com", "sts.windows.net"],
            "azureusgovernmentcloud" => ["login.microsoftonline.us", "sts.windows.net"],
            "azurechinacloud" => ["login.chinacloudapi.cn", "sts.chinacloudapi.cn"],
            _ => return Err(Failure::bad("unknown environment; set oidc_discovery_url")),
        };
        Ok(hosts.map(|host| format!("https://{host}/{}", self.tenant_id.to_lowercase())))
    }

    pub(super) fn retry(&self) -> Retry {
        Retry {
            max_retries: u32::try_from(self.max_retries.unwrap_or(MAX_RETRIES)).unwrap_or_default(),
            ..Retry::DEFAULT
        }
    }
}

pub(super) async fn read(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let settings: Settings = cx.store.need("").await?;
    let defaults = json!({"max_retries": MAX_RETRIES, "root_password_ttl": ROOT_PASSWORD_TTL});
    let mut data = cloud::with_defaults(&settings, &defaults)?;
    for (name, delay) in [
        (
            "max_retry_delay",
            settings.max_retry_delay.unwrap_or(MAX_RETRY_DELAY),
        ),
        ("retry_delay", settings.retry_delay.unwrap_or(RETRY_DELAY)),
    ] {
        data.insert(name.to_owned(), delay.0.saturating_mul(NANOSECONDS).into());
    }
    cloud::settings_response(&data)
}

pub(super) async fn change(cx: Cx<'_>, change: Change<Settings>) -> Result<Answer, Failure> {
    let mut settings = change.onto(cx.store.get("").await?)?;
    require(is_name(&settings.tenant_id), "tenant_id is required")?;
    require(!settings.resource.is_empty(), "resource is required")?;
    if settings.oidc_discovery_url.is_empty() {
        settings.discovery_urls()?;
    }
    let mut response = Answer::default();
    settings
        .max_retries
        .take_if(|retries| *retries == MAX_RETRIES);
    cloud::from_level_2(cx, "max_retries", &mut settings.max_retries, &mut response);
    for (name, delay, default) in [
        (
            "max_retry_delay",
            &mut settings.max_retry_delay,
            MAX_RETRY_DELAY,
        ),
        ("retry_delay", &mut settings.retry_delay, RETRY_DELAY),
    ] {
        // Decades are nanoseconds: what was read is written back, as in a migration.
        let in_seconds = |delay: Seconds| Seconds(Seconds(delay.0 / NANOSECONDS).or(delay.0));
        *delay = delay.map(in_seconds).filter(|delay| *delay != default);
        cloud::from_level_2(cx, name, delay, &mut response);
    }
    cx.store.put("", &settings)?;
    Ok(response)
}
