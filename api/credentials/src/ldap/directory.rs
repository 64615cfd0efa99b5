//! Finds and changes entries as the mount's bind account.

pub(super) use strongroom_external::ldap::LdapChangeError;
use strongroom_external::ldap::{
    LdapChange, LdapConnection, PasswordSchema,
    bind_password::{BindAccount, BindAccountConfig as _},
    dn, filter,
    message::{LdapEntry, LdapSearch},
    unavailable,
};
use strongroom_kit::{Cx, Failure, Secret};

use super::{
    config::{self, LdapEngineConfig},
    password_state::PasswordState,
};

const PRINCIPAL_NAME: &str = "userPrincipalName";
const ACCOUNT_NAME: &str = "sAMAccountName";
/// Only accounts in Active Directory have this attribute.
const ACCOUNT_TYPE: &str = "sAMAccountType";
const ATTRIBUTES: &[&str] = &[PRINCIPAL_NAME, ACCOUNT_NAME, ACCOUNT_TYPE];

/// An existing account.
#[derive(Clone, Copy)]
pub(super) struct LdapAccount<'a> {
    pub(super) username: &'a str,
    /// If empty, the account is the entry below `userdn` whose `userattr` is the username.
    pub(super) dn: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PasswordAttempt {
    First,
    /// An earlier attempt with the same password has an unknown outcome.
    Repeated,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BindOutcome {
    Accepted,
    /// The password is wrong or expired, or the account is restricted.
    Refused,
    /// The account has a lock, which a change of the password may lift.
    Locked,
}

/// A bound connection.
pub(super) struct LdapDirectory {
    connection: LdapConnection,
    bind_account: BindAccount,
    userattr: String,
    upndomain: String,
    account_filter: Option<String>,
}

impl LdapDirectory {
    pub(super) async fn connect(cx: Cx<'_>, config: &LdapEngineConfig) -> Result<Self, Failure> {
        let bind_account = config.bind_account().ok_or_else(config::no_bind_account)?;
        let connection = bind_account.connect::<LdapEngineConfig>(cx).await?;
        Ok(Self {
            connection,
            bind_account,
            userattr: config.username_attribute().to_owned(),
            upndomain: config.upndomain.clone(),
            account_filter: config.account_filter().map(str::to_owned),
        })
    }

    /// The DN of an account whose password the engine may manage.
    pub(super) async fn find_dn(&mut self, account: LdapAccount<'_>) -> Result<String, Failure> {
        let entry = self.find_entry(account).await?;
        let username = account.username;
        if self.is_bind_account(&entry) {
            return Err(Failure::BadRequest(format!(
                "{username:?} is the engine's own account, binddn; use rotate-root for it"
            )));
        }
        // Active Directory would keep the password, and store the new one where others can read it.
        if self.bind_account.schema == PasswordSchema::OpenLdap
            && !entry.raw_values(ACCOUNT_TYPE).is_empty()
        {
            return Err(Failure::BadRequest(format!(
                "{username:?} is an account in Active Directory; configure schema=ad"
            )));
        }
        if let Some(template) = &self.account_filter {
            let filter = config::render_filter(template, &self.userattr, username)?;
            let search = LdapSearch {
                filter: &filter,
                ..LdapSearch::for_entry(&entry.dn, ATTRIBUTES)
            };
            self.connection.find_one(search, username).await?;
        }
        Ok(entry.dn)
    }

    async fn find_entry(&mut self, account: LdapAccount<'_>) -> Result<LdapEntry, Failure> {
        let LdapAccount { username, dn } = account;
        let filter = if dn.is_empty() {
            filter::equality(&self.userattr, username)
        } else if !dn.contains('=') && !self.upndomain.is_empty() {
            // As in Vault, `dn` can be the first part of a principal name, like `binddn`.
            filter::equality(PRINCIPAL_NAME, &format!("{dn}@{}", self.upndomain))
        } else {
            let search = LdapSearch::for_entry(dn, ATTRIBUTES);
            return self.connection.find_one(search, username).await;
        };
        let search = LdapSearch::below(&self.bind_account.userdn, &filter, ATTRIBUTES);
        self.connection.find_one(search, username).await
    }

    fn is_bind_account(&self, entry: &LdapEntry) -> bool {
        let name = self.bind_account.name.as_str();
        if name.contains('=') {
            return dn::comparison_key(name) == dn::comparison_key(&entry.dn);
        }
        // Active Directory also accepts `ACCOUNT@DOMAIN` and `DOMAIN\ACCOUNT`.
        let short = name.split_once('@').map_or(name, |(account, _)| account);
        let short = short.split_once('\\').map_or(short, |(_, account)| account);
        let has = |attribute: &str, name: &str| {
            let values = entry.values(attribute);
            values.iter().any(|value| value.eq_ignore_ascii_case(name))
        };
        has(PRINCIPAL_NAME, name) || has(ACCOUNT_NAME, short)
    }

    /// The account's DN, and the state of its password.
    pub(super) async fn password_state(
        &mut self,
        account: LdapAccount<'_>,
    ) -> Result<(String, PasswordState), Failure> {
        let dn = self.find_dn(account).await?;
        let state = self.read_password_state(&dn).await?;
        Ok((dn, state))
    }

    async fn read_password_state(&mut self, dn: &str) -> Result<PasswordState, Failure> {
        let search = LdapSearch::for_entry(dn, &PasswordState::ATTRIBUTES);
        Ok(PasswordState::from_entry(
            &self.connection.find_one(search, dn).await?,
        ))
    }

    /// Succeeds if the account has `password` afterwards. Returns the directory's time of the
    /// change, if it can be read.
    pub(super) async fn set_password(
        &mut self,
        account: LdapAccount<'_>,
        password: &Secret,
        attempt: PasswordAttempt,
    ) -> Result<Option<u64>, LdapChangeError> {
        let dn = self
            .find_dn(account)
            .await
            .map_err(LdapChangeError::NotSent)?;
        let change = self.bind_account.schema.change(&dn, password);
        let outcome = self.apply(&change).await;
        // A password history refuses the password that the account has already. The bind is the
        // last resort, because a failed one counts towards the account's lockout.
        if attempt == PasswordAttempt::Repeated
            && matches!(outcome, Err(LdapChangeError::Rejected(_)))
            && self
                .accepts(&dn, password)
                .await
                .map_err(LdapChangeError::Unknown)?
        {
            return Ok(None);
        }
        outcome?;
        let state = self.read_password_state(&dn).await;
        Ok(state.ok().and_then(|state| state.changed_ms))
    }

    /// Reads the lock after the bind, which clears an expired one.
    pub(super) async fn test_password(
        &mut self,
        dn: &str,
        password: &Secret,
    ) -> Result<BindOutcome, Failure> {
        if !password.reveal().is_empty() && self.accepts(dn, password).await? {
            Ok(BindOutcome::Accepted)
        } else if self.read_password_state(dn).await?.shows_lock {
            Ok(BindOutcome::Locked)
        } else {
            Ok(BindOutcome::Refused)
        }
    }

    /// Binds as `dn` on another connection. A refusal counts towards the account's lockout.
    async fn accepts(&mut self, dn: &str, password: &Secret) -> Result<bool, Failure> {
        let mut connection = LdapConnection::open(&self.bind_account.connection)
            .await
            .map_err(unavailable)?;
        connection
            .bind(dn, password.reveal())
            .await
            .map_err(unavailable)
    }

    pub(super) async fn apply(&mut self, change: &LdapChange) -> Result<(), LdapChangeError> {
        self.connection.apply(change).await
    }

    pub(super) async fn exists(&mut self, dn: &str) -> Result<bool, Failure> {
        self.connection.exists(dn).await
    }

    /// Whether the directory confirms that the entry `dn` has a value.
    pub(super) async fn has_value(
        &mut self,
        dn: &str,
        attribute: &str,
        value: &str,
    ) -> Result<bool, Failure> {
        let filter = filter::equality(attribute, value);
        let search = LdapSearch {
            filter: &filter,
            ..LdapSearch::for_entry(dn, ATTRIBUTES)
        };
        match self.connection.find_one(search, dn).await {
            Err(outage @ Failure::Away(_)) => Err(outage),
            found => Ok(found.is_ok()),
        }
    }
}
