//! Parses the `audit` stanzas, and the settings that restrict audit devices.
//!
//! Source: the stanza is OpenBao's.

use std::collections::BTreeMap;

use strongroom_core::audit::{AuditDeviceRecord, NodeAuditConfig};
use strongroom_kit::Secret;

use super::{
    report::ConfigReport,
    section::{ConfigSection, WithOrigin},
    setting::{Setting, settings},
    syntax::{ConfigEntry, ConfigValue},
};

settings! {
    top_level_table:
    /// With `false`, a request cannot enable an audit device; use [`audit` stanzas](#audit).
    /// OpenBao's default is `false`. Use the same value on all nodes. Reloaded on SIGHUP
    ALLOW_API_CREATION: bool = Setting::new("unsafe_allow_api_audit_creation", true);
    /// With `false`, a new audit device cannot have a `prefix`. Vault's default is `false`. Use the
    /// same value on all nodes. Reloaded on SIGHUP
    ALLOW_PREFIXING: bool = Setting::new("allow_audit_log_prefixing", true);
}

settings! {
    table:
    /// `file`, `syslog` or `socket`
    TYPE = Setting::with_default_text("type", "the first label");
    /// Path of the device in `sys/audit`
    PATH = Setting::with_default_text("path", "the second label, or the type");
    /// Description of the device
    DESCRIPTION = Setting::with_default_text("description", "none");
    /// Only reported: a declared device is never replicated
    LOCAL: bool = Setting::new("local", false);
    /// Block with the [device's options](../operations/audit.md#options)
    OPTIONS = Setting::with_default_text("options", "none");
}

/// The type and the path.
const MAX_LABELS: usize = 2;

pub(super) fn parse_stanzas(top: &mut ConfigSection, report: &mut ConfigReport) -> NodeAuditConfig {
    let mut config = NodeAuditConfig::default();
    config.forbids_api_creation = !top.take_bool_or_default(ALLOW_API_CREATION, report);
    config.forbids_prefix = !top.take_bool_or_default(ALLOW_PREFIXING, report);
    for block in top.take_blocks("audit", report) {
        declare_devices(top, &[], block, &mut config, report);
    }
    config
}

/// Declares the devices in `block`, which holds either a device's settings or further labels.
fn declare_devices(
    top: &ConfigSection,
    labels: &[&str],
    block: WithOrigin<Vec<ConfigEntry>>,
    config: &mut NodeAuditConfig,
    report: &mut ConfigReport,
) {
    let is_label = |entry: &ConfigEntry| {
        entry.name != OPTIONS.key
            && matches!(
                entry.node.value,
                ConfigValue::Block(_) | ConfigValue::List(_)
            )
    };
    if labels.len() < MAX_LABELS && !block.value.is_empty() && block.value.iter().all(is_label) {
        for entry in block.value {
            let labels = [labels, &[entry.name.as_str()]].concat();
            for inner in top.blocks_of("audit", entry.node, report) {
                declare_devices(top, &labels, inner, config, report);
            }
        }
        return;
    }

    let mut section = top.subsection("audit", block.origin, block.value);
    let mut text = |setting: Setting| section.take_string(setting, report).map(|text| text.value);
    let label = |position: usize| labels.get(position).map(|label| (*label).to_owned());
    let kind = text(TYPE).or(label(0)).unwrap_or_default();
    let path = text(PATH).or(label(1)).unwrap_or_else(|| kind.clone());
    let device = AuditDeviceRecord {
        kind,
        description: text(DESCRIPTION).unwrap_or_default(),
        local: section.take_bool_or_default(LOCAL, report),
        options: take_options(&mut section, report),
        salt: Secret::default(),
    };
    if device.kind.is_empty() {
        report.add_error(
            &section.origin,
            "audit needs a type: audit \"file\" \"PATH\" { … }",
        );
    } else if let Err(error) = config.declare(&path, device) {
        report.add_error(&section.origin, format!("audit: {error}"));
    }
    report.with_errors_as_warnings(|report| section.finish(&[], report));
}

fn take_options(
    section: &mut ConfigSection,
    report: &mut ConfigReport,
) -> BTreeMap<String, String> {
    let mut options = BTreeMap::new();
    let blocks = section.take_blocks(OPTIONS.key, report);
    for entry in blocks.into_iter().flat_map(|block| block.value) {
        let value = match &entry.node.value {
            ConfigValue::Null => continue,
            ConfigValue::Bool(flag) => flag.to_string(),
            ConfigValue::Number(number) => number.literal.as_str().to_owned(),
            ConfigValue::Text(text) => text.as_str().to_owned(),
            ConfigValue::List(_) | ConfigValue::Block(_) => {
                section.report_type_mismatch(&entry.name, &entry.node, "a string", report);
                continue;
            }
        };
        options.insert(entry.name, value);
    }
    options
}
