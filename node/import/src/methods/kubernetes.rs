//! kubernetes: `config` and `role/<name>`. Without `config` no role admits a login.

use serde_json::Value;
use strongroom_kit::Cx;
use strongroom_methods::import;

use super::{
    each_named,
    settings::{copy_flag, with_token_settings},
};
use crate::{Error, error::Problem, job::Job, source::object::Object};

const TWINS: &[&str] = &[
    "BoundCIDRs=bound_cidrs",
    "max_ttl",
    "num_uses",
    "period",
    "policies",
    "ttl",
];

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    job.record("config", |json| config(job, json))?;
    each_named(job, "role/", |name, json| {
        let path = format!("role/{name}");
        let mut role = with_token_settings(job, &path, json, TWINS)?;
        role.copy_set(&[
            "alias_name_source",
            "audience",
            "bound_service_account_names",
            "bound_service_account_namespace_selector",
            "bound_service_account_namespaces",
        ]);
        job.write_once(&path, &role.finish()?).map(drop)
    })?;
    Ok(())
}

fn config(job: &Job<'_, '_>, json: &[u8]) -> Result<(), Problem> {
    let mut config = Object::parse(json)?;
    copy_flag(&mut config, "disable_iss_validation", false)?;
    config.copy_set(&[
        "ca_cert=kubernetes_ca_cert",
        "disable_local_ca_jwt",
        "host=kubernetes_host",
        "issuer",
        "pem_keys",
        "token_reviewer_jwt",
        "use_annotations_as_alias_metadata",
    ]);
    let fields = config.finish()?;
    let is_given = |name: &str| fields.contains_key(name);
    let uses_pod = fields.get("disable_local_ca_jwt") != Some(&Value::Bool(true))
        && !(is_given("kubernetes_ca_cert") && is_given("token_reviewer_jwt"));
    if uses_pod {
        let reason = if job.namespace.path.is_empty() {
            "it uses the CA certificate or token of the server's own pod, if there is one; run Strongroom with the same service account"
        } else {
            "a namespace cannot use the token of the server's own pod; set token_reviewer_jwt, or the client's token is used"
        };
        job.changed("config", reason);
    }
    job.run(async |cx: Cx<'_>| import::kubernetes_config(cx, &fields))
}
