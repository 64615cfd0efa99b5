//! Changes the password of a connection's own user for the
//! [scheduler](strongroom_external::rotation).
//!
//! Until it is known whether the database has the old or the new password, drivers try both.

use std::sync::Arc;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use strongroom_external::rotation::{
    ChangeError, CredentialChange, CredentialKind, RotatedCredential, Rotator,
};
use strongroom_kit::{
    Cx, Failure, Feature, NamePath, Secret, StoredRecord, lease::PROVISIONAL_LEASE_TIMEOUT,
    time::saturating_millis,
};

use crate::{
    driver_api::{DatabaseDriver, public_rotation_cause, rejected},
    drivers::{
        self,
        plugin::{PluginDriver, hold_leadership},
    },
    login::{accepts_password, guarded_driver},
    records::connection::DatabaseConnection,
};

const NEW_PASSWORD_REFUSED: &str = "the database accepted the change, but not a login with the \
                                    new password; both passwords are stored";

/// Marks an unfinished rotation that the scheduler has no record of: one from below feature level
/// 3, or from an import. Stored under the name of the connection.
#[derive(Serialize, Deserialize)]
pub(crate) struct PendingRootRotation {
    /// When the rotation started, in milliseconds since the Unix epoch.
    pub(crate) since_ms: u64,
}

impl StoredRecord for PendingRootRotation {
    const FOLDER: &str = "rotation";
}

pub(crate) struct DatabaseRootRotator;

pub(crate) fn credential(name: &str) -> RotatedCredential<'_> {
    RotatedCredential::new(&DatabaseRootRotator, name)
}

pub(crate) async fn rotate_root(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    credential(&name).rotate(cx).await
}

/// Finishes the rotations that have a [`PendingRootRotation`].
pub(crate) async fn resume_marked(cx: Cx<'_>) -> Result<(), Failure> {
    for name in cx.store.names::<PendingRootRotation>("").await? {
        let store = &cx.store.independent();
        if resume(Cx { store, ..cx }, &name).await.is_err() {
            tracing::warn!("a root password rotation is unfinished, and will be retried");
        }
    }
    Ok(())
}

async fn resume(cx: Cx<'_>, name: &str) -> Result<(), Failure> {
    let marker = cx.store.get::<PendingRootRotation>(name).await?;
    // The request that started the rotation may still be in flight.
    let latest_ms = cx
        .request
        .now_ms
        .saturating_sub(saturating_millis(PROVISIONAL_LEASE_TIMEOUT));
    if marker.is_some_and(|marker| marker.since_ms <= latest_ms) {
        credential(name).rotate(cx).await?;
    }
    Ok(())
}

#[async_trait]
impl Rotator for DatabaseRootRotator {
    fn kind(&self) -> CredentialKind {
        CredentialKind::Root
    }

    async fn system(&self, _cx: Cx<'_>, name: &str) -> Result<String, Failure> {
        Ok(name.to_owned())
    }

    async fn prepare(&self, cx: Cx<'_>, name: &str) -> Result<Box<dyn CredentialChange>, Failure> {
        let mut connection = drivers::load_connection(cx, name).await?;
        if let Some(field) = connection.missing_root_field() {
            return Err(rejected(format!(
                "unable to rotate root credentials: no {field} in configuration"
            )));
        }
        let leadership = hold_leadership(cx, &connection)?;
        let driver = guarded_driver(cx, name, &connection).await?;
        driver.ping().await?;

        let password = match connection.next_password.take() {
            Some(password) => password,
            None => {
                cx.store
                    .generate_password(&connection.password_policy)
                    .await?
            }
        };
        connection.next_password = Some(password.clone());
        connection.bump_revision()?;
        cx.store.put(name, &connection)?;
        if cx.store.feature_level() < Feature::RootRotation.level() {
            let since_ms = cx.request.now_ms;
            cx.store.put(name, &PendingRootRotation { since_ms })?;
        } else {
            cx.store.remove::<PendingRootRotation>(name);
        }
        let old_password = connection.password.clone().unwrap_or_default();
        Ok(Box::new(RootPasswordChange {
            connection,
            driver,
            old_password,
            password,
            _leadership: leadership,
        }))
    }
}

