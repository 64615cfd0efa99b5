//! Changes the passwords of static roles for the [scheduler](strongroom_external::rotation).

use async_trait::async_trait;
use strongroom_external::rotation::{
    ChangeError, CredentialChange, CredentialKind, CredentialVerdict, RotatedCredential, Rotator,
    StaleCredentialCheck,
};
use strongroom_kit::{Cx, Failure, Secret};

use super::record::LdapStaticRole;
use crate::ldap::{
    claims,
    config::LdapEngineConfig,
    directory::{LdapChangeError, LdapDirectory, PasswordAttempt},
    password_check,
};

pub(in crate::ldap) struct LdapStaticRotator;

pub(super) fn credential(name: &str) -> RotatedCredential<'_> {
    RotatedCredential::new(&LdapStaticRotator, name)
}

pub(super) async fn remove_role(cx: Cx<'_>, name: &str) -> Result<(), Failure> {
    if let Some(role) = cx.store.get::<LdapStaticRole>(name).await? {
        claims::release(cx, &role.username).await?;
        password_check::forget(cx, &role.username);
        credential(name).forget(cx).await?;
        cx.store.remove::<LdapStaticRole>(name);
    }
    Ok(())
}

#[async_trait]
impl Rotator for LdapStaticRotator {
    fn kind(&self) -> CredentialKind {
        CredentialKind::StaticRole
    }

    async fn prepare(&self, cx: Cx<'_>, name: &str) -> Result<Box<dyn CredentialChange>, Failure> {
        let mut role = LdapStaticRole::load(cx, name).await?;
        let config = LdapEngineConfig::load(cx).await?;
        let mut directory = LdapDirectory::connect(cx, &config).await?;
        if role.password.reveal().is_empty() {
            // Another role or a library may know the same entry by another name.
            let dn = directory.find_dn(role.account()).await?;
            role.claim(cx, name, &dn).await?;
        }

        let may_be_set = role.pending_password.is_some();
        let password = match role.pending_password.take() {
            Some(password) => password,
            None => config.generate_password(cx).await?,
        };
        role.pending_password = Some(password.clone());
        cx.store.put(name, &role)?;
        let is_new_role = !cx
            .store
            .independent()
            .contains::<LdapStaticRole>(name)
            .await?;
        Ok(Box::new(LdapStaticPasswordChange {
            directory,
            role,
            password,
            may_be_set,
            is_new_role,
            changed_ms: None,
        }))
    }
}

#[async_trait]
impl StaleCredentialCheck for LdapStaticRotator {
    async fn is_stale(&self, cx: Cx<'_>, name: &str) -> Result<bool, Failure> {
        Ok(self.verdict(cx, name).await? == CredentialVerdict::Stale)
    }

    async fn verdict(&self, cx: Cx<'_>, name: &str) -> Result<CredentialVerdict, Failure> {
        let role = LdapStaticRole::load(cx, name).await?;
        let rotated_ms = credential(name).timing(cx).await?.rotated_ms;
        password_check::verdict(cx, role.account(), &role.password, rotated_ms).await
    }
}

struct LdapStaticPasswordChange {
    directory: LdapDirectory,
    role: LdapStaticRole,
    password: Secret,
    /// Whether an earlier attempt may have set the password.
    may_be_set: bool,
    /// Whether this request creates the role.
    is_new_role: bool,
    /// The directory's time of the change.
    changed_ms: Option<u64>,
}

#[async_trait]
impl CredentialChange for LdapStaticPasswordChange {
    async fn apply(&mut self, _cx: Cx<'_>) -> Result<(), ChangeError> {
        let attempt = if self.may_be_set {
            PasswordAttempt::Repeated
        } else {
            PasswordAttempt::First
        };
        let result = self
            .directory
            .set_password(self.role.account(), &self.password, attempt)
            .await;
        // A repeated attempt is rejected only after a bind with the password has failed.
        if matches!(result, Err(LdapChangeError::Rejected(_))) {
            self.may_be_set = false;
        }
        self.changed_ms = result?;
        Ok(())
    }

    async fn record(&mut self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        let mut role = LdapStaticRole::load(cx, name).await?;
        role.last_password = std::mem::replace(&mut role.password, self.password.clone());
        role.pending_password = None;
        role.awaits_first_password = false;
        password_check::record_change(cx, &role.username, self.changed_ms)?;
        cx.store.put(name, &role)
    }

    async fn discard(&mut self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        if self.is_new_role {
            return remove_role(cx, name).await;
        }
        if self.may_be_set {
            return Ok(());
        }
        let mut role = LdapStaticRole::load(cx, name).await?;
        role.pending_password = None;
        cx.store.put(name, &role)
    }
}
