//! Adds what the nodes report about their tokens and keys to the last page of the seal report, and
//! derives findings and notes from it.
//!
//! Invariant: what a node has not reported is unknown. It is a note, and never a finding.

use std::collections::{BTreeMap, BTreeSet};

use strongroom_kit::time;
use strongroom_responses::seal_report::{
    KeyLocation, NodeKeyReport, NodeSealReport, SealReportFinding, SealReportKey, SealReportPage,
};

use crate::ports::{ReportedKey, SealEvidence, SealKeyEncryptionCount};

/// The subject of the findings about keys.
const SUBJECT: &str = "seal_key";

/// Fills in the attributes of `keys` as the responding node's HSM has reported them.
pub(super) fn add_attributes(keys: &mut [ReportedKey], evidence: &SealEvidence) {
    let Some(node) = responding_node(evidence) else {
        return;
    };
    for key in keys {
        if let Some(found) = find_key(node, &key.seal, key.version, key.usage) {
            key.attributes = found.attributes;
            key.error = if found.location == KeyLocation::Unknown {
                found.error.clone()
            } else {
                None
            };
        }
    }
}

/// Completes `page`, whose `keys` are set, including their `in_use`.
pub(super) fn add_to_page(page: &mut SealReportPage, evidence: SealEvidence) {
    for key in &mut page.keys {
        let on_this_node = responding_node(&evidence)
            .and_then(|node| find_key(node, &key.seal, key.version, &key.usage));
        if let Some(found) = on_this_node {
            key.location = found.location;
            key.bits = found.bits;
        }

        let encryptions = evidence.encryptions.iter().find(|counted| {
            (counted.seal.as_str(), counted.version) == (key.seal.as_str(), key.version)
                && key.usage == ReportedKey::ENCRYPTION
        });
        if let Some(encryptions) = encryptions {
            key.encryptions = encryptions.count;
            key.uncounted_before = encryptions.uncounted_before_ms.map(time::rfc3339);
            key.encryption_limit = Some(encryptions.limit);
            page.findings.extend(encryption_finding(key, encryptions));
        }
        check_key(key, &evidence.nodes, &mut page.findings, &mut page.notes);
    }

    page.notes.extend(node_notes(&evidence.nodes));
    page.cluster_id = Some(evidence.cluster_id);
    page.cluster_name = Some(evidence.cluster_name);
    page.node_id = Some(evidence.node_id);
    page.nodes = evidence.nodes;
}

fn responding_node(evidence: &SealEvidence) -> Option<&NodeSealReport> {
    let mut nodes = evidence.nodes.iter();
    nodes.find(|node| node.node_id == evidence.node_id)
}

fn find_key<'n>(
    node: &'n NodeSealReport,
    seal: &str,
    version: u32,
    usage: &str,
) -> Option<&'n NodeKeyReport> {
    let seals = node.seals.iter().filter(|it| it.name == seal);
    let mut keys = seals.flat_map(|it| &it.keys);
    keys.find(|key| key.version == version && key.usage == usage)
}

fn key_name(key: &SealReportKey) -> String {
    format!(
        "key `{}` (version {}) of the seal `{}`",
        key.label, key.version, key.seal
    )
}

fn finding(code: &str, message: String) -> SealReportFinding {
    SealReportFinding {
        code: code.to_owned(),
        subject: SUBJECT.to_owned(),
        values: None,
        message,
    }
}

/// A key that no longer encrypts gets no finding, because nothing could remove it.
fn encryption_finding(
    key: &SealReportKey,
    encryptions: &SealKeyEncryptionCount,
) -> Option<SealReportFinding> {
    let count = encryptions.count?;
    (key.state == "active" && count >= encryptions.warning).then(|| {
        let message = format!(
            "the {} has made about {count} AES-GCM encryptions, and the limit is {}: rotate it",
            key_name(key),
            encryptions.limit
        );
        finding("encryption_limit", message)
    })
}

/// Reports on which nodes `key` is weak or missing. That is only a note for a key that the stored
/// data does not depend on.
fn check_key(
    key: &SealReportKey,
    nodes: &[NodeSealReport],
    findings: &mut Vec<SealReportFinding>,
    notes: &mut Vec<String>,
) {
    let mut nodes_by_weakness = BTreeMap::<&str, Vec<&str>>::new();
    let mut lacking_nodes = Vec::new();
    for node in nodes {
        let Some(found) = find_key(node, &key.seal, key.version, &key.usage) else {
            continue;
        };
        for weakness in &found.weaknesses {
            let affected = nodes_by_weakness.entry(weakness.as_str()).or_default();
            affected.push(node.node_id.as_str());
        }
        if matches!(found.location, KeyLocation::Missing | KeyLocation::Replaced) {
            lacking_nodes.push(node.node_id.as_str());
        }
    }

    let name = key_name(key);
    for (weakness, affected) in nodes_by_weakness {
        let problem = format!("{name} is weak on {}: {weakness}", affected.join(", "));
        if key.in_use == Some(false) && key.state != "prepared" {
            notes.push(format!("The {problem}. No stored value needs it."));
        } else {
            findings.push(finding("weak_key", format!("the {problem}")));
        }
    }

    if lacking_nodes.is_empty() {
        return;
    }
    let problem = format!(
        "{name} is missing from the HSM of {}",
        lacking_nodes.join(", ")
    );
    match key.in_use {
        Some(true) => findings.push(finding("missing_key", format!("the {problem}"))),
        Some(false) => notes.push(format!("The {problem}. No stored value needs it.")),
        None => notes.push(format!(
            "The {problem}. A report that verifies the values shows whether any needs it."
        )),
    }
}

