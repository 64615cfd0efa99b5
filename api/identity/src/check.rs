//! Validates the policy names and metadata of entities, groups and aliases. Errors do not quote the
//! input.

use strongroom_kit::{Failure, Feature, case::Case as _, fields::StringMap};

const MAX_METADATA_PAIRS: usize = 64;
const MAX_KEY_BYTES: usize = 128;
const MAX_VALUE_BYTES: usize = 512;

/// Normalizes policy names: trimmed, sorted and without duplicates. Rejects `root`. They keep their
/// capitals only if every node converts them to lower case when it uses them.
pub(crate) fn policies(names: Vec<String>, feature_level: u32) -> Result<Vec<String>, Failure> {
    let names = names.iter().map(|name| name.trim()).map(|name| {
        if feature_level >= Feature::VerbatimSettings.level() {
            name.to_owned()
        } else {
            name.lowercase_at_level(feature_level)
        }
    });
    let mut names: Vec<_> = names.filter(|name| !name.is_empty()).collect();
    names.sort();
    names.dedup();
    if names.iter().any(|name| name.fold_case() == "root") {
        return Err(Failure::bad_request("policies cannot contain root"));
    }
    Ok(names)
}

/// Validates the metadata of an entity or a group. `kind` names which, for the error message.
pub(crate) fn metadata(kind: &str, metadata: &StringMap) -> Result<(), Failure> {
    let invalid = |reason: String| {
        Failure::bad_request_multierror(&format!("invalid {kind} metadata: {reason}"))
    };
    if metadata.len() > MAX_METADATA_PAIRS {
        return Err(invalid(format!(
            "metadata cannot contain more than {MAX_METADATA_PAIRS} key/value pairs"
        )));
    }

    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"=/+_-".contains(&byte);
    for (key, value) in metadata {
        let reason = if key.is_empty() {
            "key cannot be blank".to_owned()
        } else if !key.bytes().all(is_allowed) {
            "key contains invalid characters".to_owned()
        } else if key.len() > MAX_KEY_BYTES {
            format!("key is too long (limit: {MAX_KEY_BYTES} characters)")
        } else if key.starts_with("vault-") {
            "key prefix \"vault-\" is reserved for internal use".to_owned()
        } else if value.len() > MAX_VALUE_BYTES {
            format!("value is too long (limit: {MAX_VALUE_BYTES} characters)")
        } else {
            continue;
        };
        return Err(invalid(reason));
    }
    Ok(())
}

/// Validates the `custom_metadata` of an alias.
pub(crate) fn custom_metadata(metadata: &StringMap) -> Result<(), Failure> {
    let invalid = |reason: String| {
        Failure::bad_request_multierror(&format!("custom_metadata validation failed: {reason}"))
    };
    if metadata.len() > MAX_METADATA_PAIRS {
        return Err(invalid(format!(
            "payload must contain at most {MAX_METADATA_PAIRS} keys, provided {}",
            metadata.len()
        )));
    }
    for (key, value) in metadata {
        for (part, text, max_bytes) in [
            ("key", key, MAX_KEY_BYTES),
            ("value", value, MAX_VALUE_BYTES),
        ] {
            if text.is_empty() || text.len() > max_bytes {
                return Err(invalid(format!(
                    "a {part} has {} bytes; 1 to {max_bytes} are allowed",
                    text.len()
                )));
            }
            if text.chars().any(char::is_control) {
                return Err(invalid(format!("a {part} contains unprintable characters")));
            }
        }
    }
    Ok(())
}
