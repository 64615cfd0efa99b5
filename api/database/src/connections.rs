//! Connection settings of databases, and the server's own password for each.
//!
//! A new password is stored before it is set. Until it is known which of the two the database has, both are tried.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{Answer, Change, Cx, Data, Failure, Feature, Kept, Name, Seconds, Secret};

use crate::{
    details, drivers,
    records::connection::Connection,
    server::{done, refused},
};

/// That a new password is on its way to the database of this name.
#[derive(Serialize, Deserialize)]
pub(crate) struct Rotation {
    /// Milliseconds since the Unix epoch.
    pub(crate) since_ms: u64,
}

impl Kept for Rotation {
    const FOLDER: &str = "rotation";
}

/// The database of this name.
pub(crate) async fn named(cx: Cx<'_>, name: &str) -> Result<Connection, Failure> {
    let connection = cx.store.get(name).await?;
    connection.ok_or_else(|| {
        refused(format!(
            "failed to find entry for connection with name: {name:?}"
        ))
    })
}

#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Shown {
    /// Roles and static roles that may use this connection, with `*` globs. Empty allows none.
    allowed_roles: Vec<String>,
    /// Plugin-specific settings of the connection, without passwords and private keys.
    connection_details: Map<String, Value>,
    /// Name of the password policy for generated passwords. Empty generates 20 characters from letters, digits and hyphens.
    password_policy: String,
    /// Name of the database plugin.
    plugin_name: String,
    /// Stored for compatibility with Vault. Has no effect: plugins are built in.
    plugin_version: String,
    /// Statements that `rotate-root` runs. Empty means the plugin's default.
    root_credentials_rotate_statements: Vec<String>,
    /// Whether the connection is tested when it is configured.
    verify_connection: bool,
    /// Stored for compatibility with Vault. Has no effect: root credentials are never rotated automatically.
    disable_automated_rotation: bool,
    /// Always 0: root credentials are not rotated automatically.
    rotation_period: Seconds,
    /// Always empty: root credentials are not rotated automatically.
    rotation_policy: String,
    /// Always empty: root credentials are not rotated automatically.
    rotation_schedule: String,
    /// Always 0: root credentials are not rotated automatically.
    rotation_window: Seconds,
    /// Always false: a static role's password is rotated when the role is created.
    skip_static_role_import_rotation: bool,
}

pub(crate) async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Shown>, Failure> {
    let mut connection: Connection = cx.store.need(&name).await?;
    if let Some(url) = &mut connection.connection_url {
        *url = without_password(url);
    }
    Ok(Data(Shown {
        allowed_roles: connection.allowed_roles.clone(),
        connection_details: details::of(&connection)?,
        password_policy: connection.password_policy.clone(),
        plugin_name: connection.plugin_name.clone(),
        plugin_version: connection.plugin_version.clone(),
        root_credentials_rotate_statements: connection.root_rotation_statements.clone(),
        verify_connection: connection.verify_connection != Some(false),
        disable_automated_rotation: connection.disable_automated_rotation,
        ..Shown::default()
    }))
}

/// Where the password of a URL begins and ends, if one stands there that is not to be put in.
fn password_in(url: &str) -> Option<(usize, usize)> {
    let start = url.find("://").map_or(0, |at| at + 3);
    let authority = url.get(start..)?;
    let end = authority.find(['/', '?']).unwrap_or(authority.len());
    let authority = authority.get(..end)?;
    let (user, _) = authority.rsplit_once('@')?;
    let (name, password) = user.split_once(':')?;
    let begins = start + name.len() + 1;
    (!password.is_empty() && !password.contains("{{")).then_some((begins, begins + password.len()))
}

fn without_password(url: &str) -> String {
    match password_in(url) {
        Some((start, end)) => {
            let parts = (url.get(..start), url.get(end..));
            let (before, after) = (parts.0.unwrap_or_default(), parts.1.unwrap_or_default());
            format!("{before}xxxxx{after}")
        }
        None => url.to_owned(),
    }
}