fn node_notes(nodes: &[NodeSealReport]) -> BTreeSet<String> {
    let mut notes = BTreeSet::new();
    for node in nodes {
        if let Some(error) = &node.error {
            notes.insert(format!("The node {} is unknown: {error}.", node.node_id));
        }
        for seal in &node.seals {
            if let Some(token) = seal.token.as_ref().filter(|token| token.known_software) {
                notes.insert(format!(
                    "The seal `{}` uses a software token ({}, {}): no hardware protects its keys.",
                    seal.name, token.manufacturer, token.model
                ));
            }
            let active_keys = seal.keys.iter().filter(|key| key.state == "active");
            let may_need_no_pin = active_keys.clone().any(|key| {
                matches!(key.location, KeyLocation::Hsm | KeyLocation::SoftwareToken)
                    && key.private.is_none()
            });
            if may_need_no_pin {
                notes.insert(format!(
                    "The token of the seal `{}` requires no login, or does not report CKA_PRIVATE: \
                     check what restricts the use of its keys.",
                    seal.name
                ));
            }
            for error in active_keys.filter_map(|key| key.error.as_ref()) {
                notes.insert(format!(
                    "The node {} has not fully reported on the seal `{}`: {error}.",
                    node.node_id, seal.name
                ));
            }
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The page for a key in `state` that is adequate on `n1`, is `on_n2` on `n2`, and has made
    /// `count` encryptions with a warning at 10. `n3` is down.
    fn page(
        state: &str,
        in_use: Option<bool>,
        mut on_n2: Value,
        count: Option<u64>,
    ) -> SealReportPage {
        let key = json!({ "seal": "s", "version": 1, "usage": "encryption", "state": state, "in_use": in_use });
        let on_n1 = json!({ "version": 1, "usage": "encryption", "location": "hsm", "bits": 256, "private": true });
        on_n2["version"] = json!(1);
        on_n2["usage"] = json!("encryption");
        let nodes = json!([
            { "node_id": "n1", "seals": [{ "name": "s", "keys": [on_n1] }] },
            { "node_id": "n2", "seals": [{ "name": "s", "keys": [on_n2] }] },
            { "node_id": "n3", "error": "it is sealed" },
        ]);
        let evidence = SealEvidence {
            cluster_id: "id".to_owned(),
            cluster_name: "name".to_owned(),
            node_id: "n1".to_owned(),
            nodes: serde_json::from_value(nodes).unwrap(),
            encryptions: vec![SealKeyEncryptionCount {
                seal: "s".to_owned(),
                version: 1,
                count,
                uncounted_before_ms: None,
                warning: 10,
                limit: 20,
            }],
        };
        let mut page = serde_json::from_value(json!({ "keys": [key] })).unwrap();
        add_to_page(&mut page, evidence);
        page
    }

    fn codes(page: &SealReportPage) -> String {
        let codes = page.findings.iter().map(|finding| finding.code.as_str());
        codes.collect::<Vec<_>>().join(",")
    }

    #[test]
    fn a_weak_or_missing_key_on_any_node_is_a_finding_if_the_data_depends_on_it() {
        let weak = json!({ "weaknesses": ["it is short"] });
        let missing = json!({ "location": "missing" });
        for (state, in_use, on_n2, expected) in [
            ("active", Some(true), &weak, "weak_key"),
            ("prepared", Some(false), &weak, "weak_key"),
            ("decrypt-only", None, &weak, "weak_key"),
            ("decrypt-only", Some(false), &weak, ""),
            ("decrypt-only", Some(true), &missing, "missing_key"),
            ("decrypt-only", Some(false), &missing, ""),
            ("active", Some(true), &json!({ "error": "timeout" }), ""),
        ] {
            let page = page(state, in_use, on_n2.clone(), None);
            assert_eq!(codes(&page), expected, "{state} {in_use:?} {on_n2}");
            assert!(page.notes.concat().contains("n3 is unknown"));
        }
    }

    #[test]
    fn a_key_that_may_need_no_pin_is_a_note() {
        for (location, is_noted) in [("hsm", true), ("memory", false)] {
            let on_n2 = json!({ "location": location, "state": "active" });
            let page = page("active", Some(true), on_n2, None);
            assert_eq!(codes(&page), "");
            assert_eq!(page.notes.concat().contains("requires no login"), is_noted);
        }
    }

    #[test]
    fn the_active_key_is_a_finding_from_the_warning_on() {
        for (state, count, expected) in [
            ("active", None, ""),
            ("active", Some(9), ""),
            ("active", Some(10), "encryption_limit"),
            ("decrypt-only", Some(30), ""),
        ] {
            let page = page(state, Some(true), json!({}), count);
            assert_eq!(codes(&page), expected);
            let key = &page.keys[0];
            assert_eq!((key.encryptions, key.encryption_limit), (count, Some(20)));
        }
    }
}
