//! `encrypt` and `decrypt` of Google Cloud KMS, with their CRC32C checksums.
//!
//! Source: Cloud KMS REST reference, `projects.locations.keyRings.cryptoKeys`.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use crc32c::crc32c;
use serde::Deserialize;
use serde_json::{Value, json};
use strongroom_cloud::google::{CLOUD_PLATFORM, GoogleCredentials};
use strongroom_config::{CloudSealConfig, GoogleKmsKey};
use strongroom_kit::{Secret, ZeroizingVec, encoding, remote::OutboundResponse};
use strongroom_seal::hsm::RemoteCiphertext;
use zeroize::Zeroizing;

use super::{
    CloudKmsError, error_code, is_path_segment, json_with_secret, now_secs, parse_response,
    rejection_error, send_with_token,
};

const DEFAULT_ENDPOINT: &str = "https://cloudkms.googleapis.com";
/// Prevents the decryption of other applications' ciphertexts.
const ASSOCIATED_DATA: &[u8] = b"strongroom seal key";
/// The maximum number of attempts while the response fails its integrity check.
const MAX_ATTEMPTS: usize = 3;

pub(super) struct GoogleKmsClient<'a> {
    pub(super) seal: &'a CloudSealConfig,
    pub(super) key: &'a GoogleKmsKey,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct GoogleEncryptResponse {
    name: String,
    ciphertext: String,
    ciphertext_crc32c: Value,
    verified_plaintext_crc32c: bool,
    verified_additional_authenticated_data_crc32c: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct GoogleDecryptResponse {
    plaintext: Secret,
    plaintext_crc32c: Value,
}

impl GoogleKmsClient<'_> {
    pub(super) async fn encrypt(
        &self,
        plaintext: &[u8],
    ) -> Result<RemoteCiphertext, CloudKmsError> {
        for _ in 0..MAX_ATTEMPTS {
            let response = self.call(
                &self.key.path,
                "encrypt",
                "plaintext",
                plaintext,
                ASSOCIATED_DATA,
            );
            let response: GoogleEncryptResponse = parse_response(&response.await?)?;
            let is_verified = response.verified_plaintext_crc32c
                && response.verified_additional_authenticated_data_crc32c;
            if !is_verified
                || decode_verified(&response.ciphertext, &response.ciphertext_crc32c).is_none()
            {
                continue;
            }

            // The project is not compared: the response may have its number instead of its ID.
            let version = split_version(&response.name).filter(|(path, _)| *path == self.key.path);
            let (_, version) = version.ok_or(CloudKmsError::OtherKey)?;
            return Ok(RemoteCiphertext {
                key: format!("{}/cryptoKeyVersions/{version}", self.seal.key_name()),
                ciphertext: response.ciphertext,
            });
        }
        Err(CloudKmsError::Corrupted)
    }

    /// The request names the key; the ciphertext selects its version.
    pub(super) async fn decrypt(
        &self,
        encrypted: &RemoteCiphertext,
    ) -> Result<ZeroizingVec, CloudKmsError> {
        let (path, _) = split_version(&encrypted.key).ok_or(CloudKmsError::InvalidStoredKeyName)?;
        let ciphertext = encoding::base64(&encrypted.ciphertext)
            .map_err(|_| CloudKmsError::MalformedResponse)?;
        self.decrypt_with(&path, &ciphertext, ASSOCIATED_DATA).await
    }

    /// Vault and OpenBao use the configured key, without associated data.
    pub(super) async fn decrypt_imported(
        &self,
        wrapped: &[u8],
    ) -> Result<ZeroizingVec, CloudKmsError> {
        self.decrypt_with(&self.key.path, wrapped, &[]).await
    }

    async fn decrypt_with(
        &self,
        path: &str,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> Result<ZeroizingVec, CloudKmsError> {
        for _ in 0..MAX_ATTEMPTS {
            let response = self.call(path, "decrypt", "ciphertext", ciphertext, associated_data);
            let response: GoogleDecryptResponse = parse_response(&response.await?)?;
            if let Some(plaintext) =
                decode_verified(response.plaintext.reveal(), &response.plaintext_crc32c)
            {
                return Ok(plaintext);
            }
        }
        Err(CloudKmsError::Corrupted)
    }

    /// Sends `data` as `field` to the key at `path` in the configured project, and returns a
    /// successful response.
    async fn call(
        &self,
        path: &str,
        operation: &str,
        field: &str,
        data: &[u8],
        associated_data: &[u8],
    ) -> Result<OutboundResponse, CloudKmsError> {
        let endpoint = self.seal.endpoint.as_deref().unwrap_or(DEFAULT_ENDPOINT);
        let url = format!(
            "{endpoint}/v1/projects/{}/{path}:{operation}",
            self.key.project
        );
        let fields = json!({
            format!("{field}Crc32c"): crc32c(data).to_string(),
            "additionalAuthenticatedData": BASE64.encode(associated_data),
            "additionalAuthenticatedDataCrc32c": crc32c(associated_data).to_string(),
        });
        let body = json_with_secret(&fields, field, &Zeroizing::new(BASE64.encode(data)));

        let token = || async {
            let environment = |name: &str| self.seal.variable(name);
            let credentials = GoogleCredentials::from_host(&environment).await?;
            credentials.access_token(CLOUD_PLATFORM, now_secs()).await
        };
        let response = Box::pin(send_with_token(&url, Some(body), token)).await?;
        if response.is_success() {
            return Ok(response);
        }

        let code = error_code(&response, &["/error/status"]);
        let cause = match code.as_str() {
            "PERMISSION_DENIED" => {
                Some("access is denied; the seal needs roles/cloudkms.cryptoKeyEncrypterDecrypter")
            }
            "FAILED_PRECONDITION" => Some(
                "the key version is disabled or destroyed, or is not a symmetric encryption key",
            ),
            "INVALID_ARGUMENT" => Some(
                "the key in the configured project did not encrypt this data, or the request was \
                 corrupted",
            ),
            _ => None,
        };
        Err(rejection_error(&response, &code, cause))
    }
}

/// Splits the name of a key version into the key's path within its project, and the version.
fn split_version(name: &str) -> Option<(String, &str)> {
    let parts: Vec<_> = name.split('/').collect();
    let [
        "projects",
        _,
        "locations",
        location,
        "keyRings",
        ring,
        "cryptoKeys",
        key,
        "cryptoKeyVersions",
        version,
    ] = *parts
    else {
        return None;
    };

    if ![location, ring, key, version]
        .into_iter()
        .all(is_path_segment)
    {
        return None;
    }
    let path = format!("locations/{location}/keyRings/{ring}/cryptoKeys/{key}");
    Some((path, version))
}

/// Decodes `base64`, and returns the bytes if they match `checksum`. JSON encodes a 64-bit integer
/// as a string or a number.
fn decode_verified(base64: &str, checksum: &Value) -> Option<ZeroizingVec> {
    let checksum = checksum
        .as_u64()
        .or_else(|| checksum.as_str()?.parse().ok())?;
    let bytes = encoding::base64(base64).ok();
    bytes.filter(|bytes| u64::from(crc32c(bytes)) == checksum)
}
