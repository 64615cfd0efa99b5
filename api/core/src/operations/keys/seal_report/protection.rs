//! Describes the protection of values with the same header, and checks it against their required
//! layer.
//!
//! `OuterEncryption::Whole` is a value that the seal key has encrypted in one call, and
//! `EnvelopeOnly` one that has an envelope instead because it is too long or the key is RSA.

use std::collections::BTreeSet;

use strongroom_responses::seal_report::{ProtectionGroup, SealReportFinding, SealReportKeyName};

use crate::{
    ports::{OuterEncryption, ReportedKey, ValueHeader},
    storage::Layer,
};

const SOFTWARE_MECHANISM: &str = "AES-256-GCM";
/// The seal type of a replaced seal key that is not in an HSM. It is stored wrapped by the active
/// seal key, so every active seal can decrypt the values that it wraps. The report counts those
/// values as wrapped by each active seal that is not an HSM.
const FORMER_SEAL_TYPE: &str = "former";

/// The code of a finding, and the reason that goes into its message.
struct ProtectionProblem {
    code: &'static str,
    reason: String,
}

pub(super) fn layer_name(layer: Layer) -> &'static str {
    match layer {
        Layer::Barrier => "barrier",
        Layer::SealWrapped => "envelope",
        Layer::HsmSealed | Layer::Direct { .. } => "direct",
    }
}

fn outer_name(outer: OuterEncryption) -> &'static str {
    match outer {
        OuterEncryption::Unrecognized => "unrecognized",
        OuterEncryption::Barrier => "barrier",
        OuterEncryption::Envelope | OuterEncryption::EnvelopeOnly => "envelope",
        OuterEncryption::Whole | OuterEncryption::Direct => "direct",
    }
}

fn meets_required_layer(outer: OuterEncryption, required: Layer) -> bool {
    match required {
        Layer::Barrier => outer != OuterEncryption::Unrecognized,
        Layer::SealWrapped => outer > OuterEncryption::Barrier,
        Layer::HsmSealed => outer == OuterEncryption::Whole,
        Layer::Direct { .. } => outer == OuterEncryption::Direct,
    }
}

/// Collects the findings of one page of the report.
pub(super) struct ProtectionChecker<'a> {
    pub(super) keys: &'a [ReportedKey],
    pub(super) findings: Vec<SealReportFinding>,
}

