//! The stored accounts, orders and authorizations, and the owners of certificates.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strongroom_kit::{Cx, Failure, StoredRecord};

use super::{
    directory::AcmeDirectory,
    jws::AcmeJwk,
    now_secs,
    problem::{AcmeError, AcmeProblem, AcmeProblemType},
};
use crate::{cert_store, time, x509};

/// A stored ACME account.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct AcmeAccountRecord {
    pub(super) key: AcmeJwk,
    /// `valid`, `deactivated` or `revoked`.
    pub(super) status: String,
    pub(super) contact: Vec<String>,
    /// ID of the external account binding (EAB) key with which the account was created.
    pub(super) eab: Option<String>,
    /// Milliseconds since the Unix epoch.
    pub(super) created_ms: u64,
    /// The only directory in which the account is valid, such as `roles/web/acme/`. `None`: it was
    /// created at feature level 1, and is valid in all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) directory: Option<String>,
    /// Creation time of the EAB key, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) eab_created_ms: Option<u64>,
    /// When an operator revoked the account, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) revoked_ms: Option<u64>,
}

impl AcmeAccountRecord {
    /// When the account was revoked, or else created, in seconds since the Unix epoch.
    pub(super) fn revoked_or_created_secs(&self) -> i64 {
        crate::time::ms_to_secs(self.revoked_ms.unwrap_or(self.created_ms))
    }

    /// Fails unless the account is valid in `directory`.
    pub(super) fn check_directory(&self, directory: &AcmeDirectory) -> Result<(), AcmeProblem> {
        if self
            .directory
            .as_ref()
            .is_none_or(|account_directory| *account_directory == directory.path)
        {
            return Ok(());
        }
        let detail = "the account belongs to a different ACME directory";
        Err(AcmeProblem::new(AcmeProblemType::Malformed, detail))
    }
}

impl StoredRecord for AcmeAccountRecord {
    const FOLDER: &str = "acme/account";
}

/// Maps the thumbprint of an account key to the account's ID.
#[derive(Serialize, Deserialize)]
pub(super) struct AcmeAccountKeyIndex {
    /// ID of the account.
    pub(super) account: String,
}

impl StoredRecord for AcmeAccountKeyIndex {
    const FOLDER: &str = "acme/key";
}

/// A DNS name or IP address in an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AcmeIdentifier {
    /// `dns` or `ip`.
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) value: String,
}

/// A request for one certificate, stored under [`order_or_authorization_path`].
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct AcmeOrder {
    pub(super) identifiers: Vec<AcmeIdentifier>,
    /// IDs of the order's authorizations.
    pub(super) authorizations: Vec<String>,
    /// When the order itself expires, in seconds since the Unix epoch.
    pub(super) expires: i64,
    /// Serial number of the certificate, once it is issued.
    pub(super) serial: Option<String>,
    /// ID of the issuer that signed the certificate. Empty until then.
    pub(super) issuer: String,
    /// When the certificate expires, in seconds since the Unix epoch. Not recorded at feature level
    /// 1: see [`AcmeOrder::certificate_expiry`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) not_after: Option<i64>,
}

impl AcmeOrder {
    /// When the order's certificate expires. `None`: there is no certificate, or its expiry was not
    /// recorded and tidy has removed the certificate.
    pub(super) async fn certificate_expiry(&self, cx: Cx<'_>) -> Result<Option<i64>, Failure> {
        match (self.not_after, &self.serial) {
            (None, Some(serial)) => stored_certificate_expiry(cx, serial).await,
            (recorded, _) => Ok(recorded),
        }
    }
}

impl StoredRecord for AcmeOrder {
    const FOLDER: &str = "acme/order";
}

/// The challenges by which an account can prove control of one identifier.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct AcmeAuthorization {
    pub(super) identifier: AcmeIdentifier,
    /// Whether the order asked for the wildcard name `*.{identifier}`.
    pub(super) wildcard: bool,
    /// `pending`, `valid`, `invalid` or `deactivated`.
    pub(super) status: String,
    /// Seconds since the Unix epoch.
    pub(super) expires: i64,
    pub(super) challenges: Vec<AcmeChallenge>,
}

