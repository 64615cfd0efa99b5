//! Credentials for Google's APIs: a given key, or the machine's Application Default Credentials.
//!
//! The machine's sources, in order: `GOOGLE_CREDENTIALS`, `GOOGLE_APPLICATION_CREDENTIALS`,
//! gcloud's `application_default_credentials.json`, the metadata server.
//!
//! Invariants
//! - JSON that is given to [`GoogleCredentials::from_json`] never makes the server read a file or
//!   run a program.
//! - If a configured source fails, that is an error: the next source would be a different identity.
//! - No error holds a key or a token.

mod external_account;
mod impersonation;
mod service_account;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use serde::{Deserialize, de::DeserializeOwned};
use strongroom_kit::{Secret, encoding, external_json};
use url::form_urlencoded::Serializer;

pub use self::impersonation::Impersonation;
use self::{
    CredentialsError::Misconfigured, external_account::ExternalAccount,
    service_account::ServiceAccount,
};
use crate::access_token::{self, read_file};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::google::*;
pub use crate::{
    access_token::AccessToken,
    source::{CredentialsError, Environment},
};

/// The scope of all Google Cloud APIs.
pub const CLOUD_PLATFORM: &str = "https://www.googleapis.com/auth/cloud-platform";
/// The domain of all of Google's APIs.
pub const DOMAIN: &str = "googleapis.com";
const TOKEN_URL: &str = "https://oauth2.googleapis.com/token";
const TOKEN_ENDPOINT_NAME: &str = "Google's token endpoint";
const METADATA_HOST: &str = "169.254.169.254";

/// A Google identity. Its tokens are cached for the whole process, so it can be created for each
/// use, which also rereads a credential file that has been replaced.
pub struct GoogleCredentials {
    source: GoogleCredentialSource,
    /// A hash of everything in `source`, which identifies its tokens in the cache.
    fingerprint: String,
}

enum GoogleCredentialSource {
    ServiceAccount(ServiceAccount),
    AuthorizedUser(AuthorizedUser),
    ExternalAccount(ExternalAccount),
    /// The host of the metadata server.
    MetadataServer(String),
}

/// The credential file that `gcloud auth application-default login` writes.
#[derive(Deserialize)]
struct AuthorizedUser {
    client_id: String,
    client_secret: Secret,
    refresh_token: Secret,
    token_uri: Option<String>,
}

#[derive(Deserialize)]
struct CredentialFileHeader {
    r#type: Option<String>,
}

/// The parser's own message is not used, because it quotes values.
fn parse_json<T: DeserializeOwned>(json: &str, expected: &str) -> Result<T, CredentialsError> {
    external_json::decode(json.as_bytes()).map_err(|_| Misconfigured(format!("not {expected}")))
}

impl GoogleCredentials {
    /// Parses JSON that may have come through the API: a service account key, or an
    /// `authorized_user`.
    ///
    /// # Errors
    /// It is neither. An `external_account` is rejected, because it names a local file and a server
    /// to send that file to.
    pub fn from_json(json: &str) -> Result<Self, CredentialsError> {
        let credentials = Self::from_trusted_json(json)?;
        if matches!(
            credentials.source,
            GoogleCredentialSource::ExternalAccount(_)
        ) {
            return Err(Misconfigured(
                "credentials of type external_account are accepted only from a file or the \
                 server's environment"
                    .to_owned(),
            ));
        }
        Ok(credentials)
    }

    /// Reads a credential file of the machine, which may also be an `external_account`.
    ///
    /// # Errors
    /// The file is unreadable, malformed, or of another type.
    pub async fn from_file(path: &str) -> Result<Self, CredentialsError> {
        let json = read_file(path).await?;
        Self::from_trusted_json(json.reveal())
            .map_err(|error| Misconfigured(format!("{path}: {error}")))
    }

