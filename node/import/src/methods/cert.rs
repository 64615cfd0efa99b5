//! cert: `config`, `crls/<name>` and `cert/<name>`.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use strongroom_kit::Cx;
use strongroom_methods::import;

use super::{disable, each_named, optional, report_warnings, settings::with_token_settings};
use crate::{Error, error::Problem, job::Job, source::object::Object};

const TWINS: &[&str] = &[
    "BoundCIDRs=bound_cidrs",
    "MaxTTL=max_ttl",
    "Period=period",
    "Policies=policies",
    "TTL=ttl",
];

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    let has_config = optional(job, "config", |json| config(job, json))?;
    let has_crls = each_named(job, "crls/", |name, json| crl(job, name, json))?;
    if has_config && has_crls {
        each_named(job, "cert/", |name, json| role(job, name, json))?;
    } else {
        disable(job, "cert/");
    }
    Ok(())
}

fn config(job: &Job<'_, '_>, json: &[u8]) -> Result<(), Problem> {
    let mut config = Object::parse(json)?;
    config.copy_set(&[
        "disable_binding",
        "enable_identity_alias_metadata",
        "enable_metadata_on_failures",
        "role_cache_size",
    ]);
    let size: i64 = config.take("ocsp_cache_size")?;
    if size != 0 {
        config.set("ocsp_cache_size", size.clamp(2, 100_000));
    }
    job.write("config", &config.finish()?).map(drop)
}

fn crl(job: &Job<'_, '_>, name: &str, json: &[u8]) -> Result<(), Problem> {
    let mut crl = Object::parse(json)?;
    let url: String = crl.object("cdp")?.take("url")?;
    let serials: BTreeMap<String, IgnoredAny> = crl.take("serials")?;
    crl.finish()?;
    job.run_once(async |cx: Cx<'_>| import::cert_crl(cx, name, url, serials.into_keys().collect()))
}

fn role(job: &Job<'_, '_>, name: &str, json: &[u8]) -> Result<(), Problem> {
    let subject = format!("cert/{name}");
    let mut role = with_token_settings(job, &subject, json, TWINS)?;
    role.ignore(&["Name"]);
    role.copy_set(&[
        "AllowedCommonNames=allowed_common_names",
        "AllowedDNSSANs=allowed_dns_sans",
        "AllowedEmailSANs=allowed_email_sans",
        "AllowedMetadataExtensions=allowed_metadata_extensions",
        "AllowedNames=allowed_names",
        "AllowedOrganizationalUnits=allowed_organizational_units",
        "AllowedOrganizations=allowed_organizations",
        "AllowedURISANs=allowed_uri_sans",
        "Certificate=certificate",
        "DisplayName=display_name",
        "OcspCaCertificates=ocsp_ca_certificates",
        "OcspEnabled=ocsp_enabled",
        "OcspFailOpen=ocsp_fail_open",
        "OcspQueryAllServers=ocsp_query_all_servers",
        "OcspServersOverride=ocsp_servers_override",
        "RequiredExtensions=required_extensions",
    ]);
    role.copy(&["OcspMaxRetries=ocsp_max_retries"]);
    role.copy_durations(&["OcspThisUpdateMaxAge=ocsp_this_update_max_age"])?;
    let response = job.write_once(&format!("certs/{name}"), &role.finish()?)?;
    report_warnings(job, &subject, &response);
    Ok(())
}
