//! Finds the AWS credentials of the machine, for `auth/aws`, `auto_join`, backup buckets and the
//! `awskms` seal.
//!
//! Sources, in order: environment variables, profile files, web identity, container credentials,
//! IMDSv2. Callers with a configured key do not use these sources.
//!
//! Invariants
//! - Files and endpoints come only from the environment of the process, never from a mount's
//!   settings.
//! - If a configured source fails, that is an error: the next source would be a different identity.
//!   As in the SDKs, an access key with only one of its two variables, and an unreadable file of
//!   the default profile, count as not configured.
//! - Only [`CachedAwsCredentials`] caches. Token files are read for each fetch, because they are
//!   replaced while the server runs.
//! - No error holds a key or a token.

mod assume_role;
mod cache;
mod metadata;
mod profile;
#[cfg(test)]
mod tests;
mod web_identity;

use std::io;

use serde::Deserialize;
use strongroom_kit::{Secret, encoding};
use tokio::io::AsyncReadExt as _;
use zeroize::Zeroizing;

pub use self::{cache::CachedAwsCredentials, metadata::instance_region, profile::profile_region};
use super::{sigv4::SigV4Signer, xml};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::aws_credentials::*;
pub use crate::source::{CredentialsError, Environment};

/// Of a profile or token file, only this much is read.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// An access key. The serialized field names are those of the metadata services.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AwsCredentials {
    /// The public ID of the key.
    pub access_key_id: String,
    /// The secret that signs requests.
    pub secret_access_key: Secret,
    /// The session token of a temporary key.
    pub token: Option<Secret>,
}

/// An access key as a source returns it.
struct CredentialsWithExpiry {
    credentials: AwsCredentials,
    /// Unix time in seconds. `None` if the source states none.
    expires_at: Option<i64>,
}

impl From<AwsCredentials> for CredentialsWithExpiry {
    fn from(credentials: AwsCredentials) -> Self {
        Self {
            credentials,
            expires_at: None,
        }
    }
}

impl AwsCredentials {
    /// The credentials of the first source that is configured.
    ///
    /// # Errors
    /// That source fails, or there is none.
    pub async fn from_host(environment: Environment<'_>) -> Result<Self, CredentialsError> {
        Ok(Self::from_first_source(environment).await?.credentials)
    }

    async fn from_first_source(
        environment: Environment<'_>,
    ) -> Result<CredentialsWithExpiry, CredentialsError> {
        if let Some(credentials) = Self::from_variables(environment) {
            return Ok(credentials.into());
        }
        if let Some(credentials) = Box::pin(profile::load_credentials(environment)).await? {
            return Ok(credentials);
        }
        if let Some(role) = web_identity::WebIdentityRole::from_variables(environment)? {
            return Box::pin(role.assume(environment)).await;
        }
        match metadata::container_url(environment)? {
            Some(url) => Box::pin(metadata::container_credentials(environment, &url)).await,
            None => Box::pin(metadata::instance_credentials(environment)).await,
        }
    }

    fn from_variables(environment: Environment<'_>) -> Option<Self> {
        let variable_or_legacy =
            |name, legacy_name| environment(name).or_else(|| environment(legacy_name));
        let secret =
            |text: String| Secret::from(encoding::trimmed(&Zeroizing::new(text)).to_owned());
        Some(Self {
            access_key_id: encoding::trimmed(&variable_or_legacy(
                "AWS_ACCESS_KEY_ID",
                "AWS_ACCESS_KEY",
            )?)
            .to_owned(),
            secret_access_key: secret(variable_or_legacy(
                "AWS_SECRET_ACCESS_KEY",
                "AWS_SECRET_KEY",
            )?),
            token: environment("AWS_SESSION_TOKEN").map(secret),
        })
    }

    /// Parses the temporary key in STS's response to `action`.
    pub fn from_sts(response: &[u8], action: &str) -> Result<Self, String> {
        let root = format!("{action}Response");
        let result = format!("{action}Result");
        let field = |name: &str| {
            xml::text(response, &[&root, &result, "Credentials", name])
                .ok_or_else(|| format!("the response has no {name}"))
        };
        Ok(Self {
            access_key_id: field("AccessKeyId")?,
            secret_access_key: field("SecretAccessKey")?.into(),
            token: Some(field("SessionToken")?.into()),
        })
    }

    /// Returns a signer for requests to `service` in `region`.
    #[must_use]
    pub fn signer<'a>(&'a self, region: &'a str, service: &'a str) -> SigV4Signer<'a> {
        let token = self.token.as_ref().map(Secret::reveal);
        SigV4Signer {
            access_key: &self.access_key_id,
            secret_key: self.secret_access_key.reveal(),
            session_token: token.filter(|token| !token.is_empty()),
            region,
            service,
        }
    }
}

async fn read_file(path: &str) -> io::Result<Zeroizing<String>> {
    let mut text = Zeroizing::new(String::new());
    let file = tokio::fs::File::open(path).await?;
    file.take(MAX_FILE_BYTES).read_to_string(&mut text).await?;
    Ok(text)
}

async fn read_token(path: &str) -> Result<Zeroizing<String>, CredentialsError> {
    let unreadable = |error| {
        CredentialsError::Misconfigured(format!("reading the token file {path} failed: {error}"))
    };
    let text = read_file(path).await.map_err(unreadable)?;
    Ok(encoding::trimmed(&text).to_owned().into())
}