pub(crate) async fn change(cx: Cx<'_>, change: Change<Connection>) -> Result<Answer, Failure> {
    let old = cx.store.get::<Connection>(&change.name).await?;
    let next_password = old.as_ref().and_then(|old| old.next_password.clone());
    let spellings = old.as_ref().map(|old| old.spellings.clone());
    let mut connection = change.onto(old)?;
    // Nobody else's business.
    connection.next_password = next_password;
    connection.spellings = spellings.unwrap_or_default();
    if connection.plugin_name.is_empty() {
        return Err(Failure::bad("empty plugin name"));
    }
    let cannot = |error: Failure| {
        let why = error.to_string();
        Failure::BadRequest(format!("error creating database object: {why}"))
    };
    if change.names("password") {
        // Whatever was on its way before, this is the one.
        connection.next_password = None;
        cx.store.remove::<Rotation>(&change.name);
    }
    connection.renamed()?;
    let kind = connection.kind()?;
    let template = connection.template().map_err(cannot)?;
    let some = [("DisplayName", "name"), ("RoleName", "role")];
    template.make(&some, cx.request.now_ms).map_err(cannot)?;
    let level = cx.store.feature_level();
    Feature::VaultSettings.require_for("username_template", template.is_extended(), level)?;
    let server = drivers::open(cx, kind, &connection).map_err(cannot)?;
    let mut warnings = server.review(level).map_err(cannot)?;
    if connection.verify_connection != Some(false) {
        done(server.verify()).await.map_err(|error| {
            let why = error.to_string();
            let why = why.trim_start_matches("1 error occurred:\n\t* ").trim_end();
            Failure::BadRequest(format!(
                "error creating database object: error verifying connection: {why}"
            ))
        })?;
    }
    if Feature::VaultSettings.require(level).is_ok() {
        details::note_spellings(&mut connection, &change, cx.request.fields)?;
    } else {
        // Version 0.1.0 accepts these, and stores neither.
        connection.verify_connection = None;
        if std::mem::take(&mut connection.disable_automated_rotation) {
            warnings
                .push("disable_automated_rotation is not stored below feature level 2.".to_owned());
        }
    }
    cx.store.put(&change.name, &connection)?;
    if password_in(connection.connection_url.as_deref().unwrap_or_default()).is_some() {
        warnings.push(
            "connection_url contains a password. Write {{password}} in its place, so that rotate-root works and readers of the connection cannot see it.".to_owned(),
        );
    }
    Ok(warnings.into_iter().fold(Answer::default(), Answer::warn))
}

pub(crate) async fn forget(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    cx.store.remove::<Connection>(&name);
    cx.store.remove::<Rotation>(&name);
    drivers::close(cx, &name);
    Ok(())
}

