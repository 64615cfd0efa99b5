//! Settings of the mount: whose tokens are accepted, and how Azure is called.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_cloud::azure::Cloud;
use strongroom_kit::{
    Answer, Change, Cx, Failure, Feature, Kept, Seconds, Secret,
    remote::{Retry, is_loopback},
    table::is_name,
};
use url::Url;

use super::secret::StoredSecret;
use crate::{check::require, cloud};

/// Vault's defaults.
const MAX_RETRIES: i64 = 3;
const RETRY_DELAY: Seconds = Seconds(4);
const MAX_RETRY_DELAY: Seconds = Seconds(60);
const ROOT_PASSWORD_TTL: Seconds = Seconds(4380 * 3600);
/// Vault takes the delays in seconds and returns them in nanoseconds.
const NANOSECONDS: u64 = 1_000_000_000;

/// Configuration of the Azure auth method.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Settings {
    /// URL of Entra ID for `client_secret`, which overrides `environment`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) authority_url: String,
    /// Client ID of the application that `client_secret` belongs to, or of the server's user-assigned managed identity.
    pub(super) client_id: String,
    /// Client secret with which Azure Resource Manager is called to verify the constraints of roles. Never returned. Empty removes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_secret: Option<Secret>,
    /// Azure cloud: `AzurePublicCloud`, `AzureUSGovernmentCloud` or `AzureChinaCloud`. For another cloud, set `oidc_discovery_url`.
    #[schemars(extend("default" = "AzurePublicCloud"))]
    pub(super) environment: String,
    /// URL of Microsoft Graph for `rotate-root`, which overrides `environment`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) graph_url: String,
    /// Maximum number of retries of a discovery, Resource Manager or Microsoft Graph request after an outage.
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
    /// URL of Azure Resource Manager, which overrides `environment`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) resource_manager_url: String,
    /// Initial delay between retries of Azure Resource Manager calls. Stored for compatibility and has no effect. Returned in nanoseconds.
    #[schemars(extend("default" = RETRY_DELAY.0))]
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_delay: Option<Seconds>,
    /// Lifetime of a client secret that `rotate-root` generates. 0 uses the default.
    #[schemars(extend("default" = ROOT_PASSWORD_TTL.0))]
    #[serde(skip_serializing_if = "Option::is_none")]
    root_password_ttl: Option<Seconds>,
    /// ID or domain name of the Entra ID tenant. Required.
    pub(super) tenant_id: String,
    /// Without `client_secret`, calls Azure Resource Manager with the server's own identity, such as its managed identity. In the root
    /// namespace only.
    #[serde(skip_serializing_if = "cloud::is_default")]
    pub(super) use_server_credentials: bool,
}

impl Kept for Settings {
    const FOLDER: &str = "config";
}

impl Settings {
    /// Where the tenant's discovery document is: at the cloud's login host, and at the issuer's, which may be all that a firewall allows.
    pub(super) fn discovery_urls(&self) -> Result<[String; 2], Failure> {
        let cloud = Cloud::named(&self.environment);
        let cloud =
            cloud.ok_or_else(|| Failure::bad("unknown environment; set oidc_discovery_url"))?;
        let issuer = if cloud == Cloud::CHINA {
            "https://sts.chinacloudapi.cn"
        } else {
            "https://sts.windows.net"
        };
        Ok([cloud.authority, issuer]
            .map(|url| format!("{url}/{}", self.tenant_id.to_ascii_lowercase())))
    }

    pub(super) fn root_password_ttl(&self) -> Seconds {
        self.root_password_ttl.unwrap_or(ROOT_PASSWORD_TTL)
    }

    /// The endpoint overrides, which receive the mount's secret or tokens, by field.
    fn custom_urls(&self) -> [(&'static str, &str); 3] {
        [
            ("authority_url", &self.authority_url),
            ("graph_url", &self.graph_url),
            ("resource_manager_url", &self.resource_manager_url),
        ]
    }

    /// The administrator of a mount must not be able to obtain the server's secrets or tokens.
    pub(super) fn check_server_credentials(&self, cx: Cx<'_>) -> Result<(), Failure> {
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

    pub(super) fn retry(&self) -> Retry {
        Retry {
            max_retries: u32::try_from(self.max_retries.unwrap_or(MAX_RETRIES)).unwrap_or_default(),
            ..Retry::DEFAULT
        }
    }
}

pub(super) async fn read(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let settings: Settings = cx.store.need("").await?;
    let defaults = json!({"max_retries": MAX_RETRIES, "root_password_ttl": ROOT_PASSWORD_TTL.0});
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

pub(super) async fn remove(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    cx.store.remove::<Settings>("");
    cx.store.remove::<StoredSecret>("");
    Ok(())
}

/// Validates how Azure is called, and moves `client_secret` from `new` into its own record.
async fn change_credentials(
    cx: Cx<'_>,
    new: &mut Settings,
    response: &mut Answer,
) -> Result<(), Failure> {
    let level = cx.store.feature_level();
    for (name, url) in new
        .custom_urls()
        .into_iter()
        .filter(|(_, url)| !url.is_empty())
    {
        Feature::VaultSettings.require_for(name, true, level)?;
        let is_http = Url::parse(url).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
        require(
            is_http,
            &format!("{name} must be an https:// or http:// URL"),
        )?;
    }
    if new.use_server_credentials {
        Feature::VaultSettings.require_for("use_server_credentials", true, level)?;
        new.check_server_credentials(cx)?;
    }
    let mut secret = new.client_secret.take();
    if secret
        .take_if(|secret| secret.reveal().is_empty())
        .is_some()
    {
        cx.store.remove::<StoredSecret>("");
    }
    // Version 0.1.0 accepted and ignored it.
    cloud::from_level_2(cx, "client_secret", &mut secret, response);
    if let Some(secret) = secret {
        if new.client_id.is_empty() {
            response
                .warnings
                .push("client_secret cannot be used without client_id".to_owned());
        }
        return cx.store.put("", &StoredSecret::new(secret));
    }
    let Some(stored) = cx.store.get::<StoredSecret>("").await? else {
        return Ok(());
    };
    let old: Settings = cx.store.get("").await?.unwrap_or_default();
    // Or whoever can write the settings could have the secret sent to them.
    require(
        old.custom_urls() == new.custom_urls(),
        "client_secret is required when authority_url, graph_url or resource_manager_url changes",
    )?;
    let is_rotating = stored.next.is_some() || !stored.obsolete.is_empty();
    require(
        !is_rotating || (old.client_id == new.client_id && old.tenant_id == new.tenant_id),
        "client_secret is required when client_id or tenant_id changes during a rotation",
    )
}

pub(super) async fn change(cx: Cx<'_>, change: Change<Settings>) -> Result<Answer, Failure> {
    let mut settings = change.onto(cx.store.get("").await?)?;
    require(is_name(&settings.tenant_id), "tenant_id is required")?;
    require(!settings.resource.is_empty(), "resource is required")?;
    if settings.oidc_discovery_url.is_empty() {
        settings.discovery_urls()?;
    }
    let mut response = Answer::default();
    change_credentials(cx, &mut settings, &mut response).await?;
    settings
        .root_password_ttl
        .take_if(|ttl| ttl.0 == 0 || *ttl == ROOT_PASSWORD_TTL);
    cloud::from_level_2(
        cx,
        "root_password_ttl",
        &mut settings.root_password_ttl,
        &mut response,
    );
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
