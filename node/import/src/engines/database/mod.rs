//! The database engine: connections, roles and static roles.

mod rotations;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use strongroom_database::import::{self, Obstacle, StaticAccount};
use strongroom_kit::{Failure, fields::Texts};

use self::rotations::Rotations;
use crate::{
    Effect, Error,
    error::Problem,
    job::Job,
    source::object::{Object, is_zero},
};

/// Each kind of statements: its stored name, and its field, which is also the stored name of its legacy form.
const STATEMENTS: [(&str, &str); 4] = [
    ("creation", "creation_statements"),
    ("renewal", "renew_statements"),
    ("revocation", "revocation_statements"),
    ("rollback", "rollback_statements"),
];

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    let mut rotations = Rotations::read(job)?;
    let mut missing = BTreeSet::new();
    for name in job.source.names("config/") {
        let path = format!("config/{name}");
        let stored = job.record(&path, |json| connection(job, name, json, &mut rotations))?;
        if stored.is_none() {
            missing.insert(name);
        }
    }
    job.each("role/", |name, json| {
        dynamic_role(job, name, role_of(json, &missing)?)
    })?;
    job.each("static-role/", |name, json| {
        static_role(job, name, role_of(json, &missing)?, &rotations)
    })?;
    Ok(())
}

fn connection(
    job: &Job<'_, '_>,
    name: &str,
    json: &[u8],
    rotations: &mut Rotations,
) -> Result<(), Problem> {
    let subject = format!("config/{name}");
    let mut config = Object::parse(json)?;
    let plugin: String = config.take("plugin_name")?;
    if !strongroom_database::plugins().contains(&plugin.as_str()) {
        return Err(Problem::Record(format!(
            "the plugin {plugin} is not supported"
        )));
    }
    for (field, value) in config.take::<Map<String, Value>>("connection_details")? {
        let is_set = !is_zero(&value) && value != "false";
        match field.as_str() {
            "auth_type" | "self_managed" if is_set => {
                return Err(Problem::Record(format!("{field} is not supported")));
            }
            "auth_type" | "self_managed" => {}
            _ => config.set(&field, value),
        }
    }
    config.set("plugin_name", plugin);
    let allowed: Vec<String> = config.take("allowed_roles")?;
    config.set("allowed_roles", allowed);
    config.copy(&["verify_connection"]);
    config.copy_set(&[
        "disable_automated_rotation",
        "password_policy",
        "plugin_version",
        "root_credentials_rotate_statements=root_rotation_statements",
    ]);
    let schedule = [
        "rotation_period",
        "rotation_policy",
        "rotation_schedule",
        "rotation_window",
    ];
    let is_scheduled = schedule
        .iter()
        .any(|field| config.peek(field).is_some_and(|value| !is_zero(value)));
    config.ignore(&schedule);
    if config.take::<bool>("skip_static_role_import_rotation")? {
        let reason = "skip_static_role_import_rotation is not supported: creating a static role rotates its password";
        job.changed(&subject, reason);
    }
    let fields = config.finish()?;
    let pending = rotations.take_root(name);
    let stored = job.run_once(async |cx| import::connection(cx, name, &fields, pending))?;
    if is_scheduled {
        let reason = "automatic rotation of the root password is not supported; schedule calls to rotate-root";
        job.note(Effect::NotImported, &subject, reason);
    }
    if !stored.ignored.is_empty() {
        let names = stored.ignored.join(", ");
        job.changed(&subject, format!("these fields are ignored: {names}"));
    }
    if let Some(obstacle) = stored.obstacle {
        job.note(Effect::Disabled, &subject, explained(obstacle));
    }
    Ok(())
}

fn explained(obstacle: Obstacle) -> String {
    let text = |why: Failure| why.to_string().trim().to_owned();
    match obstacle {
        Obstacle::Invalid(why) => format!(
            "{}; it is imported with its password: correct it, or provide the files that it names on each server",
            text(why)
        ),
        Obstacle::Unenforced(why) => format!(
            "{}; it is imported with its password and without allowed_roles: correct it, and set them again",
            text(why)
        ),
    }
}

/// A role, with the fields that both kinds have. `missing` are the connections that are not imported.
fn role_of(json: &[u8], missing: &BTreeSet<&str>) -> Result<Object, Problem> {
    let mut role = Object::parse(json)?;
    let connection: String = role.take("db_name")?;
    if missing.contains(connection.as_str()) {
        return Err(Problem::Record(format!(
            "its connection {connection} is not imported"
        )));
    }
    role.set("db_name", connection);
    if role.take::<u64>("credential_type")? != 0 {
        return Err(Problem::new(
            "its credential_type is not supported: only password is",
        ));
    }
    let options: Texts = role.take("credential_config")?;
    if !options.is_empty() {
        role.set("credential_config", serde_json::to_value(options)?);
    }
    role.ignore(&["name", "skip_import_rotation"]);
    Ok(role)
}

fn dynamic_role(job: &Job<'_, '_>, name: &str, mut role: Object) -> Result<(), Problem> {
    let mut statements = role.object("statements")?;
    // The first versions of the engine misspelled it.
    let mut misspelled: String = statements.take("creation_statments")?;
    for (kind, field) in STATEMENTS {
        let mut list: Vec<String> = statements.take(kind)?;
        let legacy = [statements.take(field)?, std::mem::take(&mut misspelled)];
        if list.is_empty() {
            list.extend(legacy.into_iter().find(|text| !text.is_empty()));
        }
        role.set(field, list);
    }
    statements.ignore(&["rotation"]);
    statements.finish()?;
    role.copy_durations(&["default_ttl", "max_ttl"])?;
    job.write_once(&format!("roles/{name}"), &role.finish()?)?;
    Ok(())
}

fn static_role(
    job: &Job<'_, '_>,
    name: &str,
    mut role: Object,
    rotations: &Rotations,
) -> Result<(), Problem> {
    let statements: Vec<String> = role.object("statements")?.take("rotation")?;
    role.set("rotation_statements", statements);
    role.ignore(&["default_ttl", "max_ttl"]);
    let mut stored = role.object("static_account")?;
    for field in ["username", "rotation_schedule"] {
        role.set(field, stored.take::<String>(field)?);
    }
    for field in ["rotation_period", "rotation_window"] {
        role.set(field, stored.seconds(field)?);
    }
    let rotated_ms = stored.ms("last_vault_rotation")?;
    let account = StaticAccount {
        password: stored.take("password")?,
        pending: rotations.of_static_role(name, rotated_ms),
        rotated_ms,
        due_ms: stored.ms("next_vault_rotation")?,
    };
    // The parsed form of `rotation_schedule`.
    stored.ignore(&["schedule"]);
    stored.finish()?;
    let fields = role.finish()?;
    job.run_once(async |cx| import::static_role(cx, name, &fields, account))
}
