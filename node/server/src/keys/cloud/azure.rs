//! `wrapkey` and `unwrapkey` of Azure Key Vault and Managed HSM, with RSA-OAEP-256.
//!
//! Source: Azure Key Vault REST API reference, version 7.4.
//!
//! `seal.variable` returns an environment variable, or the setting of the `seal` stanza that
//! replaces it.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64_URL};
use serde::Deserialize;
use serde_json::json;
use strongroom_cloud::azure::{AzureCredentials, EntraClient};
use strongroom_config::{AzureKeyVaultKey, CloudSealConfig};
use strongroom_kit::{Secret, ZeroizingVec, encoding, remote::OutboundResponse};
use strongroom_seal::hsm::RemoteCiphertext;
use zeroize::Zeroizing;

use super::{
    CloudKmsError, error_code, is_path_segment, json_with_secret, now_secs, parse_response,
    rejection_error, send_with_token,
};

pub(super) struct AzureKeyVaultClient<'a> {
    pub(super) seal: &'a CloudSealConfig,
    pub(super) key: &'a AzureKeyVaultKey,
}

#[derive(Deserialize)]
struct AzureKeyBundle {
    key: AzureJsonWebKey,
}

#[derive(Deserialize)]
struct AzureJsonWebKey {
    kid: String,
    kty: String,
}

#[derive(Deserialize)]
struct AzureKeyOperationResult {
    value: Secret,
}

impl AzureKeyVaultClient<'_> {
    pub(super) async fn encrypt(
        &self,
        plaintext: &[u8],
    ) -> Result<RemoteCiphertext, CloudKmsError> {
        let name = &self.key.name;
        let AzureKeyBundle { key } = parse_response(&self.call(name, None).await?)?;
        if !key.kty.starts_with("RSA") {
            return Err(CloudKmsError::NotRsa);
        }
        let (_, version) = split_version(&key.kid).ok_or(CloudKmsError::MalformedResponse)?;
        let path = format!("{name}/{version}/wrapkey");
        let wrapped = self.key_operation(&path, plaintext).await?;
        Ok(RemoteCiphertext {
            key: format!("{}/{version}", self.seal.key_name()),
            ciphertext: BASE64_URL.encode(&*wrapped),
        })
    }

    /// Uses the key name and version that are stored with the ciphertext, in the configured vault.
    pub(super) async fn decrypt(
        &self,
        encrypted: &RemoteCiphertext,
    ) -> Result<ZeroizingVec, CloudKmsError> {
        let (name, version) =
            split_version(&encrypted.key).ok_or(CloudKmsError::InvalidStoredKeyName)?;
        let wrapped = encoding::base64_url(&encrypted.ciphertext)
            .map_err(|_| CloudKmsError::MalformedResponse)?;
        self.key_operation(&format!("{name}/{version}/unwrapkey"), &wrapped)
            .await
    }

    /// Vault and OpenBao record only the key's version, and store the wrapped key as base64 text or
    /// as bytes.
    pub(super) async fn decrypt_imported(
        &self,
        version: &str,
        wrapped: &[u8],
    ) -> Result<ZeroizingVec, CloudKmsError> {
        if !is_path_segment(version) {
            return Err(CloudKmsError::InvalidStoredKeyName);
        }
        let text = str::from_utf8(wrapped).ok();
        let decoded = text.and_then(|text| encoding::base64_url(text).ok());
        let wrapped = decoded.as_deref().map_or(wrapped, Vec::as_slice);
        let path = format!("{}/{version}/unwrapkey", self.key.name);
        self.key_operation(&path, wrapped).await
    }

    async fn key_operation(&self, path: &str, value: &[u8]) -> Result<ZeroizingVec, CloudKmsError> {
        let value = Zeroizing::new(BASE64_URL.encode(value));
        let body = json_with_secret(&json!({ "alg": "RSA-OAEP-256" }), "value", &value);
        let result: AzureKeyOperationResult = parse_response(&self.call(path, Some(body)).await?)?;
        encoding::base64_url(result.value.reveal()).map_err(|_| CloudKmsError::MalformedResponse)
    }

    /// Sends a request for `path` below `/keys/`, and returns the response if it is successful.
    async fn call(
        &self,
        path: &str,
        body: Option<ZeroizingVec>,
    ) -> Result<OutboundResponse, CloudKmsError> {
        let endpoint = self.seal.endpoint.as_ref().unwrap_or(&self.key.vault_url);
        let url = format!("{endpoint}/keys/{path}?api-version=7.4");
        let token = || async {
            let defaults = EntraClient {
                authority: self.key.authority,
                tenant_id: "",
                client_id: "",
            };
            let credentials =
                AzureCredentials::from_host(defaults, &|name| self.seal.variable(name))?;
            credentials
                .access_token(&self.key.resource, now_secs())
                .await
        };

        let response = Box::pin(send_with_token(&url, body, token)).await?;
        if response.is_success() {
            return Ok(response);
        }

        let code = error_code(&response, &["/error/innererror/code", "/error/code"]);
        let cause = match code.as_str() {
            "KeyDisabled" => Some("the key version is disabled"),
            "ForbiddenByFirewall" | "ForbiddenByConnection" => {
                Some("the vault's network rules deny access")
            }
            _ if response.status == 403 => Some(
                "access is denied, or the key has expired; the seal needs the permissions get, \
                 wrapKey and unwrapKey",
            ),
            _ => None,
        };
        Err(rejection_error(&response, &code, cause))
    }
}

/// Extracts the name and the version from a key identifier, `https://VAULT/keys/NAME/VERSION`.
fn split_version(identifier: &str) -> Option<(&str, &str)> {
    let (name, version) = identifier.split_once("/keys/")?.1.split_once('/')?;
    (is_path_segment(name) && is_path_segment(version)).then_some((name, version))
}
