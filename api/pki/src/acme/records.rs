//! The stored accounts, orders and authorizations, and the owners of certificates.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strongroom_kit::{Cx, Failure, Kept};

use super::{
    directory::Directory,
    jws::Jwk,
    now,
    problem::{Kind, Problem, Refused},
};
use crate::{cert_store, time, x509};

/// An account.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) key: Jwk,
    /// `valid`, `deactivated` or `revoked`.
    pub(super) status: String,
    pub(super) contact: Vec<String>,
    /// Id of the binding that it was made by.
    pub(super) eab: Option<String>,
    /// Milliseconds since the Unix epoch.
    pub(super) created_ms: u64,
    /// The only directory that it is valid in, as `roles/web/acme/`. `None`: it was created at feature level 1, and is valid in all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) directory: Option<String>,
    /// When its binding was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) eab_created_ms: Option<u64>,
    /// When an operator revoked it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) revoked_ms: Option<u64>,
}

impl Account {
    /// When it was revoked, or else created, in seconds since the Unix epoch.
    pub(super) fn changed_at(&self) -> i64 {
        crate::time::seconds(self.revoked_ms.unwrap_or(self.created_ms))
    }

    pub(super) fn check_directory(&self, directory: &Directory) -> Result<(), Problem> {
        if self
            .directory
            .as_ref()
            .is_none_or(|own| *own == directory.path)
        {
            return Ok(());
        }
        let why = "the account belongs to a different ACME directory";
        Err(Problem::new(Kind::Malformed, why))
    }
}

impl Kept for Account {
    const FOLDER: &str = "acme/account";
}

/// Finds an account by its key.
#[derive(Serialize, Deserialize)]
pub(super) struct AccountKey {
    pub(super) account: String,
}

impl Kept for AccountKey {
    const FOLDER: &str = "acme/key";
}

/// A name that is asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identifier {
    /// `dns` or `ip`.
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) value: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) identifiers: Vec<Identifier>,
    /// Ids.
    pub(super) authorizations: Vec<String>,
    /// Seconds since the Unix epoch.
    pub(super) expires: i64,
    /// Of the certificate, once there is one.
    pub(super) serial: Option<String>,
    /// Id of who has signed it.
    pub(super) issuer: String,
    /// When the certificate expires. Not recorded at feature level 1: see [`Order::certificate_expiry`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) not_after: Option<i64>,
}

impl Order {
    /// `None`: it has no certificate, or that has expired and was removed before its expiry was recorded.
    pub(super) async fn certificate_expiry(&self, cx: Cx<'_>) -> Result<Option<i64>, Failure> {
        match (self.not_after, &self.serial) {
            (None, Some(serial)) => expiry_of(cx, serial).await,
            (recorded, _) => Ok(recorded),
        }
    }
}

impl Kept for Order {
    const FOLDER: &str = "acme/order";
}

/// What an account must prove of a name.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Authorization {
    pub(super) identifier: Identifier,
    /// Whether it is for all names below.
    pub(super) wildcard: bool,
    /// `pending`, `valid`, `invalid` or `deactivated`.
    pub(super) status: String,
    /// Seconds since the Unix epoch.
    pub(super) expires: i64,
    pub(super) challenges: Vec<Challenge>,
}

impl Authorization {
    pub(super) fn is_open(&self, cx: Cx<'_>) -> bool {
        self.status == "pending" && self.expires >= now(cx)
    }

    pub(super) fn is_processing(&self, cx: Cx<'_>) -> bool {
        self.is_open(cx) && self.challenges.iter().any(Challenge::is_processing)
    }
}

impl Kept for Authorization {
    const FOLDER: &str = "acme/authorization";
}

/// One way of proving it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Challenge {
    /// `http-01`, `dns-01` or `tls-alpn-01`.
    pub(super) kind: String,
    pub(super) token: String,
    /// `pending`, `valid` or `invalid`. See also [`Challenge::is_processing`].
    pub(super) status: String,
    /// When its validation ended or, until then, began, in milliseconds since the Unix epoch; 0: the client has not requested it.
    pub(super) validated_ms: u64,
    pub(super) error: Option<Value>,
}

/// Which account a certificate belongs to.
#[derive(Serialize, Deserialize)]
pub(super) struct Owner {
    pub(super) account: String,
}

impl Kept for Owner {
    const FOLDER: &str = "acme/certificate";
}

impl Challenge {
    /// Whether validation was requested and has no final result. Stored as `pending`, which every feature level can read.
    pub(super) fn is_processing(&self) -> bool {
        self.status == "pending" && self.validated_ms != 0
    }

    pub(super) fn json(&self, directory: &Directory, authorization: &str) -> Value {
        let url = directory.url(&format!("challenge/{authorization}/{}", self.kind));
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
                    time::of_ms(self.validated_ms).into(),
                );
            }
            if let Some(error) = &self.error {
                fields.insert("error".to_owned(), error.clone());
            }
        }
        body
    }
}

pub(super) fn place(account: &str, id: &str) -> String {
    [account, "/", id].concat()
}

/// An account's authorization, and its place.
pub(super) async fn authorization_of(
    cx: Cx<'_>,
    account: &str,
    id: &str,
) -> Result<(String, Authorization), Refused> {
    let place = place(account, id);
    let found = cx.store.get::<Authorization>(&place).await?;
    let why = "the account has no such authorization";
    let found = found.ok_or_else(|| Problem::new(Kind::Malformed, why))?;
    Ok((place, found))
}

/// When a stored certificate expires, in seconds since the Unix epoch.
pub(super) async fn expiry_of(cx: Cx<'_>, serial: &str) -> Result<Option<i64>, Failure> {
    let Some(der) = cert_store::find(cx, serial).await? else {
        return Ok(None);
    };
    let certificate = x509::certificate(&der).ok();
    Ok(certificate.map(|certificate| certificate.validity().not_after.timestamp()))
}

/// The challenge of this kind.
pub(super) fn challenge_of<'a>(
    authorization: &'a mut Authorization,
    kind: &str,
) -> Result<&'a mut Challenge, Refused> {
    let mut all = authorization.challenges.iter_mut();
    let found = all.find(|challenge| challenge.kind == kind);
    found.ok_or_else(|| Problem::new(Kind::Malformed, "no such challenge").into())
}
