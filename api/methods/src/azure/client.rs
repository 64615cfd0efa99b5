//! The mount's credentials, and the APIs that it calls with them.

use std::sync::Arc;

use strongroom_cloud::azure::{AccessToken, Client, Cloud, Credentials, CredentialsError};
use strongroom_kit::{Cx, Failure, Secret, remote::Retry};

use super::{Settings, secret::StoredSecret};
use crate::cloud::{
    self,
    api::{Api, TokenSource, credentials_failure},
};

/// One API of Azure, with credentials for it.
pub(super) struct Service {
    name: &'static str,
    url: String,
    credentials: Credentials,
    retry: Retry,
    now: u64,
}

impl TokenSource for Service {
    async fn token(&self) -> Result<Arc<AccessToken>, CredentialsError> {
        self.credentials.access_token(&self.url, self.now).await
    }
}

impl Service {
    /// `None`: the mount has no credentials.
    pub(super) async fn resource_manager(
        cx: Cx<'_>,
        settings: &Settings,
    ) -> Result<Option<Self>, Failure> {
        let stored = cx.store.get::<StoredSecret>("").await?;
        if stored.is_none() && !settings.use_server_credentials {
            return Ok(None);
        }
        let url = endpoint(settings, &settings.resource_manager_url, |cloud| {
            cloud.resource_manager
        })?;
        let secret = stored.map(|stored| stored.current);
        Self::new(cx, settings, "Azure Resource Manager", url, secret).map(Some)
    }

    pub(super) fn graph(cx: Cx<'_>, settings: &Settings, secret: &Secret) -> Result<Self, Failure> {
        let url = endpoint(settings, &settings.graph_url, |cloud| cloud.graph)?;
        Self::new(cx, settings, "Microsoft Graph", url, Some(secret.clone()))
    }

    fn new(
        cx: Cx<'_>,
        settings: &Settings,
        name: &'static str,
        url: &str,
        secret: Option<Secret>,
    ) -> Result<Self, Failure> {
        let client = Client {
            authority: endpoint(settings, &settings.authority_url, |cloud| cloud.authority)?,
            tenant_id: &settings.tenant_id,
            client_id: &settings.client_id,
        };
        let credentials = match secret {
            Some(secret) => Credentials::with_secret(client, secret),
            None => {
                settings
                    .check_server_credentials(cx)
                    .map_err(|failure| Failure::Refused(failure.to_string()))?;
                // Only the environment may redirect the machine's secrets.
                let is_default = settings.authority_url.is_empty();
                let authority = if is_default { client.authority } else { "" };
                let defaults = Client {
                    authority,
                    ..client
                };
                Credentials::of_host(defaults, &cloud::environment)
            }
        };
        Ok(Self {
            name,
            url: url.to_owned(),
            credentials: credentials.map_err(|error| credentials_failure(name, &error))?,
            retry: settings.retry(),
            now: cx.now(),
        })
    }

    pub(super) fn api(&self) -> Api<'_, Self> {
        Api {
            name: self.name,
            base: &self.url,
            source: self,
            retry: self.retry,
        }
    }
}

/// `custom`, or else the endpoint of the mount's cloud.
fn endpoint<'a>(
    settings: &Settings,
    custom: &'a str,
    default: fn(Cloud) -> &'static str,
) -> Result<&'a str, Failure> {
    if !custom.is_empty() {
        return Ok(custom.trim_end_matches('/'));
    }
    let unknown = "unknown environment; set authority_url, graph_url and resource_manager_url";
    let url = Cloud::named(&settings.environment).map(default);
    url.ok_or_else(|| Failure::Refused(unknown.to_owned()))
}
