//! Manages database connections, and rotates their root passwords: those of the users as which the
//! server connects.
//!
//! A new password is stored before it is set in the database. Until it is known whether the
//! database has the old or the new one, drivers try to log in with both.
//!
//! A username template is *extended* if it has syntax that version 0.1.0 rejects.
//!
//! `spellings` keeps the JSON form in which a client wrote each setting, so that reads return that
//! form.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, Feature, NamePath, PartialUpdate, Response, Secret, StoredRecord,
};
use strongroom_responses::engines::DatabaseConnectionResponse;

use crate::{
    details,
    driver_api::{rejected, with_database_timeout},
    drivers,
    records::connection::DatabaseConnection,
};

/// Marks an unfinished root password rotation. Stored under the name of the connection.
#[derive(Serialize, Deserialize)]
pub(crate) struct PendingRootRotation {
    /// When the rotation started, in milliseconds since the Unix epoch.
    pub(crate) since_ms: u64,
}

impl StoredRecord for PendingRootRotation {
    const FOLDER: &str = "rotation";
}

/// Loads a connection, and fails with Vault's message if it does not exist.
pub(crate) async fn load_connection(cx: Cx<'_>, name: &str) -> Result<DatabaseConnection, Failure> {
    let connection = cx.store.get(name).await?;
    connection.ok_or_else(|| {
        rejected(format!(
            "failed to find entry for connection with name: {name:?}"
        ))
    })
}

