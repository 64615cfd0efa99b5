//! Asks every member for its build, its tokens and its seal keys, for the seal report.
//!
//! Invariants
//! - The result has an entry for every member, with the reason if its report is missing.
//! - A member's key is matched by its fingerprint, because the member may have older records.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use strongroom_base::{VERSION, errors::format_chain};
use strongroom_core::{
    ports::{
        KeyAttributes, KeyLocation, NodeKeyReport, NodeSeal, NodeSealReport, ReportedKey,
        SealEvidence, SealKeyEncryptionCount, StoreError, TokenReport,
    },
    storage::StorageError,
};
use strongroom_raft::RaftId;
use strongroom_seal::{
    capabilities::{IvSource, KeyCapabilities, KeyWeakness, TokenIdentity},
    config::{SealConfig, SealKey, SealKeyState},
    hsm::{Hsm, HsmError, Mechanism},
    report::{self, KeyInspection, KeyObjectAttributes, KeyPresence},
    usage::{GCM_ENCRYPTION_LIMIT, GCM_ENCRYPTION_WARNING},
};
use tokio::time::timeout_at;

use super::seal_report::{HMAC_MECHANISM, state_name};
use crate::{
    handles::NodeClusterHandle,
    keys::core_parameters::CoreParameters,
    net::member_call::{MemberCall, MemberCallError},
    process::options::cluster_uuid,
    shared::SharedNodeState,
};

/// The request is a timeout in milliseconds.
pub(super) const CALL: MemberCall<u32, MemberSealReport> = MemberCall::new("seal-report");
/// The size of a seal key that is not in an HSM.
const SOFTWARE_KEY_BITS: u64 = 256;

/// A member's response.
#[derive(Serialize, Deserialize)]
pub(super) struct MemberSealReport {
    version: String,
    fips: bool,
    /// The parts that are in HSMs.
    parts: Vec<MemberPartReport>,
}

/// What a member's HSM has reported about one part of a seal key.
#[derive(Default, Serialize, Deserialize)]
struct MemberPartReport {
    fingerprint: Option<String>,
    inspection: Option<KeyInspection>,
    /// Measured only for a key that encrypts or is about to.
    capabilities: Option<KeyCapabilities>,
    /// Why one of the two is missing.
    error: Option<String>,
    /// The warnings about other keys with the part's labels.
    #[serde(default)]
    duplicates: Vec<String>,
}

/// See [`strongroom_core::ports::NodeKeyManagement::seal_evidence_with_notes`].
pub(super) async fn collect(
    shared: &SharedNodeState,
    deadline: Instant,
) -> Result<(SealEvidence, Vec<String>), StorageError> {
    let unsealed = shared.unsealed().ok_or(StoreError::Superseded)?;
    let cluster: &NodeClusterHandle = &unsealed.cluster;
    let config = CoreParameters::read(&cluster.raft)?.config()?;

    let members = cluster.raft.status().members;
    let this_member = members
        .iter()
        .find(|member| RaftId(member.raft_id) == cluster.raft_id);
    let node_id = this_member.map(|member| member.info.name.clone());
    // A member whose HSM hangs must still have time to say so.
    let timeout = deadline.saturating_duration_since(Instant::now()) * 3 / 4;
    let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    let local = || local_report(&shared.hsm, &config, deadline);
    let responses = cluster
        .ask_members(members, &CALL, &timeout_ms, deadline, local)
        .await;
    let mut reports: Vec<_> = responses
        .into_iter()
        .map(|(member, outcome)| node_report(&config, member.info.name, outcome))
        .collect();
    reports.sort_by(|(left, _), (right, _)| left.node_id.cmp(&right.node_id));
    let (nodes, notes): (Vec<_>, Vec<_>) = reports.into_iter().unzip();

    let encryptions = config
        .parts()
        .filter(|part| part.mechanism == Mechanism::AesGcm)
        .map(|part| {
            let counted = shared.seal_key_encryptions(part);
            let incomplete = counted.filter(|counted| counted.is_lower_bound);
            SealKeyEncryptionCount {
                seal: part.seal_name().to_owned(),
                version: part.version,
                count: counted.map(|counted| counted.count),
                uncounted_before_ms: incomplete.map(|counted| counted.since_ms),
                warning: GCM_ENCRYPTION_WARNING,
                limit: GCM_ENCRYPTION_LIMIT,
            }
        })
        .collect();
    let evidence = SealEvidence {
        cluster_id: cluster_uuid(&cluster.id),
        cluster_name: cluster.name.clone(),
        node_id: node_id.unwrap_or_default(),
        nodes,
        encryptions,
    };
    Ok((evidence, notes.concat()))
}

