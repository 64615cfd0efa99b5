//! `entropy "seal"`: the HSM's random numbers beside the system's.
//!
//! Invariant: it is never pretended. Without an HSM the stanza is a mistake.

use super::{
    report::Report,
    section::Section,
    setting::{Setting, settings},
};

settings! {
    table:
    /// Must be `augmentation`
    MODE = Setting::described("mode", "required");
}

/// Whether entropy is to be augmented.
pub(super) fn check(top: &mut Section, has_hsm: bool, report: &mut Report) -> bool {
    let blocks = top.take_labelled("entropy", report);
    let is_wanted = !blocks.is_empty();
    for block in blocks {
        let title = format!("entropy {:?}", block.label);
        let mut section = top.inner(title, block.at, block.entries);
        let mode = section.take_string(MODE, report);
        if block.label != "seal" || mode.is_none_or(|mode| mode.value != "augmentation") {
            report.problem(
                &section.at,
                "the only supported entropy source is entropy \"seal\" { mode = \"augmentation\" }",
            );
        } else if !has_hsm {
            report.problem(&section.at, "entropy \"seal\" needs seal \"pkcs11\"");
        }
        section.finish(&[("seal_name", "entropy is drawn from every HSM")], report);
    }
    is_wanted
}
