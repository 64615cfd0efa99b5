//! Workload identity federation: exchanges a token from an external identity provider, read from a
//! file, for a Google access token (RFC 8693).

use serde::Deserialize;
use serde_json::{Map, Value};
use strongroom_kit::{RequestFields, Secret};

use super::{
    AccessToken, CLOUD_PLATFORM,
    CredentialsError::{self, Misconfigured},
    impersonation,
};
use crate::access_token::{self, read_file};

const STS_URL: &str = "https://sts.googleapis.com/v1/token";

#[derive(Deserialize)]
pub(super) struct ExternalAccount {
    audience: String,
    subject_token_type: String,
    token_url: Option<String>,
    service_account_impersonation_url: Option<String>,
    credential_source: SubjectTokenFile,
}

#[derive(Deserialize)]
struct SubjectTokenFile {
    file: String,
    #[serde(default)]
    format: SubjectTokenFormat,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SubjectTokenFormat {
    /// `text` or `json`.
    r#type: String,
    subject_token_field_name: String,
}

impl SubjectTokenFile {
    async fn read(&self) -> Result<Secret, CredentialsError> {
        let text = read_file(&self.file).await?;
        if self.format.r#type != "json" {
            return Ok(text);
        }
        let name = &self.format.subject_token_field_name;
        let fields = serde_json::from_str::<Map<_, _>>(text.reveal())
            .map(RequestFields::from)
            .ok();
        let token = fields
            .as_ref()
            .and_then(|fields| fields.get(name))
            .and_then(Value::as_str);
        let token = token.map(|token| token.to_owned().into());
        token.ok_or_else(|| Misconfigured(format!("{} has no JSON field {name:?}", self.file)))
    }
}

impl ExternalAccount {
    pub(super) async fn fetch(
        &self,
        scopes: &str,
        now: u64,
    ) -> Result<AccessToken, CredentialsError> {
        let subject_token = self.credential_source.read().await?;
        let impersonation_url = self.service_account_impersonation_url.as_deref();
        let fields = [
            (
                "grant_type",
                "urn:ietf:params:oauth:grant-type:token-exchange",
            ),
            ("audience", self.audience.as_str()),
            (
                "scope",
                impersonation_url.map_or(scopes, |_| CLOUD_PLATFORM),
            ),
            (
                "requested_token_type",
                "urn:ietf:params:oauth:token-type:access_token",
            ),
            ("subject_token", subject_token.reveal()),
            ("subject_token_type", self.subject_token_type.as_str()),
        ];

        let url = self.token_url.as_deref().unwrap_or(STS_URL);
        let token = access_token::fetch_with_grant("Google's STS", url, &fields, now).await?;
        match impersonation_url {
            Some(url) => impersonation::generate_token(url, &token, scopes, now).await,
            None => Ok(token),
        }
    }
}
