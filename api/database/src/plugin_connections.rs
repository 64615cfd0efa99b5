//! Decides whether a connection uses an external plugin, and configures one that does.

use serde::Deserialize;
use strongroom_kit::{Cx, Failure, Feature, RequestFields, Transaction};

use crate::{
    details::{self, is_detail},
    driver_api::with_database_timeout,
    drivers::{
        self,
        plugin::{PluginDriver, hold_leadership},
    },
    records::{connection::DatabaseConnection, kind::DatabaseKind},
};

#[derive(Deserialize, schemars::JsonSchema)]
struct PluginSelector {
    plugin_name: Option<String>,
    plugin_version: Option<String>,
}

/// Returns the version of the catalog entry that the written connection uses, or `None` for a
/// built-in driver. A connection keeps its plugin, whatever has been registered or deregistered
/// since, unless the request changes `plugin_name` or `plugin_version`.
pub(crate) async fn select_plugin(
    cx: Cx<'_>,
    old: Option<&DatabaseConnection>,
) -> Result<Option<String>, Failure> {
    let sent: PluginSelector =
        details::to_params("", cx.request.fields, |_| true, &mut Vec::new())?;
    let stored = old.map_or(("", ""), |old| (&old.plugin_name, &old.plugin_version));
    let name = sent.plugin_name.as_deref().unwrap_or(stored.0);
    let version = sent.plugin_version.as_deref().unwrap_or(stored.1);
    let was_external = old.is_some_and(DatabaseConnection::is_external);
    if (name, version) == stored {
        return Ok(was_external.then(|| version.to_owned()));
    }

    let found = match cx.store.database_plugins() {
        Some(plugins) => plugins.find(name, version).await,
        None => Ok(None),
    };
    let has_driver = DatabaseKind::from_plugin_name(name).is_some();
    match found {
        Ok(Some(version)) => {
            Feature::Plugins.require(cx.store.feature_level())?;
            Ok(Some(version))
        }
        // A built-in driver accepts any version.
        Ok(None) | Err(Failure::BadRequest(_)) if has_driver && !was_external => Ok(None),
        Ok(None) if version.is_empty() || version.ends_with("+builtin") => Ok(None),
        Ok(None) => Err(Failure::BadRequest(format!(
            "error creating database object: plugin not found in the catalog: {name} {version}"
        ))),
        Err(failure) => Err(failure),
    }
}

/// The number of connections in a mount's `store` that use this version of an external plugin.
///
/// # Errors
/// If a connection cannot be read, as during an outage of the HSM.
pub async fn count_plugin_connections(
    store: &Transaction<'_>,
    plugin: &str,
    version: &str,
) -> Result<usize, Failure> {
    let mut count = 0;
    for name in store.names::<DatabaseConnection>("").await? {
        let connection = store.get::<DatabaseConnection>(&name).await?;
        count += usize::from(connection.is_some_and(|it| {
            it.is_external() && it.plugin_name == plugin && it.plugin_version == version
        }));
    }
    Ok(count)
}

/// Merges the request's details into those of `connection`, initializes the plugin with them, and
/// keeps the details that it returns.
pub(crate) async fn configure_plugin(
    cx: Cx<'_>,
    name: &str,
    connection: &mut DatabaseConnection,
    verify: bool,
) -> Result<(), Failure> {
    if !connection.is_external() {
        drivers::evict_driver(cx, name);
    }
    let old = details::with_secrets(connection, connection.password.as_ref())?;
    let sent = cx.request.fields.iter();
    let merged = old.iter().chain(sent.filter(|(name, _)| is_detail(name)));
    let merged = merged.map(|(name, value)| (name.clone(), value.clone()));
    details::set_for_plugin(connection, merged.collect())?;

    let _leadership = hold_leadership(cx, connection)?;
    let driver = PluginDriver::separate(cx, connection.clone())?;
    let returned = with_database_timeout(driver.configure(drivers::cache_key(cx, name), verify));
    let returned = returned.await.map_err(|error| {
        if let Failure::Refused(reason) | Failure::Away(reason) = &error {
            return Failure::BadRequest(format!("error creating database object: {reason}"));
        }
        error
    })?;

    let password = connection.password.clone();
    details::set_for_plugin(connection, returned)?;
    if connection.next_password.is_some() {
        // The plugin may have returned the pending password in place of this one.
        connection.password = password;
    }
    Ok(())
}

/// The fields for a built-in driver: those of the request, and the details of a plugin that the
/// connection has used so far.
pub(crate) fn fields_for_built_in(
    cx: Cx<'_>,
    old: Option<&DatabaseConnection>,
) -> Result<RequestFields, Failure> {
    let mut fields = match old {
        Some(old) => (*details::of_plugin(old)?).clone(),
        None => serde_json::Map::new(),
    };
    fields.retain(|name, _| is_detail(name));
    fields.extend((**cx.request.fields).clone());
    Ok(fields.into())
}
