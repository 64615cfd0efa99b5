//! The listener settings that limit the structure of a JSON request body.

use strongroom_core::JsonLimits;

use super::{
    report::ConfigReport,
    section::ConfigSection,
    setting::{Setting, settings},
};

const DEFAULT: JsonLimits = JsonLimits::DEFAULT;

settings! {
    table:
    /// Maximum nesting depth of objects and arrays. A value above the default has no effect
    MAX_JSON_DEPTH: usize = Setting::new("max_json_depth", DEFAULT.max_json_depth);
    /// Maximum length of a string, in bytes
    MAX_JSON_STRING_VALUE_LENGTH = Setting::with_default_text("max_json_string_value_length", "no limit");
    /// Maximum number of entries in an object, such as the keys of a secret, or of fields in a form
    MAX_JSON_OBJECT_ENTRY_COUNT: usize = Setting::new("max_json_object_entry_count", DEFAULT.max_json_object_entry_count);
    /// Maximum number of elements in an array
    MAX_JSON_ARRAY_ELEMENT_COUNT: usize = Setting::new("max_json_array_element_count", DEFAULT.max_json_array_element_count);
    /// Maximum total number of keys, scalar values and brackets
    MAX_JSON_TOKEN: usize = Setting::new("max_json_token", DEFAULT.max_json_token);
    /// Maximum total number of keys and string values. From OpenBao
    MAX_REQUEST_JSON_STRINGS = Setting::with_default_text("max_request_json_strings", "no limit");
    /// Maximum estimated size of the parsed body, in bytes. From OpenBao
    MAX_REQUEST_JSON_MEMORY = Setting::with_default_text("max_request_json_memory", "no limit");
}

pub(super) fn take_json_limits(
    section: &mut ConfigSection,
    report: &mut ConfigReport,
) -> JsonLimits {
    JsonLimits {
        max_json_depth: take_limit(section, MAX_JSON_DEPTH, DEFAULT.max_json_depth, report),
        max_json_string_value_length: take_limit(
            section,
            MAX_JSON_STRING_VALUE_LENGTH,
            DEFAULT.max_json_string_value_length,
            report,
        ),
        max_json_object_entry_count: take_limit(
            section,
            MAX_JSON_OBJECT_ENTRY_COUNT,
            DEFAULT.max_json_object_entry_count,
            report,
        ),
        max_json_array_element_count: take_limit(
            section,
            MAX_JSON_ARRAY_ELEMENT_COUNT,
            DEFAULT.max_json_array_element_count,
            report,
        ),
        max_json_token: take_limit(section, MAX_JSON_TOKEN, DEFAULT.max_json_token, report),
        max_request_json_strings: take_limit(
            section,
            MAX_REQUEST_JSON_STRINGS,
            DEFAULT.max_request_json_strings,
            report,
        ),
        max_request_json_memory: take_limit(
            section,
            MAX_REQUEST_JSON_MEMORY,
            DEFAULT.max_request_json_memory,
            report,
        ),
    }
}

/// Zero selects the default, and a negative number removes the limit.
fn take_limit(
    section: &mut ConfigSection,
    setting: Setting<impl Copy>,
    default: usize,
    report: &mut ConfigReport,
) -> usize {
    let key = setting.key;
    let Some(text) = section.take_string(setting, report) else {
        return default;
    };
    match text.value.trim().parse::<i64>() {
        Ok(0) => default,
        Ok(limit) => usize::try_from(limit).unwrap_or(usize::MAX),
        Err(_) => {
            report.add_error(
                &text.origin,
                format!("{}: {key} must be a whole number", section.title),
            );
            default
        }
    }
}
