//! Manages database connections.
//!
//! A username template is *extended* if it has syntax that version 0.1.0 rejects.
//!
//! `spellings` keeps the JSON form in which a client wrote each setting, so that reads return that
//! form.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_external::{
    login_guard,
    rotation::{CombinedFields, RootRotationUpdate, WithRootRotation, with_root_status},
};
use strongroom_kit::{
    Cx, Data, Failure, Feature, NamePath, PartialUpdate, RequestFields, Response,
    fields::{self, UntypedParams, parse_bool},
    lease_origin,
};
use strongroom_responses::engines::DatabaseConnectionResponse;

use crate::{
    details::{self, find_password_range, is_detail},
    driver_api::{DatabaseDriver, with_database_timeout},
    drivers::{self, load_connection, plugin::hold_leadership},
    login::{self, guarded_driver},
    plugin_connections::{configure_plugin, fields_for_built_in, select_plugin},
    records::connection::DatabaseConnection,
    root_rotation::{PendingRootRotation, credential},
};

/// Details of Vault's SQL plugins that the built-in drivers lack.
const CLOUD_LOGIN_FIELDS: [&str; 4] = [
    "auth_type",
    "service_account_json",
    "use_private_ip",
    "use_psc",
];

pub(crate) async fn read_connection(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Response, Failure> {
    let mut connection: DatabaseConnection = cx.store.get_or_not_found(&name).await?;
    if let Some(url) = &mut connection.connection_url {
        *url = redact_url_password(url);
    }
    let mut data = fields::to_object(&DatabaseConnectionResponse {
        allowed_roles: connection.allowed_roles.clone(),
        connection_details: details::connection_details(&connection)?,
        password_policy: connection.password_policy.clone(),
        plugin_name: connection.plugin_name.clone(),
        plugin_version: connection.plugin_version.clone(),
        root_credentials_rotate_statements: connection.root_rotation_statements.clone(),
        verify_connection: connection.verify_connection != Some(false),
        disable_automated_rotation: connection.disable_automated_rotation,
        ..DatabaseConnectionResponse::default()
    })?;
    if connection.is_external() && !connection.plugin_version.is_empty() {
        data.insert(
            "running_plugin_version".to_owned(),
            connection.plugin_version.into(),
        );
    }
    with_root_status(cx, credential(&name), Response::from_data(&data)?).await
}

/// Whether `url` has a password of its own, which a rotation would leave behind.
fn has_literal_password(url: &str) -> bool {
    let is_literal =
        |rest: &str| rest.trim_start().starts_with('=') && !url.contains("{{password}}");
    find_password_range(url).is_some()
        || url
            .replace("sslpassword", "")
            .split("password")
            .skip(1)
            .any(is_literal)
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
    params: UntypedParams<NamePath, CombinedFields<DatabaseConnection, RootRotationUpdate>>,
) -> Result<Response, Failure> {
    let name = &params.path.name;
    let root = credential(name);
    // A rotation in flight would invalidate the password that this request verifies.
    let _lock = root.lock(cx).await?;
    let old = cx.store.get::<DatabaseConnection>(name).await?;
    let plugin_version = select_plugin(cx, old.as_ref()).await?;

    // Only an external plugin knows the types of its details.
    let mut unknown_fields = Vec::new();
    let WithRootRotation::<PartialUpdate<DatabaseConnection>> {
        params: change,
        rotation,
    } = if plugin_version.is_some() {
        let is_setting = |field: &str| !is_detail(field);
        details::to_params(name, cx.request.fields, is_setting, &mut unknown_fields)?
    } else {
        let fields = fields_for_built_in(cx, old.as_ref())?;
        let is_supported =
            |field: &str| !CLOUD_LOGIN_FIELDS.contains(&field) && field != "self_managed";
        details::to_params(name, &fields, is_supported, &mut unknown_fields)?
    };
    unknown_fields.retain(|field| is_detail(field));

    let stored = old.clone().unwrap_or_default();
    let mut connection = DatabaseConnection {
        // These fields are internal: a request must not set them.
        next_password: stored.next_password,
        spellings: stored.spellings,
        plugin_details: stored.plugin_details.filter(|_| plugin_version.is_some()),
        ..change.apply_to(old.clone())?
    };
    if connection.plugin_name.is_empty() {
        return Err(Failure::bad_request("empty plugin name"));
    }
    if has_new_password(cx) {
        // An explicit password replaces that of an unfinished rotation.
        connection.next_password = None;
        cx.store.remove::<PendingRootRotation>(name);
        root.abandon(cx).await?;
    }
    let is_repeated = old.as_ref() == Some(&connection) && !cx.request.fields.is_empty();
    connection.bump_revision()?;

    let mut warnings = Vec::new();
    if let Some(version) = plugin_version {
        connection.plugin_version = version;
        let verify = needs_verification(cx, name, &connection).await?;
        configure_plugin(cx, name, &mut connection, verify).await?;
        login::reset(cx, name, false)?;
    } else {
        warnings =
            configure_built_in(cx, &change, old.as_ref(), &mut connection, is_repeated).await?;
    }
    cx.store.put(name, &connection)?;
    if let Some(address) = old.and_then(|old| address_of(cx, &old))
        && Some(&address) != address_of(cx, &connection).as_ref()
    {
        lease_origin::record_move(cx, name, address).await?;
    }

    store_schedule(cx, name, &connection, rotation).await?;
    if has_password_in_url(&connection) {
        warnings.push(
            "connection_url contains a password. Write {{password}} in its place, so that \
             rotate-root works and readers of the connection cannot see it."
                .to_owned(),
        );
    }
    let response = warnings
        .into_iter()
        .fold(Response::default(), Response::with_warning);
    Ok(response.with_unknown_fields_warning(&unknown_fields))
}

fn has_new_password(cx: Cx<'_>) -> bool {
    let password = cx.request.fields.get("password");
    password.is_some_and(|password| !password.is_null())
}

/// Rejects `auth_type`, and returns a warning for each other of the [`CLOUD_LOGIN_FIELDS`] that is set.
fn check_cloud_login_fields(fields: &RequestFields) -> Result<Vec<String>, Failure> {
    const REASON: &str = "cloud IAM authentication is not available";
    let mut warnings = Vec::new();
    for name in CLOUD_LOGIN_FIELDS {
        let text = fields.get(name).and_then(Value::as_str);
        let is_false = text.is_some_and(|text| parse_bool(text.trim()) == Some(false));
        if is_false || fields.reject_unsupported(|field| field == name).is_ok() {
            continue;
        }
        if name == "auth_type" {
            return Err(Failure::BadRequest(format!(
                "{name} is not supported: {REASON}"
            )));
        }
        warnings.push(format!("{name} is ignored: {REASON}"));
    }
    Ok(warnings)
}

/// Checks and verifies a connection of a built-in driver, and returns warnings.
async fn configure_built_in(
    cx: Cx<'_>,
    change: &PartialUpdate<DatabaseConnection>,
    old: Option<&DatabaseConnection>,
    connection: &mut DatabaseConnection,
    is_repeated: bool,
) -> Result<Vec<String>, Failure> {
    let invalid_config = |error: Failure| {
        let reason = error.to_string();
        Failure::BadRequest(format!("error creating database object: {reason}"))
    };
    let mut warnings = check_cloud_login_fields(&fields_for_built_in(cx, old)?)?;
    let kind = connection.kind()?;
    let template = connection
        .parse_username_template()
        .map_err(invalid_config)?;
    let sample_fields = [("DisplayName", "name"), ("RoleName", "role")];
    template
        .render(&sample_fields, cx.request.now_ms)
        .map_err(invalid_config)?;
    let feature_level = cx.store.feature_level();
    template.require_level("username_template", feature_level)?;

    let driver = drivers::new_driver(cx, kind, connection).map_err(invalid_config)?;
    warnings.extend(
        driver
            .validate_config(feature_level)
            .map_err(invalid_config)?,
    );
    if needs_verification(cx, &change.name, connection).await? {
        verify(&*driver).await?;
        let is_locking = with_database_timeout(driver.locks_account()).await?;
        login::reset(cx, &change.name, is_locking)?;
    } else if old.is_some_and(|old| !has_same_credentials(old, connection)) {
        login_guard::mark_unproven(cx, &change.name).await?;
    } else {
        login_guard::permit_attempt(cx, &change.name, is_repeated).await?;
    }

    if Feature::VaultSettings.require(feature_level).is_ok() {
        details::record_spellings(connection, change, cx.request.fields)?;
    } else {
        // Version 0.1.0 accepts these two fields, and stores neither.
        connection.verify_connection = None;
        if std::mem::take(&mut connection.disable_automated_rotation) {
            warnings
                .push("disable_automated_rotation is not stored below feature level 2.".to_owned());
        }
    }
    drivers::evict_plugin_instance(cx, &change.name);
    Ok(warnings)
}

/// `None` for an external plugin, or if the connection is invalid, as an imported one can be.
fn address_of(cx: Cx<'_>, connection: &DatabaseConnection) -> Option<String> {
    if connection.is_external() {
        return None;
    }
    let driver = drivers::new_driver(cx, connection.kind().ok()?, connection).ok()?;
    Some(driver.address())
}

fn has_same_credentials(old: &DatabaseConnection, new: &DatabaseConnection) -> bool {
    (&old.username, &old.password) == (&new.username, &new.password)
        && (old.connection_url == new.connection_url || !has_password_in_url(new))
}

fn has_password_in_url(connection: &DatabaseConnection) -> bool {
    connection
        .connection_url
        .as_deref()
        .is_some_and(has_literal_password)
}

pub(crate) async fn store_schedule(
    cx: Cx<'_>,
    name: &str,
    connection: &DatabaseConnection,
    mut rotation: RootRotationUpdate,
) -> Result<(), Failure> {
    let can_rotate = connection.missing_root_field().is_none() && !has_password_in_url(connection);
    rotation.disable_automated_rotation = Some(connection.disable_automated_rotation);
    rotation.store(cx, credential(name), can_rotate).await
}

async fn needs_verification(
    cx: Cx<'_>,
    name: &str,
    connection: &DatabaseConnection,
) -> Result<bool, Failure> {
    let timing = credential(name).timing(cx).await?;
    if timing.schedule.is_set() {
        // A script that repeats its first write would destroy the only copy of the password.
        if has_new_password(cx) && timing.rotated_ms > 0 {
            return Ok(true);
        }
        // A failing schedule can be suspended while the database is unavailable.
        let is_schedule_field =
            |name: &String| name.starts_with("rotation_") || name == "disable_automated_rotation";
        let fields = cx.request.fields;
        if !fields.is_empty() && fields.keys().all(is_schedule_field) {
            return Ok(false);
        }
    }
    Ok(connection.verify_connection != Some(false))
}

async fn verify(driver: &dyn DatabaseDriver) -> Result<(), Failure> {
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
        })
}

