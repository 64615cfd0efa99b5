//! Credentials for Azure's APIs: a given client secret, or the identity of the machine.
//!
//! The machine's sources, in order: `AZURE_CLIENT_SECRET`, a client certificate, workload identity, the managed identity of App Service
//! and Container Apps, the managed identity of a virtual machine (IMDS).
//!
//! Invariants
//! - Only the environment of the process names files, and the endpoints that receive the machine's secrets.
//! - A source that is configured and fails is an error: the next one would be another identity.
//! - No error holds a secret or a token.

mod certificate;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use strongroom_kit::{Secret, encoding, table::is_name};
use url::Url;

use self::CredentialsError::Misconfigured;
use crate::access_token::{self, read_file};
pub use crate::{
    access_token::AccessToken,
    source::{CredentialsError, Environment},
};

const IMDS: &str = "http://169.254.169.254";

/// The endpoints of one of Azure's clouds, without a slash at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cloud {
    /// Entra ID.
    pub authority: &'static str,
    /// Microsoft Graph.
    pub graph: &'static str,
    /// Azure Resource Manager.
    pub resource_manager: &'static str,
}

impl Cloud {
    /// `AzurePublicCloud`.
    pub const PUBLIC: Self = Self {
        authority: "https://login.microsoftonline.com",
        graph: "https://graph.microsoft.com",
        resource_manager: "https://management.azure.com",
    };
    /// `AzureChinaCloud`.
    pub const CHINA: Self = Self {
        authority: "https://login.chinacloudapi.cn",
        graph: "https://microsoftgraph.chinacloudapi.cn",
        resource_manager: "https://management.chinacloudapi.cn",
    };
    /// `AzureUSGovernmentCloud`.
    pub const US_GOVERNMENT: Self = Self {
        authority: "https://login.microsoftonline.us",
        graph: "https://graph.microsoft.us",
        resource_manager: "https://management.usgovcloudapi.net",
    };

    /// By Vault's name for it, in any case. Empty means the public cloud.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "" | "azurepubliccloud" => Some(Self::PUBLIC),
            "azurechinacloud" => Some(Self::CHINA),
            "azureusgovernmentcloud" => Some(Self::US_GOVERNMENT),
            _ => None,
        }
    }
}

/// An application or managed identity in Entra ID.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    /// The URL of Entra ID, usually [`Cloud::authority`].
    pub authority: &'a str,
    /// ID or domain name of the tenant. A managed identity needs none.
    pub tenant_id: &'a str,
    /// Empty for a system-assigned managed identity.
    pub client_id: &'a str,
}

impl Client<'_> {
    fn token_url(&self) -> Result<String, CredentialsError> {
        if !is_name(self.tenant_id) || self.client_id.is_empty() {
            return Err(Misconfigured(
                "a client secret or a federated token requires a tenant ID and a client ID"
                    .to_owned(),
            ));
        }
        let authority = self.authority.trim_end_matches('/');
        if authority.is_empty() {
            return Err(Misconfigured(
                "authority_url does not apply to the server's credentials; set AZURE_AUTHORITY_HOST"
                    .to_owned(),
            ));
        }
        Ok(format!("{authority}/{}/oauth2/v2.0/token", self.tenant_id))
    }
}

/// An Azure identity. Its tokens are cached for the whole process, so it can be created for each use.
pub struct Credentials {
    /// Issues the tokens.
    url: String,
    client_id: String,
    proof: Proof,
}

enum Proof {
    ClientSecret(Secret),
    /// The path of a PEM file with a certificate and its key.
    Certificate(String),
    /// The path of a token of another issuer. It is read for each exchange, because Kubernetes replaces it.
    FederatedToken(String),
    /// `IDENTITY_HEADER`.
    IdentityHeader(Secret),
    /// IMDS knows the machine that calls it.
    Imds,
}

impl Credentials {
    /// An application with a client secret. The environment has no effect.
    ///
    /// # Errors
    /// The tenant ID or the client ID is missing.
    pub fn with_secret(client: Client<'_>, secret: Secret) -> Result<Self, CredentialsError> {
        Ok(Self {
            url: client.token_url()?,
            client_id: client.client_id.to_owned(),
            proof: Proof::ClientSecret(secret),
        })
    }

