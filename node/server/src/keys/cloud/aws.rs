//! `Encrypt` and `Decrypt` of AWS KMS.
//!
//! Source: AWS Key Management Service API Reference.
//!
//! `seal.variable` returns an environment variable, or the setting of the `seal` stanza that
//! replaces it.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde::Deserialize;
use serde_json::{Value, json};
use strongroom_cloud::{
    aws::{
        credentials::{AwsCredentials, instance_region, profile_region},
        partition as aws_partition,
    },
    source::CredentialsError,
};
use strongroom_config::{AwsKmsKey, CloudSealConfig};
use strongroom_kit::{
    Secret, ZeroizingVec, encoding,
    remote::{OutboundResponse, Retry},
};
use strongroom_seal::hsm::RemoteCiphertext;
use zeroize::Zeroizing;

use super::{
    CloudKmsError, error_code, is_path_segment, json_with_secret, now_secs, parse_response,
    rejection_error,
};

const DEFAULT_REGION: &str = "us-east-1";
const EXPIRED_TOKEN_CODE: &str = "ExpiredTokenException";
const THROTTLING_CODE: &str = "ThrottlingException";
const RETRY: Retry = Retry {
    is_transient: |response| {
        response.is_transient()
            || (!response.is_success() && aws_error_code(response) == THROTTLING_CODE)
    },
    ..Retry::DEFAULT
};

pub(super) struct AwsKmsClient<'a> {
    pub(super) seal: &'a CloudSealConfig,
    pub(super) key: &'a AwsKmsKey,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AwsEncryptResponse {
    key_id: String,
    ciphertext_blob: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AwsDecryptResponse {
    plaintext: Secret,
}

/// The ARN of a key or an alias.
struct KmsArn<'a> {
    partition: &'a str,
    region: &'a str,
    account: &'a str,
    resource: &'a str,
}

impl<'a> KmsArn<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let parts: Vec<_> = text.split(':').collect();
        let ["arn", partition, "kms", region, account, resource] = *parts else {
            return None;
        };
        let is_valid = [partition, region, account]
            .into_iter()
            .all(is_path_segment);
        is_valid.then_some(Self {
            partition,
            region,
            account,
            resource,
        })
    }

    fn parse_key_arn(text: &'a str) -> Option<Self> {
        Self::parse(text).filter(|arn| {
            arn.resource
                .strip_prefix("key/")
                .is_some_and(is_path_segment)
        })
    }

    /// Returns the ARN of this key in `region`: that of its replica, if it is a multi-Region key.
    fn in_region(&self, region: &str) -> Result<String, CloudKmsError> {
        if self.region != region && !self.resource.starts_with("key/mrk-") {
            return Err(CloudKmsError::OtherRegion {
                key_region: self.region.to_owned(),
                seal_region: region.to_owned(),
            });
        }
        let Self {
            partition,
            account,
            resource,
            ..
        } = self;
        Ok(format!("arn:{partition}:kms:{region}:{account}:{resource}"))
    }
}

