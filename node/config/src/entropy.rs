//! `entropy "seal"`: augments the system's random numbers with the HSM's.
//!
//! Invariant: augmentation is never silently skipped. Without an HSM the stanza is an error.

use super::{
    report::ConfigReport,
    section::ConfigSection,
    setting::{Setting, settings},
};

settings! {
    table:
    /// Must be `augmentation`
    MODE = Setting::with_default_text("mode", "required");
}

/// Returns whether entropy augmentation is enabled.
pub(super) fn parse_stanza(
    top: &mut ConfigSection,
    has_hsm: bool,
    report: &mut ConfigReport,
) -> bool {
    let blocks = top.take_labelled("entropy", report);
    let is_enabled = !blocks.is_empty();
    for block in blocks {
        let title = format!("entropy {:?}", block.label);
        let mut section = top.subsection(title, block.origin, block.entries);
        let mode = section.take_string(MODE, report);
        if block.label != "seal" || mode.is_none_or(|mode| mode.value != "augmentation") {
            report.add_error(
                &section.origin,
                "the only supported entropy source is entropy \"seal\" { mode = \"augmentation\" }",
            );
        } else if !has_hsm {
            report.add_error(&section.origin, "entropy \"seal\" needs seal \"pkcs11\"");
        }
        section.finish(crate::ignored_settings::ENTROPY, report);
    }
    is_enabled
}
