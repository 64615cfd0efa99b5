//! Credentials for a bucket: those of the destination, or the host's from the chains that the cloud
//! seals use.

use std::sync::Arc;

use object_store::{
    CredentialProvider, aws::AwsCredential, azure::AzureCredential, gcp::GcpCredential,
};
use strongroom_cloud::{
    aws::credentials as aws_credentials, azure as azure_credentials, google as google_credentials,
};
use strongroom_core::destination::Destination;

const GOOGLE_SCOPE: &str = "https://www.googleapis.com/auth/devstorage.read_write";
const AZURE_RESOURCE: &str = "https://storage.azure.com";

#[derive(Debug)]
pub(super) struct Aws(pub(super) Destination);

#[derive(Debug)]
pub(super) struct Google(pub(super) Destination);

/// For the modes without an account key.
#[derive(Debug)]
pub(super) struct Azure(pub(super) Destination);

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn now() -> u64 {
    strongroom_base::clock::now_ms() / 1000
}

fn failed(error: aws_credentials::CredentialsError) -> object_store::Error {
    object_store::Error::Generic {
        store: "credentials",
        source: Box::new(error),
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Aws {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let given = &self.0;
        let found = if given.account.is_empty() {
            let environment = |name: &str| match name {
                "AWS_REGION" if !given.region.is_empty() => Some(given.region.clone()),
                name => variable(name),
            };
            Box::pin(aws_credentials::AwsCredentials::from_host(&environment))
                .await
                .map_err(failed)?
        } else {
            aws_credentials::AwsCredentials {
                access_key_id: given.account.clone(),
                secret_access_key: given.secret.clone(),
                token: Some(given.session_token.clone()),
            }
        };
        let token = found.token.as_ref().map(|token| token.reveal().to_owned());
        Ok(Arc::new(AwsCredential {
            key_id: found.access_key_id.clone(),
            secret_key: found.secret_access_key.reveal().to_owned(),
            token: token.filter(|token| !token.is_empty()),
        }))
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Google {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        let found = match self.0.secret.reveal() {
            "" => Box::pin(google_credentials::GoogleCredentials::from_host(&variable)).await,
            key => google_credentials::GoogleCredentials::from_json(key),
        };
        let found = found.map_err(failed)?;
        let token = Box::pin(found.access_token(GOOGLE_SCOPE, now())).await;
        let bearer = token.map_err(failed)?.reveal().to_owned();
        Ok(Arc::new(GcpCredential { bearer }))
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Azure {
    type Credential = AzureCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AzureCredential>> {
        use azure_credentials::{AzureCloud, AzureCredentials, EntraClient};
        let given = &self.0;
        let defaults = EntraClient {
            authority: AzureCloud::from_name(&given.region)
                .unwrap_or(AzureCloud::PUBLIC)
                .authority,
            tenant_id: "",
            client_id: &given.client_id,
        };
        // A managed identity is not replaced by an application that the environment names.
        let environment = |name: &str| match name {
            "AZURE_CLIENT_ID" if !given.client_id.is_empty() => Some(given.client_id.clone()),
            "AZURE_CLIENT_SECRET"
            | "AZURE_CLIENT_CERTIFICATE_PATH"
            | "AZURE_FEDERATED_TOKEN_FILE"
                if given.auth_mode == "managed" =>
            {
                None
            }
            name => variable(name),
        };
        let found = AzureCredentials::from_host(defaults, &environment).map_err(failed)?;
        let token = Box::pin(found.access_token(AZURE_RESOURCE, now())).await;
        let bearer = token.map_err(failed)?.reveal().to_owned();
        Ok(Arc::new(AzureCredential::BearerToken(bearer)))
    }
}
