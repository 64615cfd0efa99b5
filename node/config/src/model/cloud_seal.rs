//! The settings of a seal that uses a cloud key management service.

use strongroom_base::environment::Environment;
use strongroom_kit::Secret;
use strongroom_seal::config::KeyProtectorKind;

/// A seal that uses a cloud key management service.
#[derive(Debug, PartialEq)]
pub struct CloudSealConfig {
    pub key: CloudSealKey,
    /// Overrides the service's URL. Has no trailing slash.
    pub endpoint: Option<String>,
    /// The stanza's credentials, as overrides of the environment variables in which the cloud's
    /// client looks for credentials (its credential chain). `None` hides the process's variable.
    /// The first entry for a name wins.
    pub variables: Vec<(&'static str, Option<Secret>)>,
}

#[derive(Debug, PartialEq)]
pub enum CloudSealKey {
    Aws(AwsKmsKey),
    Google(GoogleKmsKey),
    Azure(AzureKeyVaultKey),
}

impl CloudSealConfig {
    /// The service that encrypts the seal key.
    pub fn kind(&self) -> KeyProtectorKind {
        match self.key {
            CloudSealKey::Aws(_) => KeyProtectorKind::AwsKms,
            CloudSealKey::Google(_) => KeyProtectorKind::GcpCkms,
            CloudSealKey::Azure(_) => KeyProtectorKind::AzureKeyVault,
        }
    }

    /// The key's full name. It excludes the endpoint, because nodes may reach the service through
    /// different ones.
    pub fn key_name(&self) -> String {
        match &self.key {
            CloudSealKey::Aws(key) => key.id.clone(),
            CloudSealKey::Google(key) => format!("projects/{}/{}", key.project, key.path),
            CloudSealKey::Azure(key) => format!("{}/keys/{}", key.vault_url, key.name),
        }
    }

    /// An environment variable, as this seal's credential chain sees it.
    pub fn variable(&self, name: &str) -> Option<String> {
        match self
            .variables
            .iter()
            .find(|(candidate, _)| *candidate == name)
        {
            Some((_, value)) => value.as_ref().map(|value| value.reveal().to_owned()),
            None => Environment::from_process().get(name),
        }
    }
}

/// A key in AWS KMS.
#[derive(Debug, PartialEq)]
pub struct AwsKmsKey {
    /// Key ID, alias, or the ARN of either.
    pub id: String,
    pub region: Option<String>,
    /// The role to assume with the credentials that AWS's credential chain finds.
    pub role_arn: Option<String>,
}

/// A key in Google Cloud KMS.
#[derive(Debug, PartialEq)]
pub struct GoogleKmsKey {
    /// Project ID or number.
    pub project: String,
    /// `locations/L/keyRings/R/cryptoKeys/K`.
    pub path: String,
}

/// A key in Azure Key Vault. Names are in lower case, because Azure ignores case.
#[derive(Debug, PartialEq)]
pub struct AzureKeyVaultKey {
    /// `https://NAME.vault.azure.net`.
    pub vault_url: String,
    pub name: String,
    /// The audience of tokens: `https://vault.azure.net`.
    pub resource: String,
    /// The URL of Entra ID.
    pub authority: &'static str,
}
