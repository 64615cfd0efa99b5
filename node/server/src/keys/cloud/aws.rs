//! `Encrypt` and `Decrypt` of AWS KMS.
//!
//! Source: AWS Key Management Service API Reference.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde::Deserialize;
use serde_json::{Value, json};
use strongroom_cloud::{
    aws::{
        credentials::{Credentials, instance_region, profile_region},
        partition as aws_partition,
    },
    source::CredentialsError,
};
use strongroom_config::{AwsKey, CloudSeal};
use strongroom_kit::{
    Secret, Text, encoding,
    remote::{Response, Retry},
};
use strongroom_seal::hsm::Encrypted;
use zeroize::Zeroizing;

use super::{
    INVALID_RECORD, MALFORMED, describe, error_code, is_segment, no_credentials, now, parse,
    with_secret,
};

const DEFAULT_REGION: &str = "us-east-1";
const EXPIRED: &str = "ExpiredTokenException";
const THROTTLED: &str = "ThrottlingException";
const RETRY: Retry = Retry {
    is_transient: |response| {
        response.is_transient() || (!response.is_success() && code(response) == THROTTLED)
    },
    ..Retry::DEFAULT
};

pub(super) struct Aws<'a> {
    pub(super) seal: &'a CloudSeal,
    pub(super) key: &'a AwsKey,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EncryptResponse {
    key_id: String,
    ciphertext_blob: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DecryptResponse {
    plaintext: Secret,
}

/// The ARN of a key or an alias.
struct Arn<'a> {
    partition: &'a str,
    region: &'a str,
    account: &'a str,
    resource: &'a str,
}

