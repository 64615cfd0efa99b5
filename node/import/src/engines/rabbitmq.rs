//! The RabbitMQ engine: its connection, lease settings and roles.

use serde_json::{Map, Value};

use crate::{Effect, Error, job::Job, source::object::Object};

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    job.record("config/connection", |json| {
        let mut config = Object::parse(json)?;
        config.copy_set(&[
            "connection_uri",
            "password",
            "password_policy",
            "username",
            "username_template",
        ]);
        config.set("verify_connection", false);
        job.write("config/connection", &config.finish()?)
    })?;
    let lease = job.record("config/lease", |json| {
        let mut config = Object::parse(json)?;
        config.copy_durations(&["max_ttl", "ttl"])?;
        job.write("config/lease", &config.finish()?)
    })?;
    if lease.is_none() && job.source.has("config/lease") {
        let reason =
            "config/lease, which limits its credentials, is not imported; write both again";
        job.leave_out("role/", Effect::Disabled, reason);
        return Ok(());
    }
    job.each("role/", |name, json| {
        let mut role = Object::parse(json)?;
        role.copy_set(&["tags"]);
        for field in ["vhosts", "vhost_topics"] {
            let permissions: Map<String, Value> = role.take(field)?;
            role.set(field, Value::from(permissions).to_string());
        }
        job.write_once(&format!("roles/{name}"), &role.finish()?)?;
        Ok(())
    })?;
    Ok(())
}
