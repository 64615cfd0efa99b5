//! Decides whether a seal report proves the requirements of `operator seal report -require`.
//!
//! Invariant: what the report does not state is not met, so a node that is down, or a server that
//! is too old to report it, fails every requirement.

use clap::ValueEnum;
use serde::Serialize;
use strongroom_responses::seal_report::{
    KeyLocation, NodeKeyReport, NodeSealReport, ProtectionGroup, SealReportPage,
};

/// A property that a report must prove on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SealRequirement {
    /// The seal key itself, in a PKCS#11 token, encrypts every secret and the core keys.
    Direct,
    /// The seal keys are AES keys of 256 bits.
    #[serde(rename = "aes-256")]
    #[value(name = "aes-256")]
    Aes256,
    /// The token generates the IVs.
    HsmIv,
    /// The seal keys are in tokens that are not known to be software.
    Hsm,
    /// The seal keys are sensitive, and not extractable.
    NonExtractable,
    /// The nodes run the FIPS build.
    Fips,
}

/// Whether a report proves one requirement.
#[derive(Serialize)]
pub(crate) struct RequirementResult {
    name: SealRequirement,
    pub(crate) met: bool,
    /// Why it is not met.
    reasons: Vec<String>,
}

/// Checks `requirement` against a `report` whose pages are merged.
pub(crate) fn check(requirement: SealRequirement, report: &SealReportPage) -> RequirementResult {
    let mut reasons = Vec::new();
    if report.nodes.is_empty() {
        reasons.push("the server is too old to report on the nodes".to_owned());
    }
    for node in &report.nodes {
        let shortfalls = node_shortfalls(requirement, report, node).into_iter();
        reasons.extend(shortfalls.map(|shortfall| format!("{}: {shortfall}", node.node_id)));
    }
    if requirement == SealRequirement::Direct {
        reasons.extend(values_that_are_not_direct(report));
    }
    RequirementResult {
        name: requirement,
        met: reasons.is_empty(),
        reasons,
    }
}

fn node_shortfalls(
    requirement: SealRequirement,
    report: &SealReportPage,
    node: &NodeSealReport,
) -> Vec<String> {
    if let Some(error) = &node.error {
        return vec![format!("unknown: {error}")];
    }
    if requirement == SealRequirement::Fips {
        let is_fips = node.fips == Some(true);
        return Vec::from_iter((!is_fips).then(|| "not the FIPS build".to_owned()));
    }

    let mut shortfalls = Vec::new();
    let mut has_active_key = false;
    for seal in &node.seals {
        for key in &seal.keys {
            has_active_key |= key.state == "active";
            let is_unused = report.keys.iter().any(|listed| {
                listed.seal == seal.name
                    && listed.version == key.version
                    && listed.in_use == Some(false)
            });
            if !is_unused && let Some(shortfall) = key_shortfall(requirement, key) {
                let (label, seal) = (&key.label, &seal.name);
                shortfalls.push(format!("the key `{label}` of `{seal}` {shortfall}"));
            }
        }
    }
    if !has_active_key {
        shortfalls.push("no active key is reported".to_owned());
    }
    shortfalls
}

/// Why `key` does not prove `requirement`, as the predicate of a sentence about the key.
fn key_shortfall(requirement: SealRequirement, key: &NodeKeyReport) -> Option<&'static str> {
    use SealRequirement::{Aes256, Direct, Fips, Hsm, HsmIv, NonExtractable};

    match key.location {
        KeyLocation::Unknown => return Some("is unknown"),
        KeyLocation::Missing | KeyLocation::Replaced => return Some("is missing"),
        KeyLocation::Memory if requirement != Aes256 => return Some("is in the node's memory"),
        KeyLocation::Hsm | KeyLocation::SoftwareToken | KeyLocation::Memory => {}
    }

    let is_hmac_key = key.usage == "hmac";
    let attributes = key.attributes.unwrap_or_default();
    match requirement {
        Direct | Fips => None,
        Aes256 | HsmIv if is_hmac_key => None,
        Aes256 if !key.mechanism.contains("AES") => Some("is not an AES key"),
        Aes256 => match key.bits {
            Some(256) => None,
            Some(_) => Some("does not have 256 bits"),
            None => Some("has an unknown size"),
        },
        // Values from before a change of the token, or of its mode, keep their IVs.
        HsmIv if key.recorded_iv_source.as_deref() == Some("server") => {
            Some("was recorded with IVs from the server")
        }
        // A key that no longer encrypts is not measured, and its record is of one token only.
        HsmIv => match key.iv_source.as_deref() {
            Some("hsm") => None,
            Some("server") => Some("gets its IVs from the server"),
            Some("none") => Some("has a mechanism without IVs"),
            Some(_) | None => Some("has IVs of an unknown source"),
        },
        Hsm => (key.location != KeyLocation::Hsm).then_some("is in a software token"),
        NonExtractable => match (attributes.sensitive, attributes.extractable) {
            (Some(true), Some(false)) => None,
            (Some(false), _) | (_, Some(true)) => Some("can leave the token"),
            (None, _) | (_, None) => Some("has unknown attributes"),
        },
    }
}

