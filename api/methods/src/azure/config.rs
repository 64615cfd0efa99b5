//! The mount's configuration: which tenant's tokens are accepted, and how Azure is called.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_cloud::azure::AzureCloud;
use strongroom_kit::{
    Cx, Failure, Feature, PartialUpdate, Response, Seconds, Secret, StoredRecord,
    remote::{Retry, is_loopback},
    table::is_generic_name,
};
use url::Url;

use super::secret::AzureClientSecret;
use crate::{check::require, cloud};

/// Vault's defaults.
const DEFAULT_MAX_RETRIES: i64 = 3;
const DEFAULT_RETRY_DELAY: Seconds = Seconds(4);
const DEFAULT_MAX_RETRY_DELAY: Seconds = Seconds(60);
const DEFAULT_ROOT_PASSWORD_TTL: Seconds = Seconds(4380 * 3600);
/// Vault takes the delays in seconds and returns them in nanoseconds.
const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Configuration of the Azure auth method.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct AzureConfig {
    /// URL of Entra ID for `client_secret`, which overrides `environment`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) authority_url: String,
    /// Client ID of the application that `client_secret` belongs to, or of the server's
    /// user-assigned managed identity.
    pub(super) client_id: String,
    /// Client secret with which Azure Resource Manager is called to verify the constraints of
    /// roles. Never returned. Empty removes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_secret: Option<Secret>,
    /// Azure cloud: `AzurePublicCloud`, `AzureUSGovernmentCloud` or `AzureChinaCloud`. For another
    /// cloud, set `oidc_discovery_url`.
    #[schemars(extend("default" = "AzurePublicCloud"))]
    pub(super) environment: String,
    /// URL of Microsoft Graph for `rotate-root`, which overrides `environment`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) graph_url: String,
    /// Maximum number of retries of a discovery, Resource Manager or Microsoft Graph request after
    /// an outage.
    #[schemars(extend("default" = DEFAULT_MAX_RETRIES))]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_retries: Option<i64>,
    /// Maximum delay between retries of Azure Resource Manager calls. Stored for compatibility and
    /// has no effect. Returned in nanoseconds.
    #[schemars(extend("default" = DEFAULT_MAX_RETRY_DELAY.0))]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_retry_delay: Option<Seconds>,
    /// Issuer URL of the tenant, which overrides `environment`. For version 2 tokens, use
    /// `https://login.microsoftonline.com/TENANT/v2.0`.
    pub(super) oidc_discovery_url: String,
    /// Audience (`aud`) that access tokens must have. Required.
    pub(super) resource: String,
    /// URL of Azure Resource Manager, which overrides `environment`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) resource_manager_url: String,
    /// Initial delay between retries of Azure Resource Manager calls. Stored for compatibility and
    /// has no effect. Returned in nanoseconds.
    #[schemars(extend("default" = DEFAULT_RETRY_DELAY.0))]
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_delay: Option<Seconds>,
    /// Lifetime of a client secret that `rotate-root` generates. 0 uses the default.
    #[schemars(extend("default" = DEFAULT_ROOT_PASSWORD_TTL.0))]
    #[serde(skip_serializing_if = "Option::is_none")]
    root_password_ttl: Option<Seconds>,
    /// ID or domain name of the Entra ID tenant. Required.
    pub(super) tenant_id: String,
    /// Without `client_secret`, calls Azure Resource Manager with the server's own identity, such
    /// as its managed identity. In the root namespace only.
    #[serde(skip_serializing_if = "cloud::is_default")]
    pub(super) use_server_credentials: bool,
}

impl StoredRecord for AzureConfig {
    const FOLDER: &str = "config";
}

impl AzureConfig {
    /// The base URLs of the tenant's discovery document: at the cloud's login host, and at the
    /// issuer's host, which may be the only one that a firewall allows.
    pub(super) fn discovery_urls(&self) -> Result<[String; 2], Failure> {
        let cloud = AzureCloud::from_name(&self.environment);
        let cloud = cloud
            .ok_or_else(|| Failure::bad_request("unknown environment; set oidc_discovery_url"))?;
        let issuer = if cloud == AzureCloud::CHINA {
            "https://sts.chinacloudapi.cn"
        } else {
            "https://sts.windows.net"
        };
        Ok([cloud.authority, issuer]
            .map(|url| format!("{url}/{}", self.tenant_id.to_ascii_lowercase())))
    }

    pub(super) fn root_password_ttl(&self) -> Seconds {
        self.root_password_ttl.unwrap_or(DEFAULT_ROOT_PASSWORD_TTL)
    }

