//! Converts the database engine: connections, roles and static roles.
//!
//! In a list of fields to copy, `a=b` copies the stored field `a` to the request field `b`.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use strongroom_database::import::{self, ConnectionImportProblem, StaticAccount};
use strongroom_kit::{Failure, fields::StringMap};
use strongroom_plugins::PluginType;

use super::rotations::{InFlightRotations, take_private_key};
use crate::{
    FindingEffect, ImportError,
    error::ConversionError,
    job::MountJob,
    plugins::{SourcePluginUse, TargetBackend},
    root_rotation::SourceRootRotation,
    source::json_record::{JsonRecord, is_zero},
};

/// The names of one kind of statements of a dynamic role.
struct StatementNames {
    /// The stored name of the list of statements.
    stored: &'static str,
    /// The request field, which is also the stored name of the legacy form, a single string.
    field: &'static str,
}

const STATEMENTS: [StatementNames; 4] = [
    StatementNames {
        stored: "creation",
        field: "creation_statements",
    },
    StatementNames {
        stored: "renewal",
        field: "renew_statements",
    },
    StatementNames {
        stored: "revocation",
        field: "revocation_statements",
    },
    StatementNames {
        stored: "rollback",
        field: "rollback_statements",
    },
];

/// The stored number of the credential type `rsa_private_key`.
const PRIVATE_KEY_TYPE: u64 = 1;

/// The connections whose roles need special treatment, by name.
#[derive(Default)]
struct SourceConnections<'a> {
    skipped: BTreeSet<&'a str>,
    on_plugins: BTreeSet<&'a str>,
}

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let mut rotations = InFlightRotations::read(job)?;

    let mut connections = SourceConnections::default();
    for name in job.source.relative_paths("config/") {
        let path = format!("config/{name}");
        let imported = job.convert_record(&path, |json| {
            convert_connection(job, name, json, &mut rotations)
        })?;
        match imported {
            None => connections.skipped.insert(name),
            Some(TargetBackend::Plugin(_)) => connections.on_plugins.insert(name),
            Some(TargetBackend::SameBuiltIn | TargetBackend::Replacement(_)) => continue,
        };
    }

    job.convert_each("role/", |name, json| {
        convert_dynamic_role(job, name, parse_common_role_fields(json, &connections)?)
    })?;
    job.convert_each("static-role/", |name, json| {
        convert_static_role(
            job,
            name,
            parse_common_role_fields(json, &connections)?,
            &rotations,
        )
    })?;
    Ok(())
}

fn convert_connection(
    job: &MountJob<'_, '_>,
    name: &str,
    json: &[u8],
    rotations: &mut InFlightRotations,
) -> Result<TargetBackend, ConversionError> {
    let subject = format!("config/{name}");
    let mut config = JsonRecord::parse(json)?;
    let backend = select_backend(job, &mut config)?;
    let is_plugin = matches!(backend, TargetBackend::Plugin(_));

    let mut plugin_details = Map::new();
    for (field, value) in config.take::<Map<String, Value>>("connection_details")? {
        let is_set = !is_zero(&value) && value != "false";
        match field.as_str() {
            _ if is_plugin && field != "self_managed" => {
                plugin_details.insert(field, value);
            }
            "auth_type" | "self_managed" if is_set => {
                return Err(ConversionError::Skipped(format!(
                    "{field} is not supported"
                )));
            }
            "auth_type" | "self_managed" => {}
            _ => config.set(&field, value),
        }
    }

    let allowed_roles: Vec<String> = config.take("allowed_roles")?;
    config.set("allowed_roles", allowed_roles);
    if config.peek("disable_automated_rotation") == Some(&Value::Bool(true)) {
        config.set("disable_automated_rotation", true);
    }
    let rotation = SourceRootRotation::take(&mut config)?;
    config.copy(&["verify_connection"]);
    config.copy_nonzero(&[
        "password_policy",
        "root_credentials_rotate_statements=root_rotation_statements",
    ]);

    if config.take::<bool>("skip_static_role_import_rotation")? {
        let reason = "skip_static_role_import_rotation is not supported: creating a static role \
                      rotates its password";
        job.report_difference(&subject, reason);
    }

    let fields = config.into_request()?;
    let pending_password = rotations.take_root_password(name);
    if is_plugin {
        job.run_in_engine(async |cx| {
            import::plugin_connection(cx, name, &fields, plugin_details, pending_password)
        })?;
        rotation.store_with(job, &subject, |fields| {
            job.run_in_engine(async |cx| import::root_schedule(cx, name, fields).await)
        })?;
        return Ok(backend);
    }
    let imported =
        job.run_in_engine(async |cx| import::connection(cx, name, &fields, pending_password))?;

    rotation.store_with(job, &subject, |fields| {
        if matches!(
            imported.obstacle,
            Some(ConnectionImportProblem::Unenforced(_))
        ) {
            return Err(ConversionError::skipped("the connection is disabled"));
        }
        job.run_in_engine(async |cx| import::root_schedule(cx, name, fields).await)
    })?;
    if !imported.ignored.is_empty() {
        let names = imported.ignored.join(", ");
        job.report_difference(&subject, format!("these fields are ignored: {names}"));
    }
    // `obstacle`: why the connection, which is stored regardless, does not work as it did in the
    // source.
    if let Some(problem) = imported.obstacle {
        job.add_finding(FindingEffect::Disabled, &subject, describe_problem(problem));
    }
    Ok(backend)
}

