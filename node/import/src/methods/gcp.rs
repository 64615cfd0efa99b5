//! Converts the GCP auth method: `config` and `role/<name>`.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use strongroom_kit::{Cx, RequestFields};
use strongroom_methods::import;

use super::{
    convert_each_lowercase_name, convert_if_present, report_login_warnings,
    settings::{copy_alias_metadata_selection, copy_flag_or_default, parse_with_token_settings},
    skip_records_to_block_logins,
};
use crate::{
    ImportError, error::ConversionError, job::MountJob, root_rotation::SourceRootRotation,
    source::json_record::JsonRecord,
};

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    if convert_if_present(job, "config", |json| convert_config(job, json))? {
        convert_each_lowercase_name(job, "role/", |name, json| convert_role(job, name, json))?;
    } else {
        skip_records_to_block_logins(job, "role/");
    }
    Ok(())
}

fn convert_config(job: &MountJob<'_, '_>, json: &[u8]) -> Result<(), ConversionError> {
    let mut config = JsonRecord::parse(json)?;
    SourceRootRotation::take(&mut config)?.leave_out(job, "config")?;
    // It has no effect without `identity_token_audience`, which is not imported.
    config.ignore(&["identity_token_ttl"]);
    // This field has no effect in the source either.
    config.ignore(&["google_certs_endpoint"]);
    config.copy_nonzero(&["gce_alias", "iam_alias"]);
    copy_alias_metadata_selection(&mut config, "gce")?;
    copy_alias_metadata_selection(&mut config, "iam")?;

    if let Some(mut key) = config.take_optional::<Map<String, Value>>("credentials")? {
        // The source stores only some fields of the key file.
        key.entry("type").or_insert("service_account".into());
        let key = RequestFields::from(key);
        config.set("credentials", serde_json::to_string(&*key)?);
    }

    let mut endpoints = Map::new();
    for service in ["api", "compute", "crm", "iam"] {
        let url: String = config.take(&format!("{service}_custom_endpoint"))?;
        if !url.is_empty() {
            endpoints.insert(service.to_owned(), url.into());
        }
    }
    if !endpoints.is_empty() {
        config.set("custom_endpoint", endpoints);
    }
    job.write_endpoint("config", &config.into_request()?)
        .map(drop)
}

fn convert_role(job: &MountJob<'_, '_>, name: &str, json: &[u8]) -> Result<(), ConversionError> {
    let subject = format!("role/{name}");
    let mut role = parse_with_token_settings(
        job,
        &subject,
        json,
        &["max_ttl", "period", "policies", "ttl"],
    )?;
    let role_id: String = role.take("role_id")?;
    if role.peek("role_type").and_then(Value::as_str) == Some("iam") {
        copy_flag_or_default(&mut role, "allow_gce_inference", false)?;
    }

    // Old versions stored a single value instead of a list. It applies unless the list is set.
    for (legacy_field, field) in [
        ("bound_instance_group", "bound_instance_groups"),
        ("bound_region", "bound_regions"),
        ("bound_zone", "bound_zones"),
        ("project_id", "bound_projects"),
    ] {
        let value: String = role.take(legacy_field)?;
        if !value.is_empty() {
            role.set(field, vec![value]);
        }
        role.copy_nonzero(&[field]);
    }

    role.copy_nonzero(&[
        "add_group_aliases",
        "allow_gce_inference",
        "bound_service_accounts",
        "role_type=type",
    ]);
    role.copy_durations(&["max_jwt_exp"])?;
    let labels: BTreeMap<String, String> = role.take("bound_labels")?;
    if !labels.is_empty() {
        let labels = labels.iter().map(|(key, value)| format!("{key}:{value}"));
        role.set("bound_labels", labels.collect::<Vec<_>>());
    }

    let fields = role.into_request()?;
    let response = job.run_in_engine_without_readback(async |cx: Cx<'_>| {
        import::gcp_role(cx, name, &fields, role_id).await
    })?;
    report_login_warnings(job, &subject, &response);
    Ok(())
}
