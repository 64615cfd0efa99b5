//! gcp: `config` and `role/<name>`.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use strongroom_kit::{Cx, Fields};
use strongroom_methods::import;

use super::{
    disable, each_named, optional, report_warnings,
    settings::{copy_flag, copy_metadata_choice, drop_rotation, with_token_settings},
};
use crate::{Error, error::Problem, job::Job, source::object::Object};

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    if optional(job, "config", |json| config(job, json))? {
        each_named(job, "role/", |name, json| role(job, name, json))?;
    } else {
        disable(job, "role/");
    }
    Ok(())
}

fn config(job: &Job<'_, '_>, json: &[u8]) -> Result<(), Problem> {
    let mut config = Object::parse(json)?;
    drop_rotation(job, "config", &mut config);
    // It has no effect in the source either.
    config.ignore(&["google_certs_endpoint"]);
    config.copy_set(&["gce_alias", "iam_alias"]);
    copy_metadata_choice(&mut config, "gce")?;
    copy_metadata_choice(&mut config, "iam")?;
    if let Some(mut key) = config.optional::<Map<String, Value>>("credentials")? {
        // The source keeps only some fields of the key file.
        key.entry("type").or_insert("service_account".into());
        let key = Fields::from(key);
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
    job.write("config", &config.finish()?).map(drop)
}

fn role(job: &Job<'_, '_>, name: &str, json: &[u8]) -> Result<(), Problem> {
    let subject = format!("role/{name}");
    let mut role = with_token_settings(
        job,
        &subject,
        json,
        &["max_ttl", "period", "policies", "ttl"],
    )?;
    let role_id: String = role.take("role_id")?;
    if role.peek("role_type").and_then(Value::as_str) == Some("iam") {
        copy_flag(&mut role, "allow_gce_inference", false)?;
    }
    // Old versions stored one value, which applies unless the list is set.
    for (older, field) in [
        ("bound_instance_group", "bound_instance_groups"),
        ("bound_region", "bound_regions"),
        ("bound_zone", "bound_zones"),
        ("project_id", "bound_projects"),
    ] {
        let value: String = role.take(older)?;
        if !value.is_empty() {
            role.set(field, vec![value]);
        }
        role.copy_set(&[field]);
    }
    role.copy_set(&[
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
    let fields = role.finish()?;
    let response =
        job.run_once(async |cx: Cx<'_>| import::gcp_role(cx, name, &fields, role_id).await)?;
    report_warnings(job, &subject, &response);
    Ok(())
}
