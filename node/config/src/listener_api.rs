//! The listener settings that change what the API accepts and returns.

use strongroom_core::http::{ChrootNamespace, CustomResponseHeaders, ListenerApiOptions};

use super::{
    report::ConfigReport,
    section::ConfigSection,
    setting::{Setting, settings},
    syntax::{ConfigEntry, ConfigValue},
    values::parse_signed,
};

settings! {
    table:
    /// Namespace to which all requests are confined. Their paths and `X-Vault-Namespace` are
    /// relative to it
    CHROOT_NAMESPACE = Setting::with_default_text("chroot_namespace", "none");
    /// Withhold the addresses of nodes from clients without a valid token
    REDACT_ADDRESSES: bool = Setting::new("redact_addresses", false);
    /// Withhold the cluster's name from clients without a valid token
    REDACT_CLUSTER_NAME: bool = Setting::new("redact_cluster_name", false);
    /// Withhold the version and build date from clients without a valid token
    REDACT_VERSION: bool = Setting::new("redact_version", false);
    /// A block that maps `default`, a status class such as `4xx`, or a status code to headers, each
    /// with a list of values
    CUSTOM_RESPONSE_HEADERS = Setting::with_default_text("custom_response_headers", "none");
    /// Maximum size of a token, in bytes. The [limits on all headers](limits.md) apply too
    MAX_TOKEN_HEADER_SIZE = Setting::with_default_text("max_token_header_size", "no limit");
}

pub(super) fn take_api_options(
    section: &mut ConfigSection,
    report: &mut ConfigReport,
) -> ListenerApiOptions {
    let mut options = ListenerApiOptions::default();
    options.chroot_namespace = take_chroot_namespace(section, report);
    options.redact_addresses = section.take_bool_or_default(REDACT_ADDRESSES, report);
    options.redact_cluster_name = section.take_bool_or_default(REDACT_CLUSTER_NAME, report);
    options.redact_version = section.take_bool_or_default(REDACT_VERSION, report);
    options.custom_response_headers = take_response_headers(section, report);
    options.max_token_header_size = section
        .take_parsed(
            MAX_TOKEN_HEADER_SIZE,
            "a number of bytes",
            parse_signed,
            report,
        )
        .and_then(|size| usize::try_from(size.value).ok())
        .filter(|size| *size > 0);
    options
}

fn take_chroot_namespace(
    section: &mut ConfigSection,
    report: &mut ConfigReport,
) -> Option<ChrootNamespace> {
    let path = section.take_string(CHROOT_NAMESPACE, report)?;
    ChrootNamespace::parse(&path.value).unwrap_or_else(|error| {
        let message = format!("{}: chroot_namespace {error}", section.title);
        report.add_error(&path.origin, message);
        None
    })
}

/// An unusable header is skipped with a warning, because it restricts nothing on the server.
fn take_response_headers(
    section: &mut ConfigSection,
    report: &mut ConfigReport,
) -> CustomResponseHeaders {
    let mut headers = CustomResponseHeaders::default();
    let blocks = report
        .with_errors_as_warnings(|report| section.take_blocks(CUSTOM_RESPONSE_HEADERS.key, report));
    let mut skip = |entry: &ConfigEntry, reason: &str| {
        let message = format!(
            "{}: custom_response_headers: {:?} has no effect: {reason}",
            section.title, entry.name
        );
        report.add_warning(&entry.origin, message);
    };
    for status in blocks.iter().flat_map(|block| &block.value) {
        for value in list_items(&status.node.value) {
            let ConfigValue::Block(entries) = value else {
                skip(status, "it must be a block of headers");
                continue;
            };
            for header in entries {
                let Some(values) = header_values(&header.node.value) else {
                    skip(header, "it must be a list of strings");
                    continue;
                };
                if let Err(error) = headers.insert(&status.name, &header.name, &values) {
                    skip(header, &error.to_string());
                }
            }
        }
    }
    headers
}

/// A single value counts as a list of one.
fn list_items(value: &ConfigValue) -> Vec<&ConfigValue> {
    if let ConfigValue::List(items) = value {
        items.iter().map(|item| &item.value).collect()
    } else {
        vec![value]
    }
}

fn header_values(value: &ConfigValue) -> Option<Vec<String>> {
    let texts = list_items(value).into_iter().map(|item| match item {
        ConfigValue::Text(text) => Some(text.as_str().to_owned()),
        ConfigValue::Number(number) => Some(number.literal.as_str().to_owned()),
        ConfigValue::Bool(boolean) => Some(boolean.to_string()),
        ConfigValue::Null | ConfigValue::List(_) | ConfigValue::Block(_) => None,
    });
    texts.collect()
}
