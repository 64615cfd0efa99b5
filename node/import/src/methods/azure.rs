//! Converts the Azure auth method: `config` and `role/<name>`. Without `config`, every login fails.

use super::{
    convert_each_lowercase_name, report_login_warnings, settings::parse_with_token_settings,
};
use crate::{
    ImportError,
    error::ConversionError,
    job::MountJob,
    root_rotation::SourceRootRotation,
    source::json_record::{JsonRecord, is_zero},
};

const DEPRECATED_TOKEN_FIELDS: &[&str] = &["max_ttl", "num_uses", "period", "policies", "ttl"];

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    job.convert_record("config", |json| convert_config(job, json))?;
    convert_each_lowercase_name(job, "role/", |name, json| {
        let path = format!("role/{name}");
        let mut role = parse_with_token_settings(job, &path, json, DEPRECATED_TOKEN_FIELDS)?;
        role.copy_nonzero(&[
            "bound_group_ids",
            "bound_locations",
            "bound_resource_groups",
            "bound_scale_sets",
            "bound_service_principal_ids",
            "bound_subscription_ids",
        ]);
        let response = job.write_endpoint_without_readback(&path, &role.into_request()?)?;
        report_login_warnings(job, &path, &response);
        Ok(())
    })?;
    Ok(())
}

fn convert_config(job: &MountJob<'_, '_>, json: &[u8]) -> Result<(), ConversionError> {
    let mut config = JsonRecord::parse(json)?;
    SourceRootRotation::take(&mut config)?.leave_out(job, "config")?;
    // It has no effect without `identity_token_audience`, which is not imported.
    config.ignore(&["identity_token_ttl"]);
    if config
        .peek("new_client_secret")
        .is_some_and(|new_secret| !is_zero(new_secret))
    {
        job.report_difference(
            "config",
            "a rotation of client_secret was in progress, and the new secret is used; remove the \
             old one in Entra ID",
        );
    }
    if config.peek("client_secret").is_none_or(is_zero) {
        job.report_difference(
            "config",
            "without client_secret, bounds are checked against the client's token only; set \
             use_server_credentials to ask Azure Resource Manager with the server's identity, as \
             the source did",
        );
    }

    config.copy_nonzero(&[
        "client_id",
        "client_secret",
        "environment",
        "new_client_secret=client_secret",
        "resource",
        "tenant_id",
    ]);
    // When Strongroom rotates the client secret, it queries Entra ID for the existing ones, so it
    // needs none of these fields.
    config.ignore(&[
        "client_secret_key_id",
        "new_client_secret_created",
        "new_client_secret_expiration_date",
        "new_client_secret_key_id",
        "root_password_expiration_date",
    ]);
    config.copy(&["max_retries"]);
    config.copy_durations(&["max_retry_delay", "retry_delay", "root_password_ttl"])?;
    job.write_endpoint("config", &config.into_request()?)
        .map(drop)
}
