//! Converts the Kubernetes secrets engine: `config`, `roles/<name>` and the data of leases.

use serde_json::{Map, Value};
use strongroom_credentials::kubernetes::import;

use super::unfinished_creations;
use crate::{ImportError, error::ConversionError, job::MountJob, source::json_record::JsonRecord};

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    job.convert_record("config", |json| {
        let mut config = JsonRecord::parse(json)?;
        config.copy_nonzero(&[
            "disable_local_ca_jwt",
            "kubernetes_ca_cert",
            "kubernetes_host",
            "service_account_jwt",
        ]);
        let fields = config.into_request()?;
        job.run_in_engine(async |cx| import::config(cx, &fields))
    })?;
    job.convert_each("roles/", |name, json| {
        let mut role = JsonRecord::parse(json)?;
        role.ignore(&["name"]);
        role.copy_nonzero(&[
            "allowed_kubernetes_namespace_selector",
            "allowed_kubernetes_namespaces",
            "extra_annotations",
            "extra_labels",
            "generated_role_rules",
            "kubernetes_role_name",
            "kubernetes_role_type",
            "name_template",
            "service_account_name",
            "token_default_audiences",
        ]);
        role.copy_durations(&["token_default_ttl", "token_max_ttl"])?;
        job.write_endpoint_without_readback(&format!("roles/{name}"), &role.into_request()?)?;
        Ok(())
    })?;
    // An entry names the first object. Kubernetes deletes the others, which that one owns.
    unfinished_creations::convert(job, |kind, mut data| {
        match kind {
            "role" => data.copy(&["Name=created_role", "RoleType=created_role_type"]),
            "roleBinding" => data.copy(&[
                "Name=created_role_binding",
                "IsCluster=cluster_role_binding",
            ]),
            _ => return Ok(None),
        }
        data.copy(&["Namespace=service_account_namespace"]);
        data.ignore(&["Expiration"]);
        Ok(Some((*data.into_request()?).clone()))
    })
}

/// Converts the internal data of a lease.
pub(crate) fn lease_data(mut data: JsonRecord) -> Result<Map<String, Value>, ConversionError> {
    data.copy_nonzero(&[
        "cluster_role_binding",
        "created_role",
        "created_role_binding",
        "created_role_type",
        "created_service_account",
        "service_account_namespace",
    ]);
    data.ignore(&["role", "secret_type"]);
    Ok((*data.into_request()?).clone())
}
