//! Parses the capabilities and durations in a rule's settings.

use serde_json::Value;
use strongroom_kit::{Capabilities, duration, hcl::HclItem};

use super::PolicyError;

/// `recover`: writing a secret from a loaded snapshot. Engines never see it, because a recovery
/// reaches them as a write.
pub(super) const RECOVER: Capabilities = Capabilities(1 << 15);
const _: () = assert!(Capabilities::ROOT.0 & RECOVER.0 == 0);

/// The capabilities by name. Those that grant something are sorted by name.
pub(super) const CAPABILITY_NAMES: [(&str, Capabilities); 11] = [
    ("create", Capabilities::CREATE),
    ("delete", Capabilities::DELETE),
    ("deny", Capabilities::DENY),
    ("list", Capabilities::LIST),
    ("patch", Capabilities::PATCH),
    ("read", Capabilities::READ),
    ("recover", RECOVER),
    // These two grant nothing here. `scan` is OpenBao's, for recursive lists, and `subscribe` is
    // Vault's.
    ("scan", Capabilities(0)),
    ("subscribe", Capabilities(0)),
    ("sudo", Capabilities::SUDO),
    ("update", Capabilities::UPDATE),
];

pub(super) fn parse_capabilities(setting: &HclItem) -> Result<Capabilities, PolicyError> {
    let mut capabilities = Capabilities::default();
    for name in setting.strings()? {
        let (_, capability) = CAPABILITY_NAMES
            .iter()
            .find(|(candidate, _)| *candidate == name)
            .ok_or_else(|| setting.error(format!("invalid capability {name:?}")))?;
        capabilities = capabilities.union(*capability);
    }
    Ok(capabilities)
}

pub(super) fn parse_seconds_rounded_up(setting: &HclItem) -> Result<u64, PolicyError> {
    let rounded_down = parse_seconds(setting)?;
    let value = setting.node.to_json();
    let rounded_up = value.as_str().and_then(duration::parse_rounding_up);
    Ok(rounded_up.unwrap_or(rounded_down))
}

pub(super) fn parse_seconds(setting: &HclItem) -> Result<u64, PolicyError> {
    let value = setting.node.to_json();
    let seconds = duration::from_json(&value)
        .ok_or_else(|| setting.error(format!("{} must be a duration", setting.name)))?;
    let is_written_as_zero = match &value {
        Value::String(text) => !text.contains(|digit| matches!(digit, '1'..='9')),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            true
        }
    };
    if seconds == 0 && !is_written_as_zero {
        return Err(setting.error(format!("{} must be at least 1s", setting.name)));
    }
    Ok(seconds)
}
