//! The state of a library's service account, and the rotation of its password.

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use strongroom_external::rotation::{
    ChangeError, CredentialChange, CredentialKind, RotatedCredential, RotationLock, Rotator,
};
use strongroom_kit::{Caller, Cx, Failure, Secret, StoredRecord, case::Case as _, record};

use crate::ldap::{
    claims,
    config::LdapEngineConfig,
    directory::{LdapAccount, LdapDirectory, PasswordAttempt},
    password_check,
};

#[derive(Serialize, Deserialize)]
pub(super) struct LibraryAccount {
    /// The name as it was spelled when the account was added, which also names its rotations.
    pub(super) username: String,
    /// Empty until the first rotation.
    pub(super) password: Secret,
    /// When the password was set, or an imported one was tested, in milliseconds since the Unix
    /// epoch. 0 until then.
    #[serde(default)]
    pub(super) confirmed_ms: u64,
    pub(super) check_out: Option<LibraryCheckOut>,
}

impl StoredRecord for LibraryAccount {
    const FOLDER: &str = "library-account";
    const WRAPPED: bool = true;
}

#[derive(Serialize, Deserialize)]
pub(super) struct LibraryCheckOut {
    pub(super) id: String,
    pub(super) entity_id: String,
    pub(super) token_accessor: String,
    /// A check-in has begun, so the next rotation makes the account available.
    pub(super) is_ending: bool,
}

impl LibraryCheckOut {
    pub(super) fn belongs_to(&self, caller: Caller<'_>) -> bool {
        let is_same = |stored: &str, other: &str| !stored.is_empty() && stored == other;
        is_same(&self.entity_id, caller.entity_id) || is_same(&self.token_accessor, caller.accessor)
    }
}

/// One path segment, which is the same for all spellings that share a claim.
pub(super) fn record_name(username: &str) -> String {
    let key = username.trim().case_insensitive_key();
    key.replace('%', "%25").replace('/', "%2f")
}

impl LibraryAccount {
    pub(super) async fn get(cx: Cx<'_>, username: &str) -> Result<Option<Self>, Failure> {
        cx.store.get(&record_name(username)).await
    }

    /// Like [`LibraryAccount::get`], but a later change does not fail the request's commit.
    pub(super) async fn get_untracked(cx: Cx<'_>, username: &str) -> Result<Option<Self>, Failure> {
        let path = format!("{}/{}", Self::FOLDER, record_name(username));
        let stored = cx.store.read_untracked(&path, Self::WRAPPED).await?;
        let decoded = stored.map(|stored| record::decode(&stored)).transpose();
        decoded.map_err(|_| Failure::Internal("a stored library account is malformed".to_owned()))
    }

    pub(super) fn put(&self, cx: Cx<'_>) -> Result<(), Failure> {
        cx.store.put(&record_name(&self.username), self)
    }

    /// Stores a new account, unless another set or a static role manages it. `dn` may be empty.
    pub(super) async fn add_to_set(
        &self,
        cx: Cx<'_>,
        set_name: &str,
        dn: &str,
    ) -> Result<(), Failure> {
        let account = LdapAccount {
            username: &self.username,
            dn,
        };
        claims::claim(cx, account, &format!("library/{set_name}")).await?;
        self.put(cx)
    }

    pub(super) fn is_available(&self) -> bool {
        self.check_out.is_none()
    }

    /// Whether the account still has the password with which it was added.
    pub(super) fn is_new(&self) -> bool {
        self.is_available() && self.password.reveal().is_empty()
    }

    pub(super) fn entry(&self) -> LdapAccount<'_> {
        LdapAccount {
            username: &self.username,
            dn: "",
        }
    }

    pub(super) fn credential(&self) -> RotatedCredential<'_> {
        RotatedCredential::new(&LibraryRotator, &self.username)
    }
}

/// Locks an account that meets `condition`.
pub(super) async fn lock_if(
    cx: Cx<'_>,
    username: &str,
    condition: fn(&LibraryAccount) -> bool,
) -> Result<Option<(LibraryAccount, RotationLock)>, Failure> {
    let found = LibraryAccount::get_untracked(cx, username).await?;
    let Some(account) = found.filter(condition) else {
        return Ok(None);
    };
    let lock = account.credential().lock(cx).await?;
    let current = LibraryAccount::get_untracked(cx, username).await?;
    Ok(current.filter(condition).map(|account| (account, lock)))
}

/// Rotates the password of an account that meets `condition`.
pub(super) async fn rotate_if(
    cx: Cx<'_>,
    username: &str,
    condition: fn(&LibraryAccount) -> bool,
) -> Result<(), Failure> {
    match lock_if(cx, username, condition).await? {
        Some((account, lock)) => account.credential().rotate_locked(cx, &lock).await,
        None => Ok(()),
    }
}

pub(in crate::ldap) struct LibraryRotator;

#[async_trait]
impl Rotator for LibraryRotator {
    fn kind(&self) -> CredentialKind {
        CredentialKind::LibraryAccount
    }

    async fn prepare(&self, cx: Cx<'_>, name: &str) -> Result<Box<dyn CredentialChange>, Failure> {
        let account = LibraryAccount::get(cx, name)
            .await?
            .ok_or(Failure::NotFound)?;
        let config = LdapEngineConfig::load(cx).await?;
        Ok(Box::new(LibraryPasswordChange {
            username: account.username,
            password: config.generate_password(cx).await?,
            directory: LdapDirectory::connect(cx, &config).await?,
            changed_ms: None,
        }))
    }
}

struct LibraryPasswordChange {
    username: String,
    password: Secret,
    directory: LdapDirectory,
    /// The directory's time of the change.
    changed_ms: Option<u64>,
}

#[async_trait]
impl CredentialChange for LibraryPasswordChange {
    async fn apply(&mut self, _: Cx<'_>) -> Result<(), ChangeError> {
        let account = LdapAccount {
            username: &self.username,
            dn: "",
        };
        let change = self
            .directory
            .set_password(account, &self.password, PasswordAttempt::First);
        self.changed_ms = change.await?;
        Ok(())
    }

    async fn record(&mut self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        let Some(mut account) = LibraryAccount::get(cx, name).await? else {
            return Ok(());
        };
        account.password = self.password.clone();
        account.confirmed_ms = cx.request.now_ms;
        password_check::record_change(cx, &self.username, self.changed_ms)?;
        account.check_out.take_if(|check_out| check_out.is_ending);
        account.put(cx)
    }
}