fn values_that_are_not_direct(report: &SealReportPage) -> Vec<String> {
    let mut groups = Vec::new();
    for parameter in &report.parameters {
        if ["root_key", "recovery_key", "keyring", "root_tokens"].contains(&&*parameter.class) {
            groups.push((&parameter.class, &parameter.group));
        }
    }
    for mount in &report.mounts {
        for group in &mount.groups {
            // A cubbyhole cannot be seal-wrapped, except for the wrapped responses of other mounts.
            let is_exempt = group.contents == ProtectionGroup::OTHER_DATA
                || (mount.kind == "cubbyhole" && group.required_layer == "barrier");
            if !is_exempt {
                groups.push((&mount.path, group));
            }
        }
    }

    groups.retain(|(_, group)| group.layer != "direct");
    let reasons = groups.into_iter().map(|(subject, group)| {
        format!(
            "{subject}: the layer of {} is `{}` (values: {})",
            group.contents, group.layer, group.values
        )
    });
    reasons.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const ALL: &str = "direct,aes-256,hsm-iv,hsm,non-extractable,fips";
    const ALL_BUT_FIPS: &str = "direct,aes-256,hsm-iv,hsm,non-extractable";

    /// A report that proves everything. Version 1 of the key is destroyed.
    fn adequate() -> Value {
        let active = json!({
            "version": 2, "state": "active", "usage": "encryption", "mechanism": "CKM_AES_GCM", "location": "hsm",
            "bits": 256, "iv_source": "hsm", "recorded_iv_source": "hsm",
            "attributes": { "sensitive": true, "extractable": false },
        });
        let destroyed = json!({ "version": 1, "state": "decrypt-only", "location": "missing" });
        let node = json!({ "error": null, "fips": true, "seals": [{ "name": "s", "keys": [active, destroyed] }] });
        json!({
            "nodes": [node, node],
            "keys": [{ "seal": "s", "version": 1, "in_use": false }, { "seal": "s", "version": 2, "in_use": true }],
            "parameters": [{ "class": "root_key", "layer": "direct" }, { "class": "tokens", "layer": "barrier" }],
            "mounts": [
                { "groups": [{ "contents": "secrets", "layer": "direct" }, { "contents": "other data", "layer": "barrier" }] },
                { "type": "cubbyhole", "groups": [{ "contents": "secrets", "layer": "barrier", "required_layer": "barrier" }] },
            ],
        })
    }

    fn unmet(report: Value) -> String {
        let report: SealReportPage = serde_json::from_value(report).unwrap();
        let is_unmet = |name: &&str| {
            let result = check(SealRequirement::from_str(name, false).unwrap(), &report);
            assert_eq!(json!(result.name), *name);
            !result.met
        };
        let names: Vec<_> = ALL.split(',').filter(is_unmet).collect();
        names.join(",")
    }

    #[test]
    fn a_requirement_is_met_only_if_it_is_proved_on_every_node() {
        assert_eq!(unmet(adequate()), "");
        assert_eq!(unmet(json!({})), ALL);

        let key = |field: &str| format!("/nodes/1/seals/0/keys/0/{field}");
        #[rustfmt::skip]
        let cases = [
            ("/nodes/1/error".to_owned(), json!("it is sealed"), ALL),
            ("/nodes/1/seals".to_owned(), json!([]), ALL_BUT_FIPS),
            ("/nodes/1/fips".to_owned(), json!(false), "fips"),
            ("/keys/0/in_use".to_owned(), json!(null), ALL_BUT_FIPS),
            ("/parameters/0/layer".to_owned(), json!("envelope"), "direct"),
            ("/mounts/0/groups/0/layer".to_owned(), json!("envelope"), "direct"),
            ("/mounts/0/groups/0/layer".to_owned(), json!("barrier"), "direct"),
            (key("location"), json!("of a later version"), ALL_BUT_FIPS),
            (key("location"), json!("memory"), "direct,hsm-iv,hsm,non-extractable"),
            (key("location"), json!("software-token"), "hsm"),
            (key("mechanism"), json!("CKM_RSA_PKCS_OAEP"), "aes-256"),
            (key("bits"), json!(128), "aes-256"),
            (key("bits"), json!(null), "aes-256"),
            (key("iv_source"), json!("server"), "hsm-iv"),
            (key("iv_source"), json!(null), "hsm-iv"),
            (key("recorded_iv_source"), json!("server"), "hsm-iv"),
            (key("recorded_iv_source"), json!(null), ""),
            (key("attributes/extractable"), json!(true), "non-extractable"),
            (key("attributes/sensitive"), json!(null), "non-extractable"),
        ];
        for (pointer, value, expected) in cases {
            let mut report = adequate();
            *report.pointer_mut(&pointer).unwrap() = value;
            assert_eq!(unmet(report), expected, "{pointer}");
        }
    }
}
