//! Converts the TLS certificate auth method: `config`, `crls/<name>` and `cert/<name>`.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use strongroom_kit::Cx;
use strongroom_methods::import;

use super::{
    convert_each_lowercase_name, convert_if_present, report_login_warnings,
    settings::parse_with_token_settings, skip_records_to_block_logins,
};
use crate::{ImportError, error::ConversionError, job::MountJob, source::json_record::JsonRecord};

const DEPRECATED_TOKEN_FIELDS: &[&str] = &[
    "BoundCIDRs=bound_cidrs",
    "MaxTTL=max_ttl",
    "Period=period",
    "Policies=policies",
    "TTL=ttl",
];

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let is_config_imported = convert_if_present(job, "config", |json| convert_config(job, json))?;
    let all_crls_imported =
        convert_each_lowercase_name(job, "crls/", |name, json| convert_crl(job, name, json))?;
    if is_config_imported && all_crls_imported {
        convert_each_lowercase_name(job, "cert/", |name, json| convert_role(job, name, json))?;
    } else {
        skip_records_to_block_logins(job, "cert/");
    }
    Ok(())
}

fn convert_config(job: &MountJob<'_, '_>, json: &[u8]) -> Result<(), ConversionError> {
    let mut config = JsonRecord::parse(json)?;
    config.copy_nonzero(&[
        "disable_binding",
        "enable_identity_alias_metadata",
        "enable_metadata_on_failures",
        "role_cache_size",
    ]);
    let size: i64 = config.take("ocsp_cache_size")?;
    if size != 0 {
        config.set("ocsp_cache_size", size.clamp(2, 100_000));
    }
    job.write_endpoint("config", &config.into_request()?)
        .map(drop)
}

fn convert_crl(job: &MountJob<'_, '_>, name: &str, json: &[u8]) -> Result<(), ConversionError> {
    let mut crl = JsonRecord::parse(json)?;
    let url: String = crl.take_object("cdp")?.take("url")?;
    let serials: BTreeMap<String, IgnoredAny> = crl.take("serials")?;
    crl.reject_unhandled_fields()?;
    job.run_in_engine_without_readback(async |cx: Cx<'_>| {
        import::cert_crl(cx, name, url, serials.into_keys().collect())
    })
}

fn convert_role(job: &MountJob<'_, '_>, name: &str, json: &[u8]) -> Result<(), ConversionError> {
    let subject = format!("cert/{name}");
    let mut role = parse_with_token_settings(job, &subject, json, DEPRECATED_TOKEN_FIELDS)?;
    role.ignore(&["Name"]);
    role.copy_nonzero(&[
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

    let response =
        job.write_endpoint_without_readback(&format!("certs/{name}"), &role.into_request()?)?;
    report_login_warnings(job, &subject, &response);
    Ok(())
}
