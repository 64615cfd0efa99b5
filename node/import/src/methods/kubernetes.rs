//! Converts the Kubernetes auth method: `config` and `role/<name>`. Without `config`, every login
//! fails.

use serde_json::Value;
use strongroom_kit::Cx;
use strongroom_methods::import;

use super::{
    convert_each_lowercase_name,
    settings::{copy_flag_or_default, parse_with_token_settings},
};
use crate::{ImportError, error::ConversionError, job::MountJob, source::json_record::JsonRecord};

const DEPRECATED_TOKEN_FIELDS: &[&str] = &[
    "BoundCIDRs=bound_cidrs",
    "max_ttl",
    "num_uses",
    "period",
    "policies",
    "ttl",
];

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    job.convert_record("config", |json| convert_config(job, json))?;
    convert_each_lowercase_name(job, "role/", |name, json| {
        let path = format!("role/{name}");
        let mut role = parse_with_token_settings(job, &path, json, DEPRECATED_TOKEN_FIELDS)?;
        role.copy_nonzero(&[
            "alias_name_source",
            "audience",
            "bound_service_account_names",
            "bound_service_account_namespace_selector",
            "bound_service_account_namespaces",
        ]);
        job.write_endpoint_without_readback(&path, &role.into_request()?)
            .map(drop)
    })?;
    Ok(())
}

fn convert_config(job: &MountJob<'_, '_>, json: &[u8]) -> Result<(), ConversionError> {
    let mut config = JsonRecord::parse(json)?;
    copy_flag_or_default(&mut config, "disable_iss_validation", false)?;
    config.copy_nonzero(&[
        "ca_cert=kubernetes_ca_cert",
        "disable_local_ca_jwt",
        "host=kubernetes_host",
        "issuer",
        "pem_keys",
        "token_reviewer_jwt",
        "use_annotations_as_alias_metadata",
    ]);
    let fields = config.into_request()?;

    let is_set = |name: &str| fields.contains_key(name);
    let uses_pod_credentials = fields.get("disable_local_ca_jwt") != Some(&Value::Bool(true))
        && !(is_set("kubernetes_ca_cert") && is_set("token_reviewer_jwt"));
    if uses_pod_credentials {
        let reason = if job.namespace.path.is_empty() {
            "it uses the CA certificate or token of the server's own pod, if there is one; run \
             Strongroom with the same service account"
        } else {
            "a namespace cannot use the token of the server's own pod; set token_reviewer_jwt, or \
             the client's token is used"
        };
        job.report_difference("config", reason);
    }
    job.run_in_engine(async |cx: Cx<'_>| import::kubernetes_config(cx, &fields))
}