pub(crate) async fn delete_connection(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    // A connection that cannot be read must still be removable.
    if let Ok(Some(old)) = cx.store.get::<DatabaseConnection>(&name).await
        && let Some(address) = address_of(cx, &old)
    {
        lease_origin::record_move(cx, &name, address).await?;
    }
    cx.store.remove::<DatabaseConnection>(&name);
    cx.store.remove::<PendingRootRotation>(&name);
    drivers::evict_driver(cx, &name);
    login::reset(cx, &name, false)?;
    credential(&name).forget(cx).await
}

pub(crate) async fn reset_connection(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    let connection = load_connection(cx, &name).await?;
    let _leadership = hold_leadership(cx, &connection)?;
    drivers::evict_driver(cx, &name);
    with_database_timeout(guarded_driver(cx, &name, &connection).await?.ping()).await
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
        if connection.is_external() || connection.verify_connection != Some(false) {
            let _leadership = hold_leadership(cx, connection)?;
            let ping_result = with_database_timeout(async {
                guarded_driver(cx, name, connection).await?.ping().await
            })
            .await;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_literal_password_is_found_in_every_form() {
        assert!(!has_literal_password("host=h sslpassword=P"));
        for url in [
            "postgresql://u:P@h",
            "host=h password = P",
            "postgresql://h?password=P",
        ] {
            assert!(has_literal_password(url), "{url}");
            assert!(
                !has_literal_password(&url.replace('P', "{{password}}")),
                "{url}"
            );
        }
    }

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
