//! Creates dynamic users through an external plugin.
//!
//! The plugin generates the username, so the provisional lease can only follow the user. A crash of
//! the server or the plugin between the two leaves a user whose credential nobody has received.

use strongroom_kit::{Cx, Failure, Lease};
use tokio::sync::oneshot;

use crate::{
    driver_api::{DatabaseDriver, DatabaseUserRevocation},
    drivers::{
        self,
        plugin::{NewPluginUser, PluginDriver, hold_leadership},
    },
    records::connection::DatabaseConnection,
};

/// Creates a user, and commits `lease_for` its name as a provisional lease. Returns both.
pub(crate) async fn create_leased_user(
    cx: Cx<'_>,
    connection: &DatabaseConnection,
    user: NewPluginUser,
    lease_for: impl FnOnce(&str) -> Result<Lease, Failure>,
) -> Result<(String, Lease), Failure> {
    let leadership = hold_leadership(cx, connection)?;
    let driver = drivers::plugin_driver(cx, &user.role.db_name, connection)?;
    let (created_sender, created) = oneshot::channel();
    let (leased, leased_receiver) = oneshot::channel();
    // A task of its own, because the request can be cancelled while the plugin creates the user.
    let task = tokio::spawn(async move {
        let _leadership = leadership;
        let username = driver.new_user(&user).await;
        let _ = created_sender.send(username.clone());
        if let Ok(username) = username
            && leased_receiver.await.is_err()
        {
            delete_unleased_user(&driver, &user, &username).await;
        }
    });

    let username = created.await;
    let username = username.map_err(|_| Failure::Internal("a task has panicked".to_owned()))??;
    let commit = async {
        let lease = lease_for(&username)?;
        cx.store.commit_provisional_lease(&lease).await?;
        Ok(lease)
    };
    match commit.await {
        Ok(lease) => {
            let _ = leased.send(());
            Ok((username, lease))
        }
        Err(failure) => {
            drop(leased);
            // A retry of the request may create a user of the same name.
            let _ = task.await;
            Err(failure)
        }
    }
}

async fn delete_unleased_user(driver: &PluginDriver, user: &NewPluginUser, name: &str) {
    let revocation = DatabaseUserRevocation {
        name,
        statements: &user.role.revocation_statements,
        creation_statements: &[],
    };
    if driver.revoke_user(revocation).await.is_err() {
        tracing::warn!(
            "a database plugin failed to delete a user that has no lease; nobody has received its \
             credential"
        );
    }
}
