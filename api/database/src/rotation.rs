//! Changes the passwords of static roles for the [scheduler](strongroom_external::rotation).
//!
//! A pending password is set again until the database has accepted it. It is kept even after a
//! rejection, because the role's earlier statements may have taken effect.

use std::sync::Arc;

use async_trait::async_trait;
use strongroom_external::rotation::{
    ChangeError, CredentialChange, CredentialKind, RotatedCredential, RotationTiming, Rotator,
};
use strongroom_kit::{Cx, Failure, Secret};

use crate::{
    credentials::CredentialType,
    driver_api::{DatabaseDriver, none_if_rejected, public_rotation_cause, rejected},
    drivers::{load_connection, plugin::hold_leadership},
    login::guarded_driver,
    records::static_role::StaticRole,
    roles::require_allowed_role,
};

pub(crate) struct DatabaseStaticRotator;

pub(crate) fn credential(name: &str) -> RotatedCredential<'_> {
    RotatedCredential::new(&DatabaseStaticRotator, name)
}

pub(crate) async fn remove_role(cx: Cx<'_>, name: &str) -> Result<(), Failure> {
    credential(name).forget(cx).await?;
    cx.store.remove::<StaticRole>(name);
    Ok(())
}

#[async_trait]
impl Rotator for DatabaseStaticRotator {
    fn kind(&self) -> CredentialKind {
        CredentialKind::StaticRole
    }

    async fn prepare(&self, cx: Cx<'_>, name: &str) -> Result<Box<dyn CredentialChange>, Failure> {
        let role = cx.store.get::<StaticRole>(name).await?;
        let mut role =
            role.ok_or_else(|| Failure::bad_request("no static role found for role name"))?;
        let connection = load_connection(cx, &role.db_name).await?;
        require_allowed_role(&connection, name)?;
        let credential_type = CredentialType::supported_by(&connection, &role.credential_type)?;
        let leadership = hold_leadership(cx, &connection)?;
        let driver = guarded_driver(cx, &role.db_name, &connection).await?;
        // Tells an outage from a lost response.
        none_if_rejected(driver.ping().await)?;

        let password = match &role.account.pending_password {
            Some(password) => password.clone(),
            None => {
                credential_type
                    .generate(cx, &role.credential_config, &connection)
                    .await?
            }
        };
        role.account.pending_password = Some(password.clone());
        cx.store.put(name, &role)?;
        let is_new_role = !cx.store.independent().contains::<StaticRole>(name).await?;
        Ok(Box::new(StaticPasswordChange {
            role,
            password,
            credential_type,
            driver,
            is_new_role,
            _leadership: leadership,
        }))
    }

    async fn system(&self, cx: Cx<'_>, name: &str) -> Result<String, Failure> {
        let role = cx.store.get::<StaticRole>(name).await?;
        Ok(role.unwrap_or_default().db_name)
    }

    async fn load_timing(&self, cx: Cx<'_>, name: &str) -> Result<Option<RotationTiming>, Failure> {
        let role = cx.store.get::<StaticRole>(name).await?;
        Ok(role.as_ref().map(StaticRole::timing))
    }

    async fn store_timing(
        &self,
        cx: Cx<'_>,
        name: &str,
        timing: &RotationTiming,
    ) -> Result<(), Failure> {
        let Some(mut role) = cx.store.get::<StaticRole>(name).await? else {
            return Ok(());
        };
        role.set_timing(timing);
        cx.store.put(name, &role)
    }
}

struct StaticPasswordChange {
    role: StaticRole,
    password: Secret,
    credential_type: CredentialType,
    driver: Arc<dyn DatabaseDriver>,
    /// Whether this request creates the role.
    is_new_role: bool,
    _leadership: Option<Box<dyn Send + Sync>>,
}

#[async_trait]
impl CredentialChange for StaticPasswordChange {
    async fn apply(&mut self, _cx: Cx<'_>) -> Result<(), ChangeError> {
        let (statements, name) = (&self.role.rotation_statements, &self.role.username);
        let update = match self.credential_type {
            CredentialType::Password => self.driver.set_password(statements, name, &self.password),
            CredentialType::RsaPrivateKey => {
                self.driver.set_public_key(statements, name, &self.password)
            }
        };
        match update.await {
            Ok(()) => Ok(()),
            Err(failure @ Failure::Away(_)) => Err(ChangeError::Uncertain(failure)),
            Err(Failure::Refused(reason)) => {
                let failure = rejected(format!("error setting credentials: {reason}"));
                Err(ChangeError::Rejected(failure))
            }
            Err(failure) => Err(ChangeError::Rejected(failure)),
        }
    }

    async fn record(&mut self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        let Some(mut role) = cx.store.get::<StaticRole>(name).await? else {
            return Ok(());
        };
        role.account.password = self.password.clone();
        role.account.pending_password = None;
        cx.store.put(name, &role)
    }

    async fn discard(&mut self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        if self.is_new_role {
            remove_role(cx, name).await?;
        }
        Ok(())
    }

    fn public_cause(&self, failure: &Failure) -> String {
        public_rotation_cause(failure)
    }
}

#[cfg(test)]
mod tests {
    use strongroom_kit::{RequestFields, testing::TestMount};

    use super::*;
    use crate::table::TABLE;

    #[tokio::test]
    async fn records_with_unknown_fields_are_kept_and_do_not_stop_the_periodic_task() {
        let (mount, no_fields) = (TestMount::new(&TABLE), RequestFields::default());
        let prepare = async |cx: Cx<'_>| {
            let newer = || Some(br#"{"since_ms":0,"newer":1}"#.to_vec().into());
            cx.store.write("rotation/a".to_owned(), newer(), false);
            cx.store.write("static-role/a".to_owned(), newer(), true);
            // The role `b` no longer exists, so its entry in the due index is only removed.
            for name in ["a", "b"] {
                credential(name).add_to_index(cx, 1);
            }
            Ok(())
        };
        mount.with_transaction(&no_fields, prepare).await.unwrap();
        let mut expected = mount.data.paths();
        expected.retain(|(path, _)| path != "turn/000000000001/b");
        let work = mount.with_transaction(&no_fields, async |cx| TABLE.run_periodic_task(cx).await);
        assert_eq!(work.await, Ok(()));
        assert_eq!(mount.data.paths(), expected);
    }
}