/// Decides what runs a connection, and sets its `plugin_name` and `plugin_version`.
fn select_backend(
    job: &MountJob<'_, '_>,
    config: &mut JsonRecord,
) -> Result<TargetBackend, ConversionError> {
    let plugins = &job.context.plugins;
    let mut name: String = config.take("plugin_name")?;
    let mut version: String = config.take("plugin_version")?;
    let backend = plugins.select(&SourcePluginUse {
        kind: PluginType::Database,
        name: &name,
        version: &version,
        overrides_pin: config.take("override_pinned_version")?,
        ran_externally: false,
    })?;
    if let TargetBackend::Plugin(plugin) = &backend {
        name.clone_from(&plugin.name);
        version.clone_from(&plugin.version);
    } else if !strongroom_database::plugins().contains(&name.as_str()) {
        return Err(ConversionError::Skipped(format!(
            "the plugin {name} is not supported; {}",
            plugins.advice(PluginType::Database, &name)
        )));
    }
    config.set("plugin_name", name);
    if !version.is_empty() {
        config.set("plugin_version", version);
    }
    Ok(backend)
}

fn describe_problem(problem: ConnectionImportProblem) -> String {
    let message_of = |failure: Failure| failure.to_string().trim().to_owned();
    match problem {
        ConnectionImportProblem::Invalid(failure) => format!(
            "{}; it is imported with its password: correct it, or provide the files that it names \
             on each server",
            message_of(failure)
        ),
        ConnectionImportProblem::Unenforced(failure) => format!(
            "{}; it is imported with its password and without allowed_roles: correct it, and set \
             them again",
            message_of(failure)
        ),
    }
}

/// Parses a role and handles the fields that dynamic and static roles share. Fails if its
/// connection is not imported.
fn parse_common_role_fields(
    json: &[u8],
    connections: &SourceConnections<'_>,
) -> Result<JsonRecord, ConversionError> {
    let mut role = JsonRecord::parse(json)?;
    let connection: String = role.take("db_name")?;
    if connections.skipped.contains(connection.as_str()) {
        return Err(ConversionError::Skipped(format!(
            "its connection {connection} is not imported"
        )));
    }
    match role.take::<u64>("credential_type")? {
        0 => {}
        PRIVATE_KEY_TYPE if connections.on_plugins.contains(connection.as_str()) => {
            role.set("credential_type", "rsa_private_key");
        }
        _ => {
            return Err(ConversionError::skipped(
                "its credential_type is not supported: only password is, and rsa_private_key with \
                 an external plugin",
            ));
        }
    }
    role.set("db_name", connection);
    let options: Map<String, Value> = role.take("credential_config")?;
    let as_text = |value: Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
    };
    let options = options
        .into_iter()
        .map(|(name, value)| (name, as_text(value)));
    let options: StringMap = options.collect();
    if !options.is_empty() {
        role.set("credential_config", serde_json::to_value(options)?);
    }
    role.ignore(&["name", "skip_import_rotation"]);
    Ok(role)
}

fn convert_dynamic_role(
    job: &MountJob<'_, '_>,
    name: &str,
    mut role: JsonRecord,
) -> Result<(), ConversionError> {
    let mut statements = role.take_object("statements")?;
    // The first versions of the engine stored this field under a misspelled name.
    let mut misspelled: String = statements.take("creation_statments")?;
    for StatementNames { stored, field } in STATEMENTS {
        let mut list: Vec<String> = statements.take(stored)?;
        let legacy = [statements.take(field)?, std::mem::take(&mut misspelled)];
        if list.is_empty() {
            list.extend(legacy.into_iter().find(|text| !text.is_empty()));
        }
        role.set(field, list);
    }
    statements.ignore(&["rotation"]);
    statements.reject_unhandled_fields()?;
    role.copy_durations(&["default_ttl", "max_ttl"])?;
    job.write_endpoint_without_readback(&format!("roles/{name}"), &role.into_request()?)?;
    Ok(())
}

fn convert_static_role(
    job: &MountJob<'_, '_>,
    name: &str,
    mut role: JsonRecord,
    rotations: &InFlightRotations,
) -> Result<(), ConversionError> {
    let statements: Vec<String> = role.take_object("statements")?.take("rotation")?;
    role.set("rotation_statements", statements);
    role.ignore(&["default_ttl", "max_ttl"]);

    let mut stored_account = role.take_object("static_account")?;
    for field in ["username", "rotation_schedule"] {
        role.set(field, stored_account.take::<String>(field)?);
    }
    for field in ["rotation_period", "rotation_window"] {
        role.set(field, stored_account.take_seconds(field)?);
    }

    let rotated_ms = stored_account.take_unix_ms("last_vault_rotation")?;
    let password = stored_account.take("password")?;
    let account = StaticAccount {
        password: take_private_key(&mut stored_account, "private_key")?.unwrap_or(password),
        pending: rotations.static_role_password(name, rotated_ms),
        rotated_ms,
        due_ms: stored_account.take_unix_ms("next_vault_rotation")?,
    };

    // The parsed form of `rotation_schedule`.
    stored_account.ignore(&["schedule"]);
    stored_account.reject_unhandled_fields()?;
    let fields = role.into_request()?;
    job.run_in_engine_without_readback(async |cx| import::static_role(cx, name, &fields, account))
}
