//! Converts the LDAP secrets engine: `config`, `role/<name>`, `static-role/<name>` and the data of
//! leases. [`library`] converts the service account library.
//!
//! Roles are imported even if the configuration is not, because they hold passwords.

pub(crate) mod library;
#[cfg(test)]
mod tests;

use serde_json::{Map, Value, json};
use strongroom_credentials::ldap::import::{self, ImportedStaticRole};
use strongroom_kit::Secret;

use super::rotations::InFlightRotations;
use crate::{
    FindingEffect, ImportError, error::ConversionError, job::MountJob,
    ldap_connection::copy_ldap_connection, root_rotation::SourceRootRotation,
    source::json_record::JsonRecord,
};

/// The stored number of the `credential_type` `phrase`. Lower numbers mean `password`.
const PHRASE_CREDENTIAL_TYPE: u8 = 2;

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let rotations = InFlightRotations::read(job)?;
    let config = job.convert_record("config", |json| convert_config(job, json))?;
    if config.is_none() && job.source.contains("config") {
        let reason = "nothing is issued, rotated or revoked until you write the configuration; if \
                      the source has rotated bindpass, correct the source and import again";
        job.add_finding(FindingEffect::Disabled, "directory", reason);
    }
    job.convert_each("role/", |name, json| convert_dynamic_role(job, name, json))?;
    job.convert_each("static-role/", |name, json| {
        convert_static_role(job, name, json, &rotations)
    })?;
    for name in rotations.first_rotations() {
        let path = format!("static-role/{name}");
        if !job.source.contains(&path) {
            let reason = "its creation was unfinished, so its account may have a password that \
                          nobody knows; create the role again";
            job.add_finding(FindingEffect::NotImported, &path, reason);
        }
    }
    Ok(())
}

fn convert_config(job: &MountJob<'_, '_>, json: &[u8]) -> Result<(), ConversionError> {
    let mut config = JsonRecord::parse(json)?;
    config.flatten("LDAP")?;
    let rotation = SourceRootRotation::take(&mut config)?;
    copy_ldap_connection(&mut config);
    config.copy(&[
        "CaseSensitiveNames=case_sensitive_names",
        "use_pre111_group_cn_behavior",
    ]);
    config.copy_nonzero(&["length", "skip_static_role_import_rotation"]);
    match config.take::<u8>("credential_type")? {
        ..PHRASE_CREDENTIAL_TYPE => {}
        PHRASE_CREDENTIAL_TYPE => config.set("credential_type", "phrase"),
        _ => return Err(ConversionError::skipped("its credential_type is not known")),
    }
    let previous = config.take_optional::<Secret>("last_bind_password")?;
    let previous = previous.filter(|password| !password.reveal().is_empty());
    let rotated_ms = config.take_unix_ms("last_bind_password_rotation")?;
    let fields = config.into_request()?;
    job.run_in_engine(async |cx| import::config(cx, &fields, previous, rotated_ms))?;
    rotation.write(job, "config")
}

fn convert_dynamic_role(
    job: &MountJob<'_, '_>,
    name: &str,
    json: &[u8],
) -> Result<(), ConversionError> {
    let mut role = JsonRecord::parse(json)?;
    role.ignore(&["name"]);
    role.copy_nonzero(&[
        "creation_ldif",
        "deletion_ldif",
        "rollback_ldif",
        "username_template",
    ]);
    role.copy_durations(&["default_ttl", "max_ttl"])?;
    job.write_endpoint_without_readback(&format!("role/{name}"), &role.into_request()?)?;
    Ok(())
}

fn convert_static_role(
    job: &MountJob<'_, '_>,
    name: &str,
    json: &[u8],
    rotations: &InFlightRotations,
) -> Result<(), ConversionError> {
    let mut stored = JsonRecord::parse(json)?;
    stored.flatten("static_account")?;
    let rotated_ms = stored.take_unix_ms("last_vault_rotation")?;
    let role = ImportedStaticRole {
        username: stored.take("username")?,
        dn: stored.take("dn")?,
        rotation_period: stored.take_seconds("rotation_period")?,
        password: stored.take("password")?,
        last_password: stored.take("last_password")?,
        pending: rotations.static_role_password(name, rotated_ms),
        rotated_ms,
        due_ms: stored.take_unix_ms("next_vault_rotation")?,
    };
    stored.reject_unhandled_fields()?;
    job.run_in_engine_without_readback(async |cx| import::static_role(cx, name, role).await)
}

/// Converts the internal data of the lease `id`.
pub(crate) fn lease_data(
    id: &str,
    mut data: JsonRecord,
) -> Result<Map<String, Value>, ConversionError> {
    if data.peek("set_name").is_some() {
        return library::lease_data(id, data);
    }
    let mut stored = data.take_object("template_data")?;
    let mut values = Map::new();
    values.insert(
        "Username".to_owned(),
        stored.take_required("Username")?.into(),
    );
    // `Password` is left out, because leases are not seal-wrapped.
    for name in ["DisplayName", "RoleName", "IssueTime", "ExpirationTime"] {
        values.insert(name.to_owned(), stored.take::<String>(name)?.into());
    }
    for name in ["IssueTimeSeconds", "ExpirationTimeSeconds"] {
        values.insert(
            name.to_owned(),
            stored.take::<i64>(name)?.to_string().into(),
        );
    }
    let user = json!({
        "role": data.take_required("name")?,
        "deletion_ldif": data.take_required("deletion_ldif")?,
        "template_data": values,
    });
    let internal = Map::from_iter([("user".to_owned(), user)]);
    import::check_lease(&internal)?;
    Ok(internal)
}