pub(crate) async fn read_connection(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<DatabaseConnectionResponse>, Failure> {
    let mut connection: DatabaseConnection = cx.store.get_or_not_found(&name).await?;
    if let Some(url) = &mut connection.connection_url {
        *url = redact_url_password(url);
    }
    Ok(Data(DatabaseConnectionResponse {
        allowed_roles: connection.allowed_roles.clone(),
        connection_details: details::connection_details(&connection)?,
        password_policy: connection.password_policy.clone(),
        plugin_name: connection.plugin_name.clone(),
        plugin_version: connection.plugin_version.clone(),
        root_credentials_rotate_statements: connection.root_rotation_statements.clone(),
        verify_connection: connection.verify_connection != Some(false),
        disable_automated_rotation: connection.disable_automated_rotation,
        ..DatabaseConnectionResponse::default()
    }))
}

/// The start and end of a literal password in the `user:password@` of `url`. A placeholder does not
/// count. A password with an unescaped `/` or `?`, or in a `password=` parameter, is not found.
fn find_password_range(url: &str) -> Option<(usize, usize)> {
    let start = url.find("://").map_or(0, |scheme_end| scheme_end + 3);
    let authority = url.get(start..)?;
    let end = authority.find(['/', '?']).unwrap_or(authority.len());
    let authority = authority.get(..end)?;
    let (user_info, _) = authority.rsplit_once('@')?;
    let (name, password) = user_info.split_once(':')?;
    let password_start = start + name.len() + 1;
    if password.is_empty() || password.contains("{{") {
        return None;
    }
    Some((password_start, password_start + password.len()))
}

fn redact_url_password(url: &str) -> String {
    match find_password_range(url) {
        Some((start, end)) => {
            let before = url.get(..start).unwrap_or_default();
            let after = url.get(end..).unwrap_or_default();
            format!("{before}xxxxx{after}")
        }
        None => url.to_owned(),
    }
}

pub(crate) async fn write_connection(
    cx: Cx<'_>,
    change: PartialUpdate<DatabaseConnection>,
) -> Result<Response, Failure> {
    let old = cx.store.get::<DatabaseConnection>(&change.name).await?;
    let next_password = old.as_ref().and_then(|old| old.next_password.clone());
    let spellings = old.as_ref().map(|old| old.spellings.clone());
    let mut connection = change.apply_to(old)?;
    // These fields are internal: a request must not set them. For `spellings`, see `details.rs`.
    connection.next_password = next_password;
    connection.spellings = spellings.unwrap_or_default();
    if connection.plugin_name.is_empty() {
        return Err(Failure::bad_request("empty plugin name"));
    }

    let invalid_config = |error: Failure| {
        let reason = error.to_string();
        Failure::BadRequest(format!("error creating database object: {reason}"))
    };
    if change.has_field("password") {
        // An explicit password replaces that of an unfinished rotation.
        connection.next_password = None;
        cx.store.remove::<PendingRootRotation>(&change.name);
    }
    connection.bump_revision()?;

    let kind = connection.kind()?;
    let template = connection
        .parse_username_template()
        .map_err(invalid_config)?;
    let sample_fields = [("DisplayName", "name"), ("RoleName", "role")];
    template
        .render(&sample_fields, cx.request.now_ms)
        .map_err(invalid_config)?;
    let feature_level = cx.store.feature_level();
    Feature::VaultSettings.require_for(
        "username_template",
        template.is_extended(),
        feature_level,
    )?;

    let driver = drivers::new_driver(cx, kind, &connection).map_err(invalid_config)?;
    let mut warnings = driver
        .validate_config(feature_level)
        .map_err(invalid_config)?;
    if connection.verify_connection != Some(false) {
        with_database_timeout(driver.verify_connection())
            .await
            .map_err(|error| {
                let reason = error.to_string();
                let reason = reason
                    .trim_start_matches("1 error occurred:\n\t* ")
                    .trim_end();
                Failure::BadRequest(format!(
                    "error creating database object: error verifying connection: {reason}"
                ))
            })?;
    }

    if Feature::VaultSettings.require(feature_level).is_ok() {
        details::record_spellings(&mut connection, &change, cx.request.fields)?;
    } else {
        // Version 0.1.0 accepts these two fields, and stores neither.
        connection.verify_connection = None;
        if std::mem::take(&mut connection.disable_automated_rotation) {
            warnings
                .push("disable_automated_rotation is not stored below feature level 2.".to_owned());
        }
    }
    cx.store.put(&change.name, &connection)?;

    if find_password_range(connection.connection_url.as_deref().unwrap_or_default()).is_some() {
        warnings.push(
            "connection_url contains a password. Write {{password}} in its place, so that \
             rotate-root works and readers of the connection cannot see it."
                .to_owned(),
        );
    }
    Ok(warnings
        .into_iter()
        .fold(Response::default(), Response::with_warning))
}

pub(crate) async fn delete_connection(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    cx.store.remove::<DatabaseConnection>(&name);
    cx.store.remove::<PendingRootRotation>(&name);
    drivers::evict_driver(cx, &name);
    Ok(())
}

pub(crate) async fn reset_connection(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    let connection = load_connection(cx, &name).await?;
    drivers::evict_driver(cx, &name);
    with_database_timeout(drivers::cached_driver(cx, &name, &connection)?.ping()).await
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct ReloadConnectionsRequest {
    /// Name of the database plugin.
    plugin_name: String,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ReloadConnectionsResponse {
    /// Names of the connections that were reset.
    connections: Vec<String>,
    /// Number of connections that were reset.
    count: usize,
}

/// Resets every connection that uses a plugin.
pub(crate) async fn reload_connections(
    cx: Cx<'_>,
    request: ReloadConnectionsRequest,
) -> Result<Data<ReloadConnectionsResponse>, Failure> {
    let mut matching = Vec::new();
    for name in cx.store.names::<DatabaseConnection>("").await? {
        let connection = cx.store.get::<DatabaseConnection>(&name).await?;
        if let Some(connection) =
            connection.filter(|candidate| candidate.plugin_name == request.plugin_name)
        {
            drivers::evict_driver(cx, &name);
            matching.push((name, connection));
        }
    }
    for (name, connection) in &matching {
        if connection.verify_connection != Some(false) {
            let ping_result =
                with_database_timeout(drivers::cached_driver(cx, name, connection)?.ping()).await;
            ping_result.map_err(|error| {
                Failure::Refused(format!("failed to reload connection {name:?}: {error}"))
            })?;
        }
    }
    Ok(Data(ReloadConnectionsResponse {
        count: matching.len(),
        connections: matching.into_iter().map(|(name, _)| name).collect(),
    }))
}

/// Rotates the password of the connection's own user.
pub(crate) async fn rotate_root(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    let mut connection = load_connection(cx, &name).await?;
    let missing = |field: &str| {
        rejected(format!(
            "unable to rotate root credentials: no {field} in configuration"
        ))
    };
    let username = connection
        .username
        .clone()
        .filter(|username| !username.is_empty())
        .ok_or_else(|| missing("username"))?;
    let is_set = |password: &Secret| !password.reveal().is_empty();
    if !connection.password.as_ref().is_some_and(is_set) {
        return Err(missing("password"));
    }

    if connection.next_password.is_some() {
        // An earlier rotation was interrupted. Find out first which password the database has.
        connection = resolve_pending_password(cx, &name, connection).await?;
    }

    let password = cx
        .store
        .generate_password(&connection.password_policy)
        .await?;
    let driver = drivers::cached_driver(cx, &name, &connection)?;
    with_database_timeout(driver.ping()).await?;

    // Commit the new password before the database gets it, so that a crash cannot lose it.
    let since_ms = cx.request.now_ms;
    connection.next_password = Some(password.clone());
    connection.bump_revision()?;
    cx.store.put(&name, &connection)?;
    cx.store.put(&name, &PendingRootRotation { since_ms })?;
    cx.store.commit_now().await?;

    let statements = &connection.root_rotation_statements;
    with_database_timeout(driver.set_password(statements, &username, &password)).await?;
    store_root_password(cx, &name, connection, password).await
}

/// Stores the password that the database has, unless the connection has changed since `original`
/// was read.
async fn store_root_password(
    cx: Cx<'_>,
    name: &str,
    original: DatabaseConnection,
    password: Secret,
) -> Result<(), Failure> {
    let mut connection: DatabaseConnection = load_connection(cx, name).await?;
    if connection.revision != original.revision {
        // The revision ID differs: an operator has rewritten the connection in the meantime, and
        // that takes precedence.
        return Ok(());
    }
    connection.password = Some(password);
    connection.next_password = None;
    connection.bump_revision()?;
    cx.store.put(name, &connection)?;
    cx.store.remove::<PendingRootRotation>(name);
    drivers::evict_driver(cx, name);
    Ok(())
}

/// Finds out which password the database accepts, and stores only that one.
async fn resolve_pending_password(
    cx: Cx<'_>,
    name: &str,
    connection: DatabaseConnection,
) -> Result<DatabaseConnection, Failure> {
    let mut last_error = None;
    for password in connection.candidate_passwords() {
        let mut candidate_connection = connection.clone();
        candidate_connection.password = Some(password.clone());
        candidate_connection.next_password = None;
        let driver = drivers::new_driver(cx, candidate_connection.kind()?, &candidate_connection)?;
        match with_database_timeout(driver.ping()).await {
            Ok(()) => {
                store_root_password(cx, name, connection, password).await?;
                cx.store.commit_now().await?;
                return load_connection(cx, name).await;
            }
            Err(error) => last_error = Some(error),
        }
    }
    Err(last_error.unwrap_or_else(|| rejected("no password")))
}

/// Finishes the root password rotations that were interrupted.
pub(crate) async fn finish_root_rotations(cx: Cx<'_>) -> Result<(), Failure> {
    for name in cx.store.names::<PendingRootRotation>("").await? {
        match finish_root_rotation(cx, &name).await {
            Err(Failure::Internal(error)) => {
                tracing::warn!(error, "skipping an unfinished root password rotation");
            }
            result => result?,
        }
    }
    Ok(())
}

async fn finish_root_rotation(cx: Cx<'_>, name: &str) -> Result<(), Failure> {
    let Some(rotation) = cx.store.get::<PendingRootRotation>(name).await? else {
        return Ok(());
    };
    // The request that started the rotation may still be in flight.
    let grace_period_ms = strongroom_kit::lease::PROVISIONAL_LEASE_TIMEOUT.as_secs() * 1000;
    if cx.request.now_ms < rotation.since_ms + grace_period_ms {
        return Ok(());
    }
    match cx.store.get::<DatabaseConnection>(name).await? {
        Some(connection) if connection.next_password.is_some() => {
            // The database may be unavailable. The next run of the periodic task retries.
            let _ = resolve_pending_password(cx, name, connection).await;
        }
        _ => cx.store.remove::<PendingRootRotation>(name),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_in_urls_are_not_shown() {
        for (url, want) in [
            ("postgresql://a:b@h/db", "postgresql://a:xxxxx@h/db"),
            (
                "postgresql://{{username}}:{{password}}@h/db",
                "postgresql://{{username}}:{{password}}@h/db",
            ),
            ("a:b:c@d@tcp(h:3306)/", "a:xxxxx@tcp(h:3306)/"),
            ("postgresql://h/db?x=a:b@c", "postgresql://h/db?x=a:b@c"),
            ("postgresql://a@h", "postgresql://a@h"),
        ] {
            assert_eq!(redact_url_password(url), want);
        }
    }
}
