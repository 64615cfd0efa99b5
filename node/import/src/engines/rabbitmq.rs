//! Converts the RabbitMQ engine: its connection, lease settings and roles.

use serde_json::{Map, Value};

use crate::{FindingEffect, ImportError, job::MountJob, source::json_record::JsonRecord};

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    job.convert_record("config/connection", |json| {
        let mut config = JsonRecord::parse(json)?;
        config.copy_nonzero(&[
            "connection_uri",
            "password",
            "password_policy",
            "username",
            "username_template",
        ]);
        config.set("verify_connection", false);
        job.write_endpoint("config/connection", &config.into_request()?)
    })?;

    let imported_lease_config = job.convert_record("config/lease", |json| {
        let mut config = JsonRecord::parse(json)?;
        config.copy_durations(&["max_ttl", "ttl"])?;
        job.write_endpoint("config/lease", &config.into_request()?)
    })?;
    if imported_lease_config.is_none() && job.source.contains("config/lease") {
        let reason =
            "config/lease, which limits its credentials, is not imported; write both again";
        job.report_unhandled_records("role/", FindingEffect::Disabled, reason);
        return Ok(());
    }

    job.convert_each("role/", |name, json| {
        let mut role = JsonRecord::parse(json)?;
        role.copy_nonzero(&["tags"]);
        for field in ["vhosts", "vhost_topics"] {
            let permissions: Map<String, Value> = role.take(field)?;
            role.set(field, Value::from(permissions).to_string());
        }
        job.write_endpoint_without_readback(&format!("roles/{name}"), &role.into_request()?)?;
        Ok(())
    })?;
    Ok(())
}
