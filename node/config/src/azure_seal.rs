//! `seal "azurekeyvault"`: the seal key is encrypted by a key in Azure Key Vault or Managed HSM.
//!
//! Source: the settings and environment variables follow Vault's seal of the same name.

use strongroom_cloud::azure::AzureCloud;

use super::{
    CloudSealKey, SealSettings,
    cloud_seal::CloudSealReader,
    setting::{Setting, settings},
};
use crate::{AzureKeyVaultKey, seal_reader::SealStanzaReader};

settings! {
    table:
    /// Name of the key vault or Managed HSM
    VAULT_NAME = Setting::with_default_text("vault_name", "required").unprefixed_env(&["AZUREKEYVAULT_WRAPPER_VAULT_NAME"]).env("AZUREKEYVAULT_VAULT_NAME");
    /// Name of an RSA key
    KEY_NAME = Setting::with_default_text("key_name", "required").unprefixed_env(&["AZUREKEYVAULT_WRAPPER_KEY_NAME"]).env("AZUREKEYVAULT_KEY_NAME");
    /// ID of the Entra ID tenant. A managed identity needs none
    TENANT_ID = Setting::with_default_text("tenant_id", "none").unprefixed_env(&["AZURE_TENANT_ID"]);
    /// Client ID of the application, or of a user-assigned managed identity
    CLIENT_ID = Setting::with_default_text("client_id", "none").unprefixed_env(&["AZURE_CLIENT_ID"]);
    /// Client secret, or `file://PATH` or `env://NAME`
    CLIENT_SECRET = Setting::with_default_text("client_secret", "the machine's credentials").unprefixed_env(&["AZURE_CLIENT_SECRET"]);
    /// `AzurePublicCloud`, `AzureChinaCloud` or `AzureUSGovernmentCloud`
    ENVIRONMENT = Setting::with_default_text("environment", "`AzurePublicCloud`").unprefixed_env(&["AZURE_ENVIRONMENT"]);
    /// DNS suffix of the service: `managedhsm.azure.net` for Managed HSM
    RESOURCE = Setting::with_default_text("resource", "Key Vault's, such as `vault.azure.net`").unprefixed_env(&["AZURE_AD_RESOURCE"]);
    /// URL to send requests to
    ENDPOINT = Setting::with_default_text("endpoint", "`https://VAULT_NAME.RESOURCE`");
}

pub(super) fn parse_stanza(reader: SealStanzaReader<'_>) -> Option<SealSettings> {
    let mut cloud = CloudSealReader::new(reader);
    let [vault, name] = [VAULT_NAME, KEY_NAME]
        .map(|setting| cloud.take_required_name(setting, "-").to_ascii_lowercase());

    let environment =
        AzureCloud::from_name_or_alias(&cloud.take_string(ENVIRONMENT).unwrap_or_default());
    if environment.is_none() {
        cloud.add_error(
            "environment must be AzurePublicCloud, AzureChinaCloud or AzureUSGovernmentCloud",
        );
    }
    let environment = environment.unwrap_or(AzureCloud::PUBLIC);
    let default_suffix = if environment == AzureCloud::CHINA {
        "vault.azure.cn"
    } else if environment == AzureCloud::US_GOVERNMENT {
        "vault.usgovcloudapi.net"
    } else {
        "vault.azure.net"
    };
    let suffix = cloud.take_name(RESOURCE, "-.");
    let suffix = suffix
        .as_deref()
        .unwrap_or(default_suffix)
        .to_ascii_lowercase();

    let tenant_id = cloud.take_name(TENANT_ID, "-.");
    let client_id = cloud.take_string(CLIENT_ID);
    let secret = cloud.take_secret(CLIENT_SECRET);
    if secret.is_some() && (tenant_id.is_none() || client_id.is_none()) {
        cloud.add_error("client_secret requires tenant_id and client_id");
    }
    cloud.override_variable("AZURE_CLIENT_SECRET", secret);
    if client_id.is_some() {
        // A secret in the process environment would belong to a different application.
        cloud.hide_variables(&["AZURE_CLIENT_SECRET"]);
    }
    cloud.override_variable("AZURE_TENANT_ID", tenant_id);
    cloud.override_variable("AZURE_CLIENT_ID", client_id);

    let key = AzureKeyVaultKey {
        vault_url: format!("https://{vault}.{suffix}"),
        name,
        resource: format!("https://{suffix}"),
        authority: environment.authority,
    };
    cloud.finish(CloudSealKey::Azure(key), ENDPOINT, &[])
}
