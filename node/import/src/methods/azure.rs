//! azure: `config` and `role/<name>`. Without `config` no role admits a login.

use super::{
    each_named, report_warnings,
    settings::{drop_rotation, with_token_settings},
};
use crate::{
    Error,
    error::Problem,
    job::Job,
    source::object::{Object, is_zero},
};

const TWINS: &[&str] = &["max_ttl", "num_uses", "period", "policies", "ttl"];

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    job.record("config", |json| config(job, json))?;
    each_named(job, "role/", |name, json| {
        let path = format!("role/{name}");
        let mut role = with_token_settings(job, &path, json, TWINS)?;
        role.copy_set(&[
            "bound_group_ids",
            "bound_locations",
            "bound_resource_groups",
            "bound_scale_sets",
            "bound_service_principal_ids",
            "bound_subscription_ids",
        ]);
        let response = job.write_once(&path, &role.finish()?)?;
        report_warnings(job, &path, &response);
        Ok(())
    })?;
    Ok(())
}

fn config(job: &Job<'_, '_>, json: &[u8]) -> Result<(), Problem> {
    let mut config = Object::parse(json)?;
    drop_rotation(job, "config", &mut config);
    if config
        .peek("new_client_secret")
        .is_some_and(|new| !is_zero(new))
    {
        job.changed("config", "a rotation of client_secret was in progress, and the new secret is used; remove the old one in Entra ID");
    }
    if config.peek("client_secret").is_none_or(is_zero) {
        job.changed("config", "without client_secret, bounds are checked against the client's token only; set use_server_credentials to ask Azure Resource Manager with the server's identity, as the source did");
    }
    config.copy_set(&[
        "client_id",
        "client_secret",
        "environment",
        "new_client_secret=client_secret",
        "resource",
        "tenant_id",
    ]);
    // A rotation here asks Entra ID which secrets there are.
    config.ignore(&[
        "client_secret_key_id",
        "new_client_secret_created",
        "new_client_secret_expiration_date",
        "new_client_secret_key_id",
        "root_password_expiration_date",
    ]);
    config.copy(&["max_retries"]);
    config.copy_durations(&["max_retry_delay", "retry_delay", "root_password_ttl"])?;
    job.write("config", &config.finish()?).map(drop)
}