/// Responds to another member's call.
pub(super) async fn respond(
    hsm: &Hsm,
    cluster: &NodeClusterHandle,
    timeout_ms: u32,
) -> Result<MemberSealReport, StorageError> {
    let deadline = Instant::now() + Duration::from_millis(timeout_ms.into());
    let config = CoreParameters::read(&cluster.raft)?.config()?;
    Ok(local_report(hsm, &config, deadline).await)
}

/// Returns a member's report and its notes.
fn node_report(
    config: &SealConfig,
    node_id: String,
    outcome: Result<MemberSealReport, MemberCallError>,
) -> (NodeSealReport, Vec<String>) {
    let parts = outcome.iter().flat_map(|reported| &reported.parts);
    let notes = parts
        .flat_map(|part| &part.duplicates)
        .map(|warning| format!("On the node {node_id}, {warning}."))
        .collect();
    let report = match outcome {
        Ok(reported) => NodeSealReport {
            node_id,
            error: None,
            seals: describe_seals(config, &reported.parts),
            version: Some(reported.version),
            fips: Some(reported.fips),
        },
        Err(error) => NodeSealReport {
            node_id,
            error: Some(error.to_string()),
            ..NodeSealReport::default()
        },
    };
    (report, notes)
}

async fn local_report(hsm: &Hsm, config: &SealConfig, deadline: Instant) -> MemberSealReport {
    let seals: BTreeSet<&str> = config.parts().map(SealKey::seal_name).collect();
    let inspections: Vec<_> = seals
        .into_iter()
        .map(|seal| inspect_seal(hsm, config, seal, deadline))
        .collect();
    let parts = join_all(inspections).await;
    MemberSealReport {
        version: VERSION.to_owned(),
        fips: strongroom_kit::fips::ENABLED,
        parts: parts.into_iter().flatten().collect(),
    }
}

/// Inspects one key at a time, because each needs an extra session, and the active key first.
async fn inspect_seal(
    hsm: &Hsm,
    config: &SealConfig,
    seal: &str,
    deadline: Instant,
) -> Vec<MemberPartReport> {
    let mut parts: Vec<&SealKey> = config.parts().collect();
    parts.retain(|part| part.seal_name() == seal && !part.is_software_key());
    parts.sort_by_key(|part| part.state != SealKeyState::Active);

    let mut reports = Vec::new();
    for part in parts {
        let mut reported = MemberPartReport {
            fingerprint: part.fingerprint.clone(),
            ..MemberPartReport::default()
        };
        let inspecting = inspect_part(hsm, config, part, &mut reported);
        let outcome = timeout_at(deadline.into(), inspecting).await;
        let error = outcome.unwrap_or(Err(HsmError::Timeout)).err();
        reported.error = error.map(|error| format_chain(&error));
        reports.push(reported);
    }
    reports
}

/// Fills in `reported` step by step, so that an error or a timeout keeps what is known.
async fn inspect_part(
    hsm: &Hsm,
    config: &SealConfig,
    part: &SealKey,
    reported: &mut MemberPartReport,
) -> Result<(), HsmError> {
    let inspection = hsm.inspect_key(config, part).await?;
    let is_proved = inspection.key.proved().is_some();
    reported.inspection = Some(inspection);
    reported.duplicates = hsm.find_duplicate_labels(config, part).await;
    if is_proved && part.state != SealKeyState::DecryptOnly {
        reported.capabilities = Some(hsm.capabilities(part).await?);
    }
    Ok(())
}

/// Lists the keys of `config` by seal, with what a member has `reported` about them.
fn describe_seals(config: &SealConfig, reported: &[MemberPartReport]) -> Vec<NodeSeal> {
    let unreported = MemberPartReport {
        error: Some("the node has no record of the key".to_owned()),
        ..MemberPartReport::default()
    };
    let mut seals: Vec<NodeSeal> = Vec::new();
    for part in config.parts() {
        let found = reported
            .iter()
            .find(|it| it.fingerprint == part.fingerprint);
        let found = found.unwrap_or(&unreported);
        let token = found.inspection.as_ref().and_then(|it| it.token.as_ref());
        let token = token.map(describe_token);
        let keys = describe_keys(part, config.capabilities(part), found, token.as_ref());

        let (name, seal_type) = (part.seal_name(), report::seal_type(part));
        let same_seal = seals
            .iter_mut()
            .find(|seal| seal.name == name && seal.seal_type == seal_type);
        if let Some(seal) = same_seal {
            seal.token = seal.token.take().or(token);
            seal.keys.extend(keys);
        } else {
            seals.push(NodeSeal {
                name: name.to_owned(),
                seal_type: seal_type.to_owned(),
                token,
                keys,
            });
        }
    }
    seals
}