impl ProtectionChecker<'_> {
    pub(super) fn check_group(
        &mut self,
        subject: &str,
        contents: &'static str,
        required: Layer,
        (header, values): (ValueHeader, u64),
    ) -> ProtectionGroup {
        let required = match (required, header.outer) {
            (Layer::HsmSealed, OuterEncryption::EnvelopeOnly) => Layer::SealWrapped,
            _ => required,
        };

        let keys_with_bits = self.keys_of_version(header.version).zip(0..u8::BITS);
        let wrapping_keys: Vec<_> = keys_with_bits
            .filter(|(_, bit)| header.parts >> bit & 1 == 1)
            .map(|(key, _)| key)
            .collect();
        let mechanisms = wrapping_keys.iter().map(|key| {
            if key.in_hsm {
                key.mechanism.to_owned()
            } else {
                format!("{} in memory", key.mechanism)
            }
        });
        let mechanisms = Vec::from_iter(mechanisms.collect::<BTreeSet<_>>()).join(" and ");

        let problem = self.find_problem(required, header, &wrapping_keys);
        let group = ProtectionGroup {
            contents: contents.to_owned(),
            values,
            layer: outer_name(header.outer).to_owned(),
            required_layer: layer_name(required).to_owned(),
            mechanism: match header.outer {
                OuterEncryption::Barrier => SOFTWARE_MECHANISM.to_owned(),
                _ if mechanisms.is_empty() => "unknown".to_owned(),
                OuterEncryption::Envelope | OuterEncryption::EnvelopeOnly => {
                    format!("{SOFTWARE_MECHANISM}, data key by {mechanisms}")
                }
                OuterEncryption::Unrecognized
                | OuterEncryption::Whole
                | OuterEncryption::Direct => mechanisms,
            },
            keys: (wrapping_keys.iter())
                .map(|key| SealReportKeyName {
                    seal: key.seal.clone(),
                    label: key.label.clone(),
                    version: key.version,
                })
                .collect(),
            barrier_key_term: (header.outer == OuterEncryption::Barrier).then_some(header.version),
            ok: problem.is_none(),
        };

        if let Some(ProtectionProblem { code, reason }) = problem {
            self.findings.push(SealReportFinding {
                code: code.to_owned(),
                subject: subject.to_owned(),
                values: Some(values),
                message: format!("{contents}: {reason}"),
            });
        }
        group
    }

    /// Describes a group that never causes a finding: nothing records which layer its values should
    /// have, and no rewrap re-encrypts them.
    pub(super) fn describe_group(
        &self,
        contents: &'static str,
        header: ValueHeader,
        values: u64,
    ) -> ProtectionGroup {
        let mut scratch_checker = ProtectionChecker {
            keys: self.keys,
            findings: Vec::new(),
        };
        let group = scratch_checker.check_group("", contents, Layer::Barrier, (header, values));
        ProtectionGroup {
            required_layer: group.layer.clone(),
            ok: true,
            ..group
        }
    }

    fn encryption_keys(&self) -> impl Iterator<Item = &ReportedKey> {
        let keys = self.keys.iter();
        keys.filter(|key| key.usage == ReportedKey::ENCRYPTION)
    }

    fn keys_of_version(&self, version: u32) -> impl Iterator<Item = &ReportedKey> {
        self.encryption_keys()
            .filter(move |key| key.version == version)
    }

    /// The first way in which values with `header` fall short of the `required` protection.
    fn find_problem(
        &self,
        required: Layer,
        header: ValueHeader,
        wrapping_keys: &[&ReportedKey],
    ) -> Option<ProtectionProblem> {
        let ValueHeader { outer, version, .. } = header;
        if outer == OuterEncryption::Unrecognized {
            return Some(ProtectionProblem {
                code: "unrecognized",
                reason: "damaged, or written by a newer version".to_owned(),
            });
        }
        if !meets_required_layer(outer, required) {
            let actual = outer_name(outer);
            let required = layer_name(required);
            return Some(ProtectionProblem {
                code: "missing_layer",
                reason: format!("the layer is `{actual}` and should be `{required}`"),
            });
        }
        if outer == OuterEncryption::Barrier {
            return None;
        }
        if self.keys_of_version(version).next().is_none() {
            return Some(ProtectionProblem {
                code: "unknown_key",
                reason: format!("wrapped by seal key version {version}, which is not on record"),
            });
        }

        let is_missing = |active: &&ReportedKey| {
            let is_same_seal = |key: &&ReportedKey| {
                (key.seal == active.seal && key.seal_type == active.seal_type)
                    || (key.seal_type == FORMER_SEAL_TYPE && !active.in_hsm)
            };
            active.state == "active" && !wrapping_keys.iter().any(is_same_seal)
        };
        let missing = self.encryption_keys().filter(is_missing);
        let missing: Vec<_> = missing.map(|key| format!("`{}`", key.seal)).collect();
        if missing.is_empty() {
            return None;
        }
        Some(ProtectionProblem {
            code: "missing_seal",
            reason: format!("not wrapped by the seal {}", missing.join(" or ")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings about a value of key version 1, which no HSM holds, after version 2 of
    /// `seal_type` has replaced it.
    fn findings_after_change_to(seal_type: &'static str) -> Vec<String> {
        let key = |seal_type: &'static str, version: u32, state: &'static str| ReportedKey {
            seal: seal_type.to_owned(),
            seal_type,
            version,
            state,
            usage: ReportedKey::ENCRYPTION,
            in_hsm: seal_type == "pkcs11",
            ..ReportedKey::default()
        };
        let keys = [
            key(FORMER_SEAL_TYPE, 1, "decrypt-only"),
            key(seal_type, 2, "active"),
        ];
        let mut checker = ProtectionChecker {
            keys: &keys,
            findings: Vec::new(),
        };
        let header = ValueHeader {
            outer: OuterEncryption::Envelope,
            version: 1,
            parts: 1,
        };
        checker.check_group("kv/", "secrets", Layer::SealWrapped, (header, 1));
        checker
            .findings
            .into_iter()
            .map(|finding| finding.code)
            .collect()
    }

    #[test]
    fn a_value_under_a_former_software_key_is_a_finding_only_if_the_active_seal_is_an_hsm() {
        assert!(findings_after_change_to("shamir").is_empty());
        assert_eq!(findings_after_change_to("pkcs11"), ["missing_seal"]);
    }
}