impl<'a> Arn<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let parts: Vec<_> = text.split(':').collect();
        let ["arn", partition, "kms", region, account, resource] = *parts else {
            return None;
        };
        let is_plain = [partition, region, account].into_iter().all(is_segment);
        is_plain.then_some(Self {
            partition,
            region,
            account,
            resource,
        })
    }

    fn of_key(text: &'a str) -> Option<Self> {
        Self::parse(text).filter(|arn| arn.resource.strip_prefix("key/").is_some_and(is_segment))
    }

    /// The ARN of this key in `region`: that of its replica, if it is a multi-Region key.
    fn in_region(&self, region: &str) -> Result<String, String> {
        if self.region != region && !self.resource.starts_with("key/mrk-") {
            return Err(format!(
                "the key is in the region {}, and the seal uses {region}",
                self.region
            ));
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

impl Aws<'_> {
    pub(super) async fn encrypt(&self, plaintext: &[u8]) -> Result<Encrypted, String> {
        let plaintext = Zeroizing::new(BASE64.encode(plaintext));
        let region = self.region().await?;
        let key = name_in_region(&self.key.id, &region)?;
        let body = with_secret(&fields(&key), "Plaintext", &plaintext);
        let response: EncryptResponse = parse(&self.call(&region, "Encrypt", body).await?)?;
        Arn::of_key(&response.key_id).ok_or(MALFORMED)?;
        Ok(Encrypted {
            key: response.key_id,
            ciphertext: response.ciphertext_blob,
        })
    }

    pub(super) async fn decrypt(&self, encrypted: &Encrypted) -> Result<Text, String> {
        let arn = Arn::of_key(&encrypted.key).ok_or(INVALID_RECORD)?;
        let region = self.region().await?;
        let fields = fields(&arn.in_region(&region)?);
        self.decrypt_with(&region, fields, &encrypted.ciphertext)
            .await
    }

    /// Vault and OpenBao use no encryption context, and record the key's ARN.
    pub(super) async fn decrypt_imported(
        &self,
        key_id: &str,
        wrapped: &[u8],
    ) -> Result<Text, String> {
        let arn = Arn::of_key(key_id).ok_or(INVALID_RECORD)?;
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
    ) -> Result<Text, String> {
        if let Some(fields) = body.as_object_mut() {
            fields.insert("CiphertextBlob".to_owned(), json!(ciphertext));
        }
        let body = body.to_string().into_bytes().into();
        let response: DecryptResponse = parse(&self.call(region, "Decrypt", body).await?)?;
        encoding::base64(response.plaintext.reveal()).map_err(|_| MALFORMED.to_owned())
    }

    async fn region(&self) -> Result<String, String> {
        let of_arn = || Arn::parse(&self.key.id).map(|arn| arn.region.to_owned());
        if let Some(region) = self.key.region.clone().or_else(of_arn) {
            return Ok(region);
        }
        let environment = |name: &str| self.seal.variable(name);
        if let Some(region) = profile_region(&environment).await {
            return Ok(region);
        }
        match Box::pin(instance_region(&environment)).await {
            Ok(region) => Ok(region),
            Err(CredentialsError::Misconfigured(_)) => Ok(DEFAULT_REGION.to_owned()),
            Err(CredentialsError::Unavailable(why)) => Err(format!("the region is unknown: {why}")),
        }
    }

    async fn credentials(&self, region: &str) -> Result<Credentials, CredentialsError> {
        let environment = |name: &str| match name {
            "AWS_REGION" => Some(region.to_owned()),
            name => self.seal.variable(name),
        };
        let own = Credentials::of_host(&environment).await?;
        match &self.key.role_arn {
            Some(role) => own.assume_role(role, region, &environment, now()).await,
            None => Ok(own),
        }
    }

    /// A successful response. If the credentials have expired, the request is repeated once with new ones.
    async fn call(&self, region: &str, operation: &str, body: Text) -> Result<Response, String> {
        let url = self.seal.endpoint.clone();
        let url = url.or_else(|| self.seal.variable("AWS_ENDPOINT_URL_KMS"));
        let url = url.or_else(|| self.seal.variable("AWS_ENDPOINT_URL"));
        let url = url.map_or_else(|| aws_partition::endpoint("kms", region), Ok)?;
        let (target, mut is_repeated) = (format!("TrentService.{operation}"), false);
        loop {
            let credentials = Box::pin(self.credentials(region)).await;
            let credentials = credentials.map_err(|error| no_credentials(&error))?;
            let signer = credentials.signer(region, "kms");
            let response =
                Box::pin(signer.post_json(&url, &target, body.clone(), now(), RETRY)).await?;
            if response.is_success() {
                return Ok(response);
            }
            let code = code(&response);
            if code != EXPIRED || std::mem::replace(&mut is_repeated, true) {
                return Err(describe(&response, &code, cause(&code)));
            }
        }
    }
}

/// What `region` calls the configured key: KMS rejects an ARN of another region.
fn name_in_region(id: &str, region: &str) -> Result<String, String> {
    Arn::parse(id).map_or_else(|| Ok(id.to_owned()), |arn| arn.in_region(region))
}

/// The context keeps other applications' ciphertexts from being decrypted, and shows in CloudTrail.
fn fields(key: &str) -> Value {
    json!({ "KeyId": key, "EncryptionContext": { "strongroom": "seal-key" } })
}

fn code(response: &Response) -> String {
    error_code(response, &["/__type"])
}

fn cause(code: &str) -> Option<&'static str> {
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
        EXPIRED => "the credentials have expired",
        THROTTLED => "requests are throttled",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::{Arn, name_in_region};

    #[test]
    fn a_configured_arn_is_sent_only_to_its_region() {
        let sent = |id: &str| name_in_region(id, "us-east-2");
        for id in ["alias/a", "mrk-1", "arn:aws:kms:us-east-2:1:alias/a"] {
            assert_eq!(sent(id).unwrap(), id);
        }
        assert_eq!(
            sent("arn:aws:kms:eu-west-1:1:key/mrk-1").unwrap(),
            "arn:aws:kms:us-east-2:1:key/mrk-1"
        );
        let error = sent("arn:aws:kms:eu-west-1:1:key/1").unwrap_err();
        assert!(error.contains("in the region eu-west-1"), "{error}");
    }

    #[test]
    fn only_a_multi_region_key_is_used_in_another_region() {
        let moved = |id: &str| {
            let arn = format!("arn:aws:kms:eu-west-1:1:{id}");
            Arn::of_key(&arn).map(|arn| arn.in_region("us-east-2"))
        };
        assert_eq!(
            moved("key/mrk-1").unwrap().unwrap(),
            "arn:aws:kms:us-east-2:1:key/mrk-1"
        );
        assert!(moved("key/1").unwrap().unwrap_err().contains("eu-west-1"));
        assert!(moved("alias/a").is_none());
    }
}
