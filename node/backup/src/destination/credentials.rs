//! Credentials for a bucket: those in the destination's settings, or else the server's own
//! (environment, instance metadata), which are obtained as for the cloud KMS seals.

use std::sync::Arc;

use object_store::{
    CredentialProvider, aws::AwsCredential, azure::AzureCredential, gcp::GcpCredential,
};
use parking_lot::Mutex;
use strongroom_cloud::{
    access_token::AccessToken,
    aws::credentials::{AwsCredentials, CachedAwsCredentials},
    azure::{AzureCloud, AzureCredentials, EntraClient},
    google::GoogleCredentials,
    source::{CredentialsError, Environment},
};
use strongroom_core::destination::Destination;

const GOOGLE_SCOPE: &str = "https://www.googleapis.com/auth/devstorage.read_write";
const AZURE_RESOURCE: &str = "https://storage.azure.com";

/// The cached credential that a bucket's last request used.
#[derive(Clone, Default)]
pub(super) struct LastCredential(Arc<Mutex<Option<CachedCredential>>>);

enum CachedCredential {
    Aws(Arc<CachedAwsCredentials>),
    Bearer(Arc<AccessToken>),
}

impl LastCredential {
    fn set(&self, credential: CachedCredential) {
        *self.0.lock() = Some(credential);
    }

    /// Makes the next request fetch a new credential.
    pub(super) fn invalidate(&self) {
        match &*self.0.lock() {
            Some(CachedCredential::Aws(credentials)) => credentials.invalidate(),
            Some(CachedCredential::Bearer(token)) => token.invalidate(),
            None => {}
        }
    }

    fn set_bearer(&self, token: Arc<AccessToken>) -> String {
        let bearer = token.reveal().to_owned();
        self.set(CachedCredential::Bearer(token));
        bearer
    }
}

impl std::fmt::Debug for LastCredential {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("LastCredential")
    }
}

#[derive(Debug)]
pub(super) struct AwsProvider(pub(super) Destination, pub(super) LastCredential);

#[derive(Debug)]
pub(super) struct GoogleProvider(pub(super) Destination, pub(super) LastCredential);

/// For the Azure auth modes that use a bearer token instead of a storage account key.
#[derive(Debug)]
pub(super) struct AzureProvider(pub(super) Destination, pub(super) LastCredential);

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn now() -> u64 {
    strongroom_base::clock::now_ms() / 1000
}

fn failed(error: CredentialsError) -> object_store::Error {
    object_store::Error::Generic {
        store: "credentials",
        source: Box::new(error),
    }
}

#[async_trait::async_trait]
impl CredentialProvider for AwsProvider {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let destination = &self.0;
        let credentials = if destination.account.is_empty() {
            let environment = |name: &str| match name {
                "AWS_REGION" if !destination.region.is_empty() => Some(destination.region.clone()),
                name => variable(name),
            };
            let cached = Box::pin(CachedAwsCredentials::from_host(&environment, now()))
                .await
                .map_err(failed)?;
            self.1.set(CachedCredential::Aws(Arc::clone(&cached)));
            cached.credentials.clone()
        } else {
            AwsCredentials {
                access_key_id: destination.account.clone(),
                secret_access_key: destination.secret.clone(),
                token: Some(destination.session_token.clone()),
            }
        };
        let token = credentials
            .token
            .as_ref()
            .map(|token| token.reveal().to_owned());
        Ok(Arc::new(AwsCredential {
            key_id: credentials.access_key_id.clone(),
            secret_key: credentials.secret_access_key.reveal().to_owned(),
            token: token.filter(|token| !token.is_empty()),
        }))
    }
}

#[async_trait::async_trait]
impl CredentialProvider for GoogleProvider {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        let credentials = match self.0.secret.reveal() {
            "" => Box::pin(GoogleCredentials::from_host(&variable)).await,
            key => GoogleCredentials::from_json(key),
        };
        let credentials = credentials.map_err(failed)?;
        let token = Box::pin(credentials.access_token(GOOGLE_SCOPE, now())).await;
        let bearer = self.1.set_bearer(token.map_err(failed)?);
        Ok(Arc::new(GcpCredential { bearer }))
    }
}

#[async_trait::async_trait]
impl CredentialProvider for AzureProvider {
    type Credential = AzureCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AzureCredential>> {
        let destination = &self.0;
        let defaults = EntraClient {
            authority: AzureCloud::from_name(&destination.region)
                .unwrap_or(AzureCloud::PUBLIC)
                .authority,
            tenant_id: "",
            client_id: &destination.client_id,
        };
        let environment = |name: &str| azure_variable(destination, &variable, name);
        let credentials = AzureCredentials::from_host(defaults, &environment).map_err(failed)?;
        let token = Box::pin(credentials.access_token(AZURE_RESOURCE, now())).await;
        let bearer = self.1.set_bearer(token.map_err(failed)?);
        Ok(Arc::new(AzureCredential::BearerToken(bearer)))
    }
}

/// Reads an environment variable. In the auth mode `managed` (managed identity), hides the
/// credentials of an Entra application, which may be set for the seal. Unless the destination sets
/// `azure_client_id`, the system-assigned identity is then used.
fn azure_variable(
    destination: &Destination,
    environment: Environment<'_>,
    name: &str,
) -> Option<String> {
    const APP_CREDENTIAL_VARIABLES: [&str; 3] = [
        "AZURE_CLIENT_SECRET",
        "AZURE_CLIENT_CERTIFICATE_PATH",
        "AZURE_FEDERATED_TOKEN_FILE",
    ];
    if destination.auth_mode != "managed" {
        return environment(name);
    }
    // On its own, `AZURE_CLIENT_ID` names a user-assigned identity.
    let names_application = APP_CREDENTIAL_VARIABLES
        .iter()
        .any(|name| environment(name).is_some());
    let hides_client_id = names_application || !destination.client_id.is_empty();
    if APP_CREDENTIAL_VARIABLES.contains(&name) || (name == "AZURE_CLIENT_ID" && hides_client_id) {
        return None;
    }
    environment(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn managed_mode_ignores_the_client_id_of_an_application() {
        for (mode, client_id, has_secret, is_used) in [
            ("managed", "", true, false),
            ("managed", "", false, true),
            ("managed", "configured", false, false),
            ("environment", "", true, true),
        ] {
            let destination = Destination {
                auth_mode: mode.to_owned(),
                client_id: client_id.to_owned(),
                ..Destination::default()
            };
            let environment = |name: &str| {
                let is_set =
                    name == "AZURE_CLIENT_ID" || (has_secret && name == "AZURE_CLIENT_SECRET");
                is_set.then(|| "value".to_owned())
            };
            let id = azure_variable(&destination, &environment, "AZURE_CLIENT_ID");
            assert_eq!(id.is_some(), is_used, "{mode} {client_id} {has_secret}");
        }
    }
}