fn describe_token(token: &TokenIdentity) -> TokenReport {
    TokenReport {
        manufacturer: token.manufacturer.clone(),
        model: token.model.clone(),
        firmware: token.firmware.clone(),
        hardware: token.hardware.clone(),
        serial: token.serial.clone(),
        label: token.label.clone(),
        known_software: report::is_software_token(token),
    }
}

/// Describes the key of `part`, and its HMAC key if it has one.
fn describe_keys(
    part: &SealKey,
    at_creation: Option<KeyCapabilities>,
    found: &MemberPartReport,
    token: Option<&TokenReport>,
) -> Vec<NodeKeyReport> {
    let recorded = NodeKeyReport {
        label: part.label.clone(),
        version: part.version,
        state: state_name(part.state).to_owned(),
        usage: ReportedKey::ENCRYPTION.to_owned(),
        mechanism: report::mechanism(part).to_owned(),
        ..NodeKeyReport::default()
    };
    if part.is_software_key() {
        return vec![NodeKeyReport {
            location: KeyLocation::Memory,
            bits: Some(SOFTWARE_KEY_BITS),
            iv_source: Some(iv_source_name(IvSource::Server).to_owned()),
            encrypts_in_software: Some(true),
            ..recorded
        }];
    }

    let describe = |presence: Option<KeyPresence>, weaknesses: Vec<KeyWeakness>| {
        let object = presence.and_then(KeyPresence::proved).unwrap_or_default();
        let error = match presence {
            Some(KeyPresence::Unproved) => {
                Some("the key that it is paired with is missing".to_owned())
            }
            Some(KeyPresence::Proved(_) | KeyPresence::Missing | KeyPresence::Replaced) | None => {
                found.error.clone()
            }
        };
        NodeKeyReport {
            location: location(presence, token),
            bits: object.strength.bits,
            private: object.strength.private,
            attributes: Some(to_key_attributes(object.attributes)),
            weaknesses: weaknesses.iter().map(ToString::to_string).collect(),
            error,
            ..recorded.clone()
        }
    };

    let inspection = found.inspection.as_ref();
    let (key_weaknesses, hmac_weaknesses) = report::weaknesses(part, inspection);
    let measured = found.capabilities.as_ref();
    let mut keys = vec![NodeKeyReport {
        iv_source: measured.map(|it| iv_source_name(it.iv_source).to_owned()),
        encrypts_in_software: measured.map(|it| it.encrypts_in_software),
        max_input_bytes: measured.map(|it| it.max_input_bytes),
        recorded_iv_source: at_creation.map(|it| iv_source_name(it.iv_source).to_owned()),
        recorded_max_input_bytes: at_creation.map(|it| it.max_input_bytes),
        ..describe(inspection.map(|it| it.key), key_weaknesses)
    }];
    if let Some(label) = &part.hmac_label {
        keys.push(NodeKeyReport {
            label: label.clone(),
            usage: ReportedKey::HMAC.to_owned(),
            mechanism: HMAC_MECHANISM.to_owned(),
            ..describe(inspection.and_then(|it| it.hmac), hmac_weaknesses)
        });
    }
    keys
}

fn location(presence: Option<KeyPresence>, token: Option<&TokenReport>) -> KeyLocation {
    match (presence, token) {
        (Some(KeyPresence::Proved(_)), Some(token)) if token.known_software => {
            KeyLocation::SoftwareToken
        }
        (Some(KeyPresence::Proved(_)), Some(_)) => KeyLocation::Hsm,
        (Some(KeyPresence::Missing), _) => KeyLocation::Missing,
        (Some(KeyPresence::Replaced), _) => KeyLocation::Replaced,
        (Some(KeyPresence::Proved(_) | KeyPresence::Unproved) | None, _) => KeyLocation::Unknown,
    }
}

fn iv_source_name(source: IvSource) -> &'static str {
    if source.is_hsm() {
        "hsm"
    } else if source == IvSource::None {
        "none"
    } else {
        "server"
    }
}

fn to_key_attributes(reported: KeyObjectAttributes) -> KeyAttributes {
    KeyAttributes {
        sensitive: reported.sensitive,
        always_sensitive: reported.always_sensitive,
        extractable: reported.extractable,
        never_extractable: reported.never_extractable,
        local: reported.local,
    }
}
