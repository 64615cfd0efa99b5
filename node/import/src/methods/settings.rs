//! Converts the fields that several auth methods share.

use serde_json::{Map, Value};

use crate::{
    error::ConversionError,
    job::MountJob,
    source::json_record::{JsonRecord, is_zero},
};

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Parses a record and moves its `token_*` fields to the request.
///
/// `deprecated_fields` are the deprecated equivalents of these fields: `"ttl"` for `token_ttl`, or
/// `"TTL=ttl"` if the stored name differs. A deprecated field applies if its `token_*` field is not
/// set. It is also sent under its own name, so that reads return it.
pub(super) fn parse_with_token_settings(
    job: &MountJob<'_, '_>,
    subject: &str,
    json: &[u8],
    deprecated_fields: &[&str],
) -> Result<JsonRecord, ConversionError> {
    let mut stored: Map<String, Value> = serde_json::from_slice(json)?;
    let mut used_deprecated_fields = Vec::new();
    for &deprecated_field in deprecated_fields {
        let (name, field) = deprecated_field
            .split_once('=')
            .unwrap_or((deprecated_field, deprecated_field));
        if let Some(deprecated_value) = stored
            .remove(name)
            .filter(|deprecated_value| !is_zero(deprecated_value))
        {
            let token_value = stored
                .entry(format!("token_{field}"))
                .or_insert(Value::Null);
            if is_zero(token_value) {
                *token_value = deprecated_value;
            }
            used_deprecated_fields.push(field);
        }
    }

    // The source caps `token_ttl` and `token_period` at login. Strongroom's endpoints refuse values
    // above the cap, so lower them here.
    let max_ttl = stored.get("token_max_ttl").and_then(Value::as_u64);
    let mut limits = vec![("token_ttl", max_ttl.unwrap_or(0), "token_max_ttl")];
    let mount = &job.mount.target;
    if matches!(mount.kind.as_str(), "jwt" | "oidc" | "kubernetes") {
        let limit = mount.config.max_lease_ttl.saturating_mul(NANOS_PER_SECOND);
        limits.push(("token_period", limit, "the mount's max_lease_ttl"));
    }
    for (field, limit, limit_name) in limits {
        if let Some(value) = stored.get_mut(field)
            && limit != 0
            && value.as_u64().is_some_and(|value| value > limit)
        {
            *value = limit.into();
            job.report_difference(
                subject,
                format!("{field} is lowered to {limit_name}, which capped it before"),
            );
        }
    }

    let mut object = JsonRecord::from(stored);
    for field in used_deprecated_fields {
        let mapping = format!("token_{field}={field}");
        if matches!(field, "max_ttl" | "period" | "ttl") {
            object.copy_durations(&[mapping.as_str()])?;
        } else {
            object.copy(&[mapping.as_str()]);
        }
    }
    object.copy_token_settings()?;
    Ok(object)
}

/// Moves the selection of alias metadata fields of `aws` and `gcp` to the request. `null` selects
/// the default fields, and an empty list selects none.
pub(super) fn copy_alias_metadata_selection(
    config: &mut JsonRecord,
    kind: &str,
) -> Result<(), ConversionError> {
    let mut handler = config.take_object(&format!("{kind}_auth_metadata_handler"))?;
    if let Some(metadata_fields) = handler.take_optional::<Vec<String>>("auth_metadata")? {
        config.set(&format!("{kind}_metadata"), metadata_fields);
    }
    handler.reject_unhandled_fields()
}

/// Moves a flag to the request. `mapping` is `"field"` or `"Stored=field"`. `default` is its value
/// in the records of old versions, which did not store it.
pub(super) fn copy_flag_or_default(
    object: &mut JsonRecord,
    mapping: &str,
    default: bool,
) -> Result<(), ConversionError> {
    let (name, field) = mapping.split_once('=').unwrap_or((mapping, mapping));
    let flag = object.take_optional::<bool>(name)?.unwrap_or(default);
    object.set(field, flag);
    Ok(())
}