    /// The endpoint overrides with their field names. These URLs receive the mount's secret or
    /// tokens.
    fn custom_urls(&self) -> [(&'static str, &str); 3] {
        [
            ("authority_url", &self.authority_url),
            ("graph_url", &self.graph_url),
            ("resource_manager_url", &self.resource_manager_url),
        ]
    }

    /// Checks that the mount may use the server's own credentials. The mount's administrator must
    /// not be able to obtain the server's secrets or tokens.
    pub(super) fn check_may_use_server_credentials(&self, cx: Cx<'_>) -> Result<(), Failure> {
        require(
            cx.request.mounts.may_use_host(),
            "use_server_credentials is allowed only in the root namespace",
        )?;
        for (name, url) in self.custom_urls() {
            require(
                url.is_empty() || Url::parse(url).is_ok_and(|url| is_loopback(&url)),
                &format!("with use_server_credentials, {name} must be empty or a loopback address"),
            )?;
        }
        Ok(())
    }

    pub(super) fn retry_policy(&self) -> Retry {
        Retry {
            max_retries: u32::try_from(self.max_retries.unwrap_or(DEFAULT_MAX_RETRIES))
                .unwrap_or_default(),
            ..Retry::DEFAULT
        }
    }
}

pub(super) async fn read_config(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let config: AzureConfig = cx.store.get_or_not_found("").await?;
    let defaults = json!({
        "max_retries": DEFAULT_MAX_RETRIES,
        "root_password_ttl": DEFAULT_ROOT_PASSWORD_TTL.0,
    });
    let mut data = cloud::merge_defaults(&config, &defaults)?;
    for (name, delay) in [
        (
            "max_retry_delay",
            config.max_retry_delay.unwrap_or(DEFAULT_MAX_RETRY_DELAY),
        ),
        (
            "retry_delay",
            config.retry_delay.unwrap_or(DEFAULT_RETRY_DELAY),
        ),
    ] {
        data.insert(
            name.to_owned(),
            delay.0.saturating_mul(NANOS_PER_SECOND).into(),
        );
    }
    cloud::config_response(&data)
}

pub(super) async fn delete_config(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    cx.store.remove::<AzureConfig>("");
    cx.store.remove::<AzureClientSecret>("");
    Ok(())
}

/// Validates the endpoints and credentials, and moves `client_secret` from `config` into its own
/// record.
async fn update_credentials(
    cx: Cx<'_>,
    config: &mut AzureConfig,
    response: &mut Response,
) -> Result<(), Failure> {
    let feature_level = cx.store.feature_level();
    for (name, url) in config
        .custom_urls()
        .into_iter()
        .filter(|(_, url)| !url.is_empty())
    {
        Feature::VaultSettings.require_for(name, true, feature_level)?;
        let is_http = Url::parse(url).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
        require(
            is_http,
            &format!("{name} must be an https:// or http:// URL"),
        )?;
    }
    if config.use_server_credentials {
        Feature::VaultSettings.require_for("use_server_credentials", true, feature_level)?;
        config.check_may_use_server_credentials(cx)?;
    }

    let mut secret = config.client_secret.take();
    if secret
        .take_if(|secret| secret.reveal().is_empty())
        .is_some()
    {
        cx.store.remove::<AzureClientSecret>("");
    }
    // Version 0.1.0 accepted and ignored `client_secret`.
    cloud::ignore_below_feature_level_2(cx, "client_secret", &mut secret, response);
    if let Some(secret) = secret {
        if config.client_id.is_empty() {
            response
                .warnings
                .push("client_secret cannot be used without client_id".to_owned());
        }
        return cx.store.put("", &AzureClientSecret::new(secret));
    }

    let Some(stored) = cx.store.get::<AzureClientSecret>("").await? else {
        return Ok(());
    };
    let old: AzureConfig = cx.store.get("").await?.unwrap_or_default();
    // Otherwise a caller who can write the configuration could redirect the stored secret.
    require(
        old.custom_urls() == config.custom_urls(),
        "client_secret is required when authority_url, graph_url or resource_manager_url changes",
    )?;
    let is_rotating = stored.next.is_some() || !stored.obsolete_key_ids.is_empty();
    require(
        !is_rotating || (old.client_id == config.client_id && old.tenant_id == config.tenant_id),
        "client_secret is required when client_id or tenant_id changes during a rotation",
    )
}

pub(super) async fn write_config(
    cx: Cx<'_>,
    change: PartialUpdate<AzureConfig>,
) -> Result<Response, Failure> {
    let mut config = change.apply_to(cx.store.get("").await?)?;
    require(is_generic_name(&config.tenant_id), "tenant_id is required")?;
    require(!config.resource.is_empty(), "resource is required")?;
    if config.oidc_discovery_url.is_empty() {
        config.discovery_urls()?;
    }
    let mut response = Response::default();
    update_credentials(cx, &mut config, &mut response).await?;

    config
        .root_password_ttl
        .take_if(|ttl| ttl.0 == 0 || *ttl == DEFAULT_ROOT_PASSWORD_TTL);
    cloud::ignore_below_feature_level_2(
        cx,
        "root_password_ttl",
        &mut config.root_password_ttl,
        &mut response,
    );
    config
        .max_retries
        .take_if(|retries| *retries == DEFAULT_MAX_RETRIES);
    cloud::ignore_below_feature_level_2(cx, "max_retries", &mut config.max_retries, &mut response);
    for (name, delay, default) in [
        (
            "max_retry_delay",
            &mut config.max_retry_delay,
            DEFAULT_MAX_RETRY_DELAY,
        ),
        ("retry_delay", &mut config.retry_delay, DEFAULT_RETRY_DELAY),
    ] {
        // A value that would be decades in seconds is in nanoseconds: a client has written back
        // what a read returned.
        let in_seconds = |delay: Seconds| Seconds(Seconds(delay.0 / NANOS_PER_SECOND).or(delay.0));
        *delay = delay.map(in_seconds).filter(|delay| *delay != default);
        cloud::ignore_below_feature_level_2(cx, name, delay, &mut response);
    }

    cx.store.put("", &config)?;
    Ok(response)
}
