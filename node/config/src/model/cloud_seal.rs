//! The settings of a seal in a cloud's key service.

use strongroom_base::environment::Environment;
use strongroom_kit::Secret;
use strongroom_seal::config::KeptBy;

/// A seal in a cloud's key service.
#[derive(Debug, PartialEq)]
pub struct CloudSeal {
    pub key: CloudKey,
    /// Replaces the service's URL. No slash at the end.
    pub endpoint: Option<String>,
    /// The stanza's credentials, as the variables that the credential chains read. `None` hides the process's variable.
    pub variables: Vec<(&'static str, Option<Secret>)>,
}

#[derive(Debug, PartialEq)]
pub enum CloudKey {
    Aws(AwsKey),
    Google(GoogleKey),
    Azure(AzureKey),
}

impl CloudSeal {
    pub fn kind(&self) -> KeptBy {
        match self.key {
            CloudKey::Aws(_) => KeptBy::AwsKms,
            CloudKey::Google(_) => KeptBy::GcpCkms,
            CloudKey::Azure(_) => KeptBy::AzureKeyVault,
        }
    }

    /// The configured key. Without the endpoint: nodes may reach the service in different ways.
    pub fn key_name(&self) -> String {
        match &self.key {
            CloudKey::Aws(key) => key.id.clone(),
            CloudKey::Google(key) => format!("projects/{}/{}", key.project, key.path),
            CloudKey::Azure(key) => format!("{}/keys/{}", key.vault_url, key.name),
        }
    }

    /// An environment variable, as this seal's credential chain sees it.
    pub fn variable(&self, name: &str) -> Option<String> {
        match self.variables.iter().find(|(own, _)| *own == name) {
            Some((_, value)) => value.as_ref().map(|value| value.reveal().to_owned()),
            None => Environment::process().get(name),
        }
    }
}

/// A key in AWS KMS.
#[derive(Debug, PartialEq)]
pub struct AwsKey {
    /// Key ID, alias, or the ARN of either.
    pub id: String,
    pub region: Option<String>,
    /// The role to assume with the credentials that the chain finds.
    pub role_arn: Option<String>,
}

/// A key in Google Cloud KMS.
#[derive(Debug, PartialEq)]
pub struct GoogleKey {
    /// ID or number.
    pub project: String,
    /// `locations/L/keyRings/R/cryptoKeys/K`.
    pub path: String,
}

/// A key in Azure Key Vault. Names are in lower case, because Azure ignores case.
#[derive(Debug, PartialEq)]
pub struct AzureKey {
    /// `https://NAME.vault.azure.net`.
    pub vault_url: String,
    pub name: String,
    /// The audience of tokens: `https://vault.azure.net`.
    pub resource: String,
    /// The URL of Entra ID.
    pub authority: &'static str,
}