impl AwsKmsClient<'_> {
    pub(super) async fn encrypt(
        &self,
        plaintext: &[u8],
    ) -> Result<RemoteCiphertext, CloudKmsError> {
        let plaintext = Zeroizing::new(BASE64.encode(plaintext));
        let region = self.region().await?;
        let key = key_id_in_region(&self.key.id, &region)?;
        let body = json_with_secret(&request_fields(&key), "Plaintext", &plaintext);
        let response: AwsEncryptResponse =
            parse_response(&self.call(&region, "Encrypt", body).await?)?;
        KmsArn::parse_key_arn(&response.key_id).ok_or(CloudKmsError::MalformedResponse)?;
        Ok(RemoteCiphertext {
            key: response.key_id,
            ciphertext: response.ciphertext_blob,
        })
    }

    pub(super) async fn decrypt(
        &self,
        encrypted: &RemoteCiphertext,
    ) -> Result<ZeroizingVec, CloudKmsError> {
        let arn =
            KmsArn::parse_key_arn(&encrypted.key).ok_or(CloudKmsError::InvalidStoredKeyName)?;
        let region = self.region().await?;
        let fields = request_fields(&arn.in_region(&region)?);
        self.decrypt_with(&region, fields, &encrypted.ciphertext)
            .await
    }

    /// Vault and OpenBao use no encryption context, and record the key's ARN.
    pub(super) async fn decrypt_imported(
        &self,
        key_id: &str,
        wrapped: &[u8],
    ) -> Result<ZeroizingVec, CloudKmsError> {
        let arn = KmsArn::parse_key_arn(key_id).ok_or(CloudKmsError::InvalidStoredKeyName)?;
        let region = self.region().await?;
        let fields = json!({ "KeyId": arn.in_region(&region)? });
        self.decrypt_with(&region, fields, &BASE64.encode(wrapped))
            .await
    }

    async fn decrypt_with(
        &self,
        region: &str,
        mut body: Value,
        ciphertext: &str,
    ) -> Result<ZeroizingVec, CloudKmsError> {
        if let Some(fields) = body.as_object_mut() {
            fields.insert("CiphertextBlob".to_owned(), json!(ciphertext));
        }
        let body = body.to_string().into_bytes().into();
        let response: AwsDecryptResponse =
            parse_response(&self.call(region, "Decrypt", body).await?)?;
        encoding::base64(response.plaintext.reveal()).map_err(|_| CloudKmsError::MalformedResponse)
    }

    async fn region(&self) -> Result<String, CloudKmsError> {
        let region_from_arn = || KmsArn::parse(&self.key.id).map(|arn| arn.region.to_owned());
        if let Some(region) = self.key.region.clone().or_else(region_from_arn) {
            return Ok(region);
        }
        let environment = |name: &str| self.seal.variable(name);
        if let Some(region) = profile_region(&environment).await {
            return Ok(region);
        }
        match Box::pin(instance_region(&environment)).await {
            Ok(region) => Ok(region),
            Err(CredentialsError::Misconfigured(_)) => Ok(DEFAULT_REGION.to_owned()),
            Err(error @ CredentialsError::Unavailable(_)) => {
                Err(CloudKmsError::UnknownRegion(error))
            }
        }
    }

    async fn credentials(&self, region: &str) -> Result<AwsCredentials, CredentialsError> {
        let environment = |name: &str| match name {
            "AWS_REGION" => Some(region.to_owned()),
            name => self.seal.variable(name),
        };
        let host_credentials = AwsCredentials::from_host(&environment).await?;
        match &self.key.role_arn {
            Some(role) => {
                host_credentials
                    .assume_role(role, region, &environment, now_secs())
                    .await
            }
            None => Ok(host_credentials),
        }
    }

    /// Calls `operation`, and returns the response if it is successful. If the credentials have
    /// expired, the request is retried once with new ones.
    async fn call(
        &self,
        region: &str,
        operation: &str,
        body: ZeroizingVec,
    ) -> Result<OutboundResponse, CloudKmsError> {
        let configured_url = self
            .seal
            .endpoint
            .clone()
            .or_else(|| self.seal.variable("AWS_ENDPOINT_URL_KMS"))
            .or_else(|| self.seal.variable("AWS_ENDPOINT_URL"));
        let url = match configured_url {
            Some(url) => url,
            None => aws_partition::endpoint("kms", region).map_err(CloudKmsError::SendToAws)?,
        };
        let target = format!("TrentService.{operation}");

        let mut has_retried = false;
        loop {
            let credentials = Box::pin(self.credentials(region)).await?;
            let signer = credentials.signer(region, "kms");
            let response =
                Box::pin(signer.post_json(&url, &target, body.clone(), now_secs(), RETRY)).await;
            let response = response.map_err(CloudKmsError::SendToAws)?;
            if response.is_success() {
                return Ok(response);
            }

            let code = aws_error_code(&response);
            if code != EXPIRED_TOKEN_CODE || has_retried {
                return Err(rejection_error(&response, &code, explain_error_code(&code)));
            }
            has_retried = true;
        }
    }
}

/// Returns the configured key's ID for use in `region`: KMS rejects an ARN of another region.
fn key_id_in_region(id: &str, region: &str) -> Result<String, CloudKmsError> {
    KmsArn::parse(id).map_or_else(|| Ok(id.to_owned()), |arn| arn.in_region(region))
}

/// The encryption context prevents the decryption of other applications' ciphertexts, and appears
/// in CloudTrail.
fn request_fields(key: &str) -> Value {
    json!({ "KeyId": key, "EncryptionContext": { "strongroom": "seal-key" } })
}

fn aws_error_code(response: &OutboundResponse) -> String {
    error_code(response, &["/__type"])
}

fn explain_error_code(code: &str) -> Option<&'static str> {
    Some(match code {
        "AccessDeniedException" => "access is denied; the seal needs kms:Encrypt and kms:Decrypt",
        "DisabledException" => "the key is disabled",
        "KMSInvalidStateException" => "the key is pending deletion or otherwise unusable",
        "NotFoundException" => "the key was not found",
        "InvalidKeyUsageException" | "ValidationException" => {
            "the key must be a symmetric encryption key"
        }
        "IncorrectKeyException" | "InvalidCiphertextException" => {
            "the key did not encrypt this data"
        }
        "UnrecognizedClientException" | "InvalidSignatureException" => {
            "the credentials were rejected, or this node's clock is wrong"
        }
        EXPIRED_TOKEN_CODE => "the credentials have expired",
        THROTTLING_CODE => "requests are throttled",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::{KmsArn, key_id_in_region};

    #[test]
    fn a_configured_arn_of_another_region_is_rejected_unless_the_key_is_multi_region() {
        let sent = |id: &str| key_id_in_region(id, "us-east-2");
        for id in ["alias/a", "mrk-1", "arn:aws:kms:us-east-2:1:alias/a"] {
            assert_eq!(sent(id).unwrap(), id);
        }
        assert_eq!(
            sent("arn:aws:kms:eu-west-1:1:key/mrk-1").unwrap(),
            "arn:aws:kms:us-east-2:1:key/mrk-1"
        );
        let error = sent("arn:aws:kms:eu-west-1:1:key/1")
            .unwrap_err()
            .to_string();
        assert!(error.contains("in the region eu-west-1"), "{error}");
    }

    #[test]
    fn only_a_multi_region_key_is_used_in_another_region() {
        let moved = |id: &str| {
            let arn = format!("arn:aws:kms:eu-west-1:1:{id}");
            KmsArn::parse_key_arn(&arn).map(|arn| arn.in_region("us-east-2"))
        };
        assert_eq!(
            moved("key/mrk-1").unwrap().unwrap(),
            "arn:aws:kms:us-east-2:1:key/mrk-1"
        );
        let error = moved("key/1").unwrap().unwrap_err().to_string();
        assert!(error.contains("eu-west-1"), "{error}");
        assert!(moved("alias/a").is_none());
    }
}