    /// Selects the machine's first configured source, without sending a request.
    ///
    /// # Errors
    /// That source is unreadable or malformed.
    pub async fn from_host(environment: Environment<'_>) -> Result<Self, CredentialsError> {
        if let Some(json_or_path) = environment("GOOGLE_CREDENTIALS").map(Secret::from) {
            let json_or_path = encoding::trimmed(json_or_path.reveal());
            let credentials = if json_or_path.starts_with('{') {
                Self::from_trusted_json(json_or_path)
            } else {
                Self::from_file(json_or_path).await
            };
            return credentials
                .map_err(|error| Misconfigured(format!("GOOGLE_CREDENTIALS: {error}")));
        }

        if let Some(path) = environment("GOOGLE_APPLICATION_CREDENTIALS") {
            return Self::from_file(&path).await;
        }

        let gcloud_dir = environment("CLOUDSDK_CONFIG")
            .or_else(|| Some(format!("{}/.config/gcloud", environment("HOME")?)));
        if let Some(path) =
            gcloud_dir.map(|folder| format!("{folder}/application_default_credentials.json"))
            && tokio::fs::metadata(&path).await.is_ok()
        {
            return Self::from_file(&path).await;
        }

        let host = environment("GCE_METADATA_HOST").unwrap_or_else(|| METADATA_HOST.to_owned());
        Ok(Self {
            fingerprint: access_token::fingerprint(&["Google metadata", &host]),
            source: GoogleCredentialSource::MetadataServer(host),
        })
    }

    fn from_trusted_json(json: &str) -> Result<Self, CredentialsError> {
        let json = encoding::trimmed(json);
        let header: CredentialFileHeader = parse_json(json, "a JSON credential file")?;
        let source = match header.r#type.as_deref() {
            None | Some("service_account") => {
                GoogleCredentialSource::ServiceAccount(ServiceAccount::parse(json)?)
            }
            Some("authorized_user") => GoogleCredentialSource::AuthorizedUser(parse_json(
                json,
                "a complete authorized_user",
            )?),
            Some("external_account") => GoogleCredentialSource::ExternalAccount(parse_json(
                json,
                "a complete external_account with credential_source.file; other credential sources \
                 are not supported",
            )?),
            Some(_) => {
                return Err(Misconfigured(
                    "the credential type must be service_account, authorized_user or \
                     external_account"
                        .to_owned(),
                ));
            }
        };
        Ok(Self {
            source,
            fingerprint: access_token::fingerprint(&["Google JSON", json]),
        })
    }

    /// Whether this is the key of a service account.
    #[must_use]
    pub fn is_service_account_key(&self) -> bool {
        matches!(self.source, GoogleCredentialSource::ServiceAccount(_))
    }

    /// A token for `scopes`, which are separated by spaces. `now` is Unix time in seconds.
    ///
    /// # Errors
    /// The source rejects the credentials, or has an outage.
    pub async fn access_token(
        &self,
        scopes: &str,
        now: u64,
    ) -> Result<Arc<AccessToken>, CredentialsError> {
        self.delegated_token(scopes, "", now).await
    }

    /// As [`GoogleCredentials::access_token`], on behalf of the Workspace user `subject` unless
    /// that is empty.
    ///
    /// # Errors
    /// As for `access_token`, and if there is a `subject` but this is not the key of a service
    /// account.
    pub async fn delegated_token(
        &self,
        scopes: &str,
        subject: &str,
        now: u64,
    ) -> Result<Arc<AccessToken>, CredentialsError> {
        let fetch = Box::pin(self.fetch(scopes, subject, now));
        access_token::get_or_fetch(&[&self.fingerprint, scopes, subject], fetch).await
    }

    async fn fetch(
        &self,
        scopes: &str,
        subject: &str,
        now: u64,
    ) -> Result<AccessToken, CredentialsError> {
        match &self.source {
            GoogleCredentialSource::ServiceAccount(account) => {
                account.fetch(scopes, subject, now).await
            }
            _ if !subject.is_empty() => Err(Misconfigured(
                "domain-wide delegation requires a service account key or impersonation".to_owned(),
            )),
            GoogleCredentialSource::AuthorizedUser(user) => {
                let fields = [
                    ("grant_type", "refresh_token"),
                    ("client_id", user.client_id.as_str()),
                    ("client_secret", user.client_secret.reveal()),
                    ("refresh_token", user.refresh_token.reveal()),
                ];
                let url = user.token_uri.as_deref().unwrap_or(TOKEN_URL);
                access_token::fetch_with_grant(TOKEN_ENDPOINT_NAME, url, &fields, now).await
            }
            GoogleCredentialSource::ExternalAccount(account) => account.fetch(scopes, now).await,
            GoogleCredentialSource::MetadataServer(host) => {
                let query = Serializer::new(String::new())
                    .append_pair("scopes", &scopes.replace(' ', ","))
                    .finish();
                let url = format!(
                    "http://{host}/computeMetadata/v1/instance/service-accounts/default/token?{query}"
                );
                let source_name =
                    "no Google credentials in the environment or gcloud's file; metadata server";
                access_token::fetch_from_metadata(
                    source_name,
                    &url,
                    ("metadata-flavor", "Google"),
                    now,
                )
                .await
            }
        }
    }
}
