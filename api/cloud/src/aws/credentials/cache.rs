//! Caches the machine's AWS credentials until shortly before they expire.

use std::sync::{Arc, LazyLock};

use strongroom_kit::fetch_cache::FetchCache;
use zeroize::Zeroizing;

use super::AwsCredentials;
use crate::{
    access_token::{self, Validity},
    source::{CredentialsError, Environment},
};

/// The variables that select an identity. Only callers that agree on them share credentials.
const IDENTITY_VARIABLES: [&str; 22] = [
    "AWS_ACCESS_KEY",
    "AWS_ACCESS_KEY_ID",
    "AWS_CONFIG_FILE",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_DEFAULT_PROFILE",
    "AWS_DEFAULT_REGION",
    "AWS_EC2_METADATA_DISABLED",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_STS",
    "AWS_PROFILE",
    "AWS_REGION",
    "AWS_ROLE_ARN",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SECRET_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "HOME",
];

static CACHE: LazyLock<FetchCache<CachedAwsCredentials, CredentialsError>> =
    LazyLock::new(|| FetchCache::new(100));

/// The machine's credentials, shared by the whole process.
pub struct CachedAwsCredentials {
    pub credentials: AwsCredentials,
    validity: Validity,
}

impl CachedAwsCredentials {
    /// Like [`AwsCredentials::from_host`]. If an early refresh fails, the cached credentials are
    /// used until shortly before they expire. `now` is Unix time in seconds.
    ///
    /// # Errors
    /// The source fails, and no valid credentials are cached.
    pub async fn from_host(
        environment: Environment<'_>,
        now: u64,
    ) -> Result<Arc<Self>, CredentialsError> {
        let values =
            IDENTITY_VARIABLES.map(|name| Zeroizing::new(environment(name).unwrap_or_default()));
        let key = values.each_ref().map(|value| value.as_str());
        let fetch = Box::pin(async {
            let sourced = AwsCredentials::from_first_source(environment).await?;
            let remaining = |expiry: i64| u64::try_from(expiry).unwrap_or(0).saturating_sub(now);
            Ok(Self {
                credentials: sourced.credentials,
                validity: Validity::new(sourced.expires_at.map(remaining)),
            })
        });
        access_token::get_or_fetch_in(&CACHE, |cached| &cached.validity, &key, fetch).await
    }

    /// Makes the next caller fetch new credentials. Call it when AWS rejects these.
    pub fn invalidate(&self) {
        self.validity.invalidate();
    }
}