pub(crate) async fn reset(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    let connection = named(cx, &name).await?;
    drivers::close(cx, &name);
    done(drivers::of(cx, &name, &connection)?.check()).await
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct ReloadRequest {
    /// Name of the database plugin.
    plugin_name: String,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ReloadResponse {
    /// Names of the connections that were reset.
    connections: Vec<String>,
    /// Number of connections that were reset.
    count: usize,
}

/// Resets every connection that uses a plugin.
pub(crate) async fn reload(
    cx: Cx<'_>,
    request: ReloadRequest,
) -> Result<Data<ReloadResponse>, Failure> {
    let mut found = Vec::new();
    for name in cx.store.names::<Connection>("").await? {
        let connection = cx.store.get::<Connection>(&name).await?;
        if let Some(connection) = connection.filter(|one| one.plugin_name == request.plugin_name) {
            drivers::close(cx, &name);
            found.push((name, connection));
        }
    }
    for (name, connection) in &found {
        if connection.verify_connection != Some(false) {
            let checked = done(drivers::of(cx, name, connection)?.check()).await;
            checked.map_err(|error| {
                Failure::Refused(format!("failed to reload connection {name:?}: {error}"))
            })?;
        }
    }
    Ok(Data(ReloadResponse {
        count: found.len(),
        connections: found.into_iter().map(|(name, _)| name).collect(),
    }))
}

/// Changes the password of the server's own user.
pub(crate) async fn rotate(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    let mut connection = named(cx, &name).await?;
    let missing = |what: &str| {
        refused(format!(
            "unable to rotate root credentials: no {what} in configuration"
        ))
    };
    let username = connection.username.clone();
    let username = username.filter(|username| !username.is_empty());
    let username = username.ok_or_else(|| missing("username"))?;
    let is_set = |password: &Secret| !password.reveal().is_empty();
    if !connection.password.as_ref().is_some_and(is_set) {
        return Err(missing("password"));
    }
    if connection.next_password.is_some() {
        // One that was cut off: first it must be known what became of it.
        connection = settle(cx, &name, connection).await?;
    }
    let password = cx.store.new_password(&connection.password_policy).await?;
    let server = drivers::of(cx, &name, &connection)?;
    done(server.check()).await?;
    let since_ms = cx.request.now_ms;
    connection.next_password = Some(password.clone());
    connection.renamed()?;
    cx.store.put(&name, &connection)?;
    cx.store.put(&name, &Rotation { since_ms })?;
    cx.store.save().await?;
    let statements = &connection.root_rotation_statements;
    done(server.set_password(statements, &username, &password)).await?;
    put_password(cx, &name, connection, password).await
}

/// Stores the password that the database has.
async fn put_password(
    cx: Cx<'_>,
    name: &str,
    was: Connection,
    password: Secret,
) -> Result<(), Failure> {
    let mut connection: Connection = named(cx, name).await?;
    if connection.form != was.form {
        // An operator was faster, and has said what it is.
        return Ok(());
    }
    connection.password = Some(password);
    connection.next_password = None;
    connection.renamed()?;
    cx.store.put(name, &connection)?;
    cx.store.remove::<Rotation>(name);
    drivers::close(cx, name);
    Ok(())
}

/// Finds out which password the database has, and stores that one alone.
async fn settle(cx: Cx<'_>, name: &str, connection: Connection) -> Result<Connection, Failure> {
    let mut last = None;
    for password in connection.passwords() {
        let mut one = connection.clone();
        (one.password, one.next_password) = (Some(password.clone()), None);
        let server = drivers::open(cx, one.kind()?, &one)?;
        match done(server.check()).await {
            Ok(()) => {
                put_password(cx, name, connection, password).await?;
                cx.store.save().await?;
                return named(cx, name).await;
            }
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| refused("no password")))
}

/// Finishes changes of passwords that were cut off.
pub(crate) async fn finish_rotations(cx: Cx<'_>) -> Result<(), Failure> {
    for name in cx.store.names::<Rotation>("").await? {
        match finish_rotation(cx, &name).await {
            Err(Failure::Internal(error)) => {
                tracing::warn!(error, "skipping an unfinished root password rotation");
            }
            finished => finished?,
        }
    }
    Ok(())
}

async fn finish_rotation(cx: Cx<'_>, name: &str) -> Result<(), Failure> {
    let Some(rotation) = cx.store.get::<Rotation>(name).await? else {
        return Ok(());
    };
    // Who began it may still be at it.
    let patience_ms = strongroom_kit::lease::ANNOUNCED.as_secs() * 1000;
    if cx.request.now_ms < rotation.since_ms + patience_ms {
        return Ok(());
    }
    match cx.store.get::<Connection>(name).await? {
        Some(connection) if connection.next_password.is_some() => {
            // The database may be away; it is tried again.
            let _ = settle(cx, name, connection).await;
        }
        _ => cx.store.remove::<Rotation>(name),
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
            assert_eq!(without_password(url), want);
        }
    }
}
