//! Converts PKI roles, including the forms that older versions stored.

use std::net::IpAddr;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::Value;
use strongroom_kit::duration;

use crate::{error::ConversionError, job::MountJob, source::json_record::JsonRecord};

/// Boolean fields that are false in a role that predates them, whatever the default for new roles
/// is.
const FLAGS_FALSE_IF_ABSENT: [&str; 21] = [
    "allow_any_name",
    "allow_bare_domains",
    "allow_glob_domains",
    "allow_globs_in_identity_templates",
    "allow_ip_sans",
    "allow_localhost",
    "allow_subdomains",
    "allow_token_displayname",
    "allowed_domains_template",
    "allowed_uri_sans_template",
    "basic_constraints_valid_for_non_ca",
    "client_flag",
    "code_signing_flag",
    "email_protection_flag",
    "enforce_hostnames",
    "no_store",
    "require_cn",
    "server_flag",
    "use_csr_common_name",
    "use_csr_sans",
    "use_pss",
];

pub(super) fn convert(
    job: &MountJob<'_, '_>,
    name: &str,
    json: &[u8],
) -> Result<(), ConversionError> {
    let mut role = JsonRecord::parse(json)?;
    for field in FLAGS_FALSE_IF_ABSENT {
        let is_set: bool = role.take(field)?;
        role.set(field, is_set);
    }
    if role.take::<bool>("allow_base_domain")? {
        role.set("allow_bare_domains", true);
    }
    for field in ["allow_wildcard_certificates", "generate_lease"] {
        let is_set: Option<bool> = role.take_optional(field)?;
        role.set(field, is_set.unwrap_or(true));
    }

    // A source that stores no `not_before_bound` does not let a request choose the start of the
    // validity period.
    role.set("not_before_bound", "forbid");
    role.copy_nonzero(&[
        "allowed_other_sans",
        "allowed_serial_numbers",
        "allowed_uri_sans",
        "allowed_user_ids",
        "cn_validations",
        "country",
        "ext_key_usage_oids",
        "extended_key_usage_list=ext_key_usage",
        "issuer=issuer_ref",
        "key_bits",
        "key_type",
        "locality",
        "not_after",
        "not_after_bound",
        "not_before",
        "not_before_bound",
        "policy_identifiers",
        "postal_code",
        "province",
        "serial_number_source",
        "signature_bits",
        "street_address",
    ]);

    convert_legacy_lists(&mut role)?;
    convert_legacy_ttl(&mut role, "ttl", "lease")?;
    convert_legacy_ttl(&mut role, "max_ttl", "lease_max")?;
    let backdating = role.take_seconds("not_before_duration")?;
    role.set("not_before_duration", backdating);

    let networks: Vec<Value> = role.take("allowed_ip_sans_cidr")?;
    let networks: Option<Vec<String>> = networks.iter().map(ip_net_to_cidr).collect();
    let networks =
        networks.ok_or_else(|| ConversionError::skipped("allowed_ip_sans_cidr is malformed"))?;
    role.set("allowed_ip_sans_cidr", networks);

    // Strongroom stores no certificate metadata, and a role never signs a CA certificate.
    role.ignore(&["no_store_metadata", "MaxPathLength"]);
    job.write_endpoint_without_readback(&format!("roles/{name}"), &role.into_request()?)?;
    Ok(())
}

/// Converts the lists that older versions stored as comma-separated strings. The string takes
/// precedence over the list.
fn convert_legacy_lists(role: &mut JsonRecord) -> Result<(), ConversionError> {
    let mut base_domain: Option<String> = role.take_optional("allowed_base_domain")?;
    for field in ["allowed_domains", "key_usage", "organization", "ou"] {
        let mut list: Vec<String> = role.take(&format!("{field}_list"))?;
        let legacy: String = role.take(field)?;
        if !legacy.is_empty() {
            list = legacy.split(',').map(str::to_owned).collect();
        }
        if field == "allowed_domains"
            && let Some(domain) = base_domain.take()
            && !domain.is_empty()
            && !list.contains(&domain)
        {
            list.push(domain);
        }
        role.set(field, list);
    }
    Ok(())
}

/// Converts a TTL. Older versions stored it as a string under `field`, and the oldest under
/// `oldest_field`.
fn convert_legacy_ttl(
    role: &mut JsonRecord,
    field: &str,
    oldest_field: &str,
) -> Result<(), ConversionError> {
    let mut seconds = role.take_seconds(&format!("{field}_duration"))?;
    for name in [field, oldest_field] {
        let text: String = role.take(name)?;
        if seconds == 0 && !text.is_empty() {
            seconds = duration::parse_rounding_up(&text)
                .ok_or_else(|| ConversionError::Skipped(format!("{name} is not a duration")))?;
        }
    }
    role.set(field, seconds);
    Ok(())
}

/// Converts the JSON form of Go's `net.IPNet` to CIDR notation.
fn ip_net_to_cidr(stored: &Value) -> Option<String> {
    let address: IpAddr = stored.get("IP")?.as_str()?.parse().ok()?;
    let mask = BASE64_STANDARD.decode(stored.get("Mask")?.as_str()?).ok()?;
    let bits: u32 = mask.iter().map(|byte| byte.count_ones()).sum();
    Some(format!("{address}/{bits}"))
}