struct RootPasswordChange {
    connection: DatabaseConnection,
    driver: Arc<dyn DatabaseDriver>,
    old_password: Secret,
    password: Secret,
    _leadership: Option<Box<dyn Send + Sync>>,
}

impl RootPasswordChange {
    async fn can_log_in(&self, cx: Cx<'_>, password: &Secret) -> bool {
        accepts_password(cx, self.connection.clone(), password).await == Ok(true)
    }

    /// A driver for an external plugin that logs in with `password` alone.
    fn plugin_with(&self, cx: Cx<'_>, password: &Secret) -> Result<PluginDriver, Failure> {
        let connection = DatabaseConnection {
            password: Some(password.clone()),
            next_password: None,
            ..self.connection.clone()
        };
        PluginDriver::separate(cx, connection)
    }

    /// A plugin may ignore `verify_connection` and accept any password. So a login counts only if the
    /// other password is refused.
    async fn apply_with_plugin(&self, cx: Cx<'_>) -> Result<(), ChangeError> {
        let (old, new) = (
            self.plugin_with(cx, &self.old_password)?,
            self.plugin_with(cx, &self.password)?,
        );
        let failure = match self.set_password(&*self.driver).await {
            Ok(()) if new.accepts_login().await? => return Ok(()),
            // Verification fails with either password, so the plugin's word must do.
            Ok(())
                if self.connection.verify_connection == Some(false)
                    && !old.accepts_login().await? =>
            {
                return Ok(());
            }
            Ok(()) => return Err(ChangeError::Uncertain(rejected(NEW_PASSWORD_REFUSED))),
            Err(failure @ Failure::Refused(_)) => failure,
            Err(failure) => return Err(ChangeError::Uncertain(failure)),
        };
        match (old.accepts_login().await?, new.accepts_login().await?) {
            (true, false) => Err(ChangeError::Rejected(failure)),
            (false, true) => Ok(()),
            // This succeeds only if the database has the new password already.
            _ => self
                .set_password(&new)
                .await
                .map_err(|_| ChangeError::Uncertain(failure)),
        }
    }

    async fn set_password(&self, driver: &dyn DatabaseDriver) -> Result<(), Failure> {
        let statements = &self.connection.root_rotation_statements;
        let username = self.connection.username.as_deref().unwrap_or_default();
        driver
            .set_password(statements, username, &self.password)
            .await
    }

    /// Stores the one password that the database has, unless the connection has been replaced.
    async fn settle(&self, cx: Cx<'_>, name: &str, password: &Secret) -> Result<(), Failure> {
        if let Some(mut connection) = cx.store.get::<DatabaseConnection>(name).await?
            && connection.next_password.as_ref() == Some(&self.password)
        {
            connection.password = Some(password.clone());
            connection.next_password = None;
            connection.bump_revision()?;
            cx.store.put(name, &connection)?;
            cx.store.remove::<PendingRootRotation>(name);
            drivers::evict_driver(cx, name);
        }
        Ok(())
    }
}

#[async_trait]
impl CredentialChange for RootPasswordChange {
    /// Logins decide the outcome: custom statements can fail after they have changed the password,
    /// or succeed without changing it.
    async fn apply(&mut self, cx: Cx<'_>) -> Result<(), ChangeError> {
        if self.connection.is_external() {
            return self.apply_with_plugin(cx).await;
        }
        let failure = match self.set_password(&*self.driver).await {
            Ok(()) => rejected(NEW_PASSWORD_REFUSED),
            Err(failure @ Failure::Away(_)) => return Err(ChangeError::Uncertain(failure)),
            Err(failure) if self.can_log_in(cx, &self.old_password).await => {
                return Err(ChangeError::Rejected(failure));
            }
            Err(failure) => failure,
        };
        if self.can_log_in(cx, &self.password).await {
            return Ok(());
        }
        Err(ChangeError::Uncertain(failure))
    }

    async fn record(&mut self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        self.settle(cx, name, &self.password).await
    }

    async fn discard(&mut self, cx: Cx<'_>, name: &str) -> Result<(), Failure> {
        self.settle(cx, name, &self.old_password).await
    }

    fn public_cause(&self, failure: &Failure) -> String {
        public_rotation_cause(failure)
    }
}