impl AcmeAuthorization {
    pub(super) fn is_pending(&self, cx: Cx<'_>) -> bool {
        self.status == "pending" && self.expires >= now_secs(cx)
    }

    pub(super) fn is_processing(&self, cx: Cx<'_>) -> bool {
        self.is_pending(cx) && self.challenges.iter().any(AcmeChallenge::is_processing)
    }
}

impl StoredRecord for AcmeAuthorization {
    const FOLDER: &str = "acme/authorization";
}

/// One method of proving control of an identifier.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct AcmeChallenge {
    /// `http-01`, `dns-01` or `tls-alpn-01`.
    pub(super) kind: String,
    /// The random value from which the client computes its response (RFC 8555 §8.1). Not a Vault
    /// token.
    pub(super) token: String,
    /// `pending`, `valid` or `invalid`. See also [`AcmeChallenge::is_processing`].
    pub(super) status: String,
    /// A time in milliseconds since the Unix epoch: at first when the client requested validation,
    /// then when the first attempt failed, and finally when the challenge became `valid` or
    /// `invalid`. 0: the client has not requested validation.
    pub(super) validated_ms: u64,
    /// The problem document of the last attempt, if it failed.
    pub(super) error: Option<Value>,
}

/// The ID of the account that ordered a certificate, stored under the certificate's serial number.
#[derive(Serialize, Deserialize)]
pub(super) struct AcmeCertificateOwner {
    /// ID of the account.
    pub(super) account: String,
}

impl StoredRecord for AcmeCertificateOwner {
    const FOLDER: &str = "acme/certificate";
}

impl AcmeChallenge {
    /// Whether validation was requested and has no final result. Stored as `pending`, which every
    /// feature level can read.
    pub(super) fn is_processing(&self) -> bool {
        self.status == "pending" && self.validated_ms != 0
    }

    pub(super) fn to_json(&self, directory: &AcmeDirectory, authorization_id: &str) -> Value {
        let url = directory.url(&format!("challenge/{authorization_id}/{}", self.kind));
        let mut body = json!({
            "type": self.kind,
            "url": url,
            "status": if self.is_processing() { "processing" } else { self.status.as_str() },
            "token": self.token,
        });
        if let Value::Object(fields) = &mut body {
            if self.status == "valid" {
                fields.insert(
                    "validated".to_owned(),
                    time::ms_to_rfc3339(self.validated_ms).into(),
                );
            }
            if let Some(error) = &self.error {
                fields.insert("error".to_owned(), error.clone());
            }
        }
        body
    }
}

/// The record name of an account's order or authorization: `ACCOUNT/ID`.
pub(super) fn order_or_authorization_path(account_id: &str, id: &str) -> String {
    [account_id, "/", id].concat()
}

/// Loads an authorization of an account, and returns it with its record name.
pub(super) async fn load_authorization(
    cx: Cx<'_>,
    account_id: &str,
    id: &str,
) -> Result<(String, AcmeAuthorization), AcmeError> {
    let path = order_or_authorization_path(account_id, id);
    let authorization = cx.store.get::<AcmeAuthorization>(&path).await?;
    let detail = "the account has no such authorization";
    let authorization =
        authorization.ok_or_else(|| AcmeProblem::new(AcmeProblemType::Malformed, detail))?;
    Ok((path, authorization))
}

/// When a stored certificate expires, in seconds since the Unix epoch.
pub(super) async fn stored_certificate_expiry(
    cx: Cx<'_>,
    serial: &str,
) -> Result<Option<i64>, Failure> {
    let Some(der) = cert_store::get(cx, serial).await? else {
        return Ok(None);
    };
    let certificate = x509::parse_certificate(&der).ok();
    Ok(certificate.map(|certificate| certificate.validity().not_after.timestamp()))
}

/// Returns the authorization's challenge of this type.
pub(super) fn find_challenge<'a>(
    authorization: &'a mut AcmeAuthorization,
    challenge_type: &str,
) -> Result<&'a mut AcmeChallenge, AcmeError> {
    let mut challenges = authorization.challenges.iter_mut();
    let matching = challenges.find(|challenge| challenge.kind == challenge_type);
    matching.ok_or_else(|| AcmeProblem::new(AcmeProblemType::Malformed, "no such challenge").into())
}