    /// The first source of the machine that is configured. Nothing is called yet. As in Vault, `AZURE_AUTHORITY_HOST`, `AZURE_TENANT_ID`
    /// and `AZURE_CLIENT_ID` take precedence over `defaults`.
    ///
    /// # Errors
    /// That source is incomplete or not supported.
    pub fn of_host(
        defaults: Client<'_>,
        environment: Environment<'_>,
    ) -> Result<Self, CredentialsError> {
        let variable = |name: &str| {
            environment(name)
                .map(Secret::from)
                .map(|value| encoding::trimmed(value.reveal()).to_owned())
        };
        let [authority, tenant_id, client_id] =
            ["AZURE_AUTHORITY_HOST", "AZURE_TENANT_ID", "AZURE_CLIENT_ID"].map(variable);
        let client = Client {
            authority: authority.as_deref().unwrap_or(defaults.authority),
            tenant_id: tenant_id.as_deref().unwrap_or(defaults.tenant_id),
            client_id: client_id.as_deref().unwrap_or(defaults.client_id),
        };
        let (url, proof) = if let Some(secret) = variable("AZURE_CLIENT_SECRET") {
            (client.token_url()?, Proof::ClientSecret(secret.into()))
        } else if let Some(path) = variable("AZURE_CLIENT_CERTIFICATE_PATH") {
            (client.token_url()?, Proof::Certificate(path))
        } else if let Some(path) = variable("AZURE_FEDERATED_TOKEN_FILE") {
            (client.token_url()?, Proof::FederatedToken(path))
        } else if let Some(url) = variable("IDENTITY_ENDPOINT") {
            let why = "IDENTITY_ENDPOINT requires IDENTITY_HEADER; Azure Arc is not supported";
            let header =
                variable("IDENTITY_HEADER").ok_or_else(|| Misconfigured(why.to_owned()))?;
            (url, Proof::IdentityHeader(header.into()))
        } else {
            let base = variable("AZURE_POD_IDENTITY_AUTHORITY_HOST");
            let base = base.as_deref().unwrap_or(IMDS).trim_end_matches('/');
            (
                format!("{base}/metadata/identity/oauth2/token"),
                Proof::Imds,
            )
        };
        Ok(Self {
            url,
            client_id: client.client_id.to_owned(),
            proof,
        })
    }

    /// A token for `resource`, such as [`Cloud::resource_manager`]. `now` is Unix time in seconds.
    ///
    /// # Errors
    /// The source rejects the credentials, or has an outage.
    pub async fn access_token(
        &self,
        resource: &str,
        now: u64,
    ) -> Result<Arc<AccessToken>, CredentialsError> {
        let (kind, proof) = match &self.proof {
            Proof::ClientSecret(secret) => ("Azure client secret", secret.reveal()),
            Proof::Certificate(path) => ("Azure client certificate", path.as_str()),
            Proof::FederatedToken(path) => ("Azure workload identity", path.as_str()),
            Proof::IdentityHeader(header) => ("Azure identity endpoint", header.reveal()),
            Proof::Imds => ("Azure IMDS", ""),
        };
        let key = [kind, proof, &self.url, &self.client_id, resource];
        access_token::cached(&key, Box::pin(self.fetch(resource, now))).await
    }

    async fn fetch(&self, resource: &str, now: u64) -> Result<AccessToken, CredentialsError> {
        match &self.proof {
            Proof::ClientSecret(secret) => {
                self.grant(resource, &[("client_secret", secret.reveal())], now)
                    .await
            }
            Proof::Certificate(path) | Proof::FederatedToken(path) => {
                let mut token = read_file(path).await?;
                if matches!(self.proof, Proof::Certificate(_)) {
                    token = certificate::assertion(token, &self.client_id, &self.url, now).await?;
                }
                let proof = [
                    (
                        "client_assertion_type",
                        "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
                    ),
                    ("client_assertion", token.reveal()),
                ];
                self.grant(resource, &proof, now).await
            }
            Proof::IdentityHeader(header) => {
                let url = self.managed_identity_url("2019-08-01", resource)?;
                let header = ("x-identity-header", header.reveal());
                access_token::from_metadata("IDENTITY_ENDPOINT", url.as_str(), header, now).await
            }
            Proof::Imds => {
                let url = self.managed_identity_url("2018-02-01", resource)?;
                let source = "no Azure credentials in the environment; IMDS";
                access_token::from_metadata(source, url.as_str(), ("metadata", "true"), now).await
            }
        }
    }

    async fn grant(
        &self,
        resource: &str,
        proof: &[(&str, &str)],
        now: u64,
    ) -> Result<AccessToken, CredentialsError> {
        let scope = format!("{}/.default", resource.trim_end_matches('/'));
        let fields = [
            ("grant_type", "client_credentials"),
            ("client_id", self.client_id.as_str()),
            ("scope", scope.as_str()),
        ];
        access_token::from_grant("Entra ID", &self.url, &[&fields, proof].concat(), now).await
    }

    fn managed_identity_url(&self, version: &str, resource: &str) -> Result<Url, CredentialsError> {
        let query = [
            ("api-version", version),
            ("resource", resource),
            ("client_id", &self.client_id),
        ];
        let query = query.into_iter().filter(|(_, value)| !value.is_empty());
        Url::parse_with_params(&self.url, query)
            .map_err(|_| Misconfigured("the managed identity endpoint is not a URL".to_owned()))
    }
}
