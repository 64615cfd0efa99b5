//! The seal report: which layer and key protect every stored value, and where protection is
//! missing.
//!
//! It is built from the mount table, the headers of stored values, the seal keys and what each node
//! reports about them. It is returned in pages, whose lists the client concatenates.
//!
//! Invariants
//! - No name below a mount is reported. A secret is decrypted only to verify it, and is discarded.
//! - A mount is in exactly one page, with its complete counts.
//! - A value's required layer follows from its path and its mount's settings, never from
//!   `disable_sealwrap`. Its header decides only where nothing else records the layer: for a
//!   response that is stored for retries, and for a wrapped response whose mount or token is gone.
//!   A root token, the root key, the keyring or the recovery key may be in an envelope
//!   (`EnvelopeOnly`) if the seal key cannot encrypt it in one call.

mod evidence;
mod protection;
mod scan;
mod secrets;
mod verification;

use std::collections::{BTreeMap, BTreeSet};

use strongroom_kit::fips;
use strongroom_responses::seal_report::{
    AlgorithmReport, MountReport, ProtectionGroup, SealReportFinding, SealReportKey,
    SealReportPage, SecurityParameterReport, VerificationReport,
};

pub(crate) use self::scan::{SealReportBudget, SealReportPosition};
use self::{
    protection::{ProtectionChecker, layer_name},
    scan::{HeaderCounts, STORED_RESPONSES_FOLDER, StoredValueClass},
    secrets::MountSecretPaths,
    verification::VerificationProgress,
};
use crate::{
    ports::{
        CoreKeyVerification, OuterEncryption, ReportedKey, SealEvidence, SealInventory, ValueHeader,
    },
    state::{
        mounts::{
            Mount, MountTable,
            seal_wrap::{SealWrapConfig, SealWrapMode},
        },
        rewrap::ValueCounts,
    },
    storage::{Layer, Storage, StorageError},
};

/// The folder of the mount table and other settings that belong to no mount.
const CORE_FOLDER: &str = "core";
/// The report's name for the wrapped responses in a cubbyhole, as opposed to secrets that tokens
/// have written there.
const WRAPPED_RESPONSES: &str = "wrapped responses";
/// Bounds the size of a response.
const MOUNTS_PER_PAGE: usize = 500;

/// What a page has counted: the finished folders, and where to continue.
pub(crate) struct SealReportCounts<'t> {
    /// The counts of each finished folder. The mount is `None` for [`CORE_FOLDER`] and
    /// [`STORED_RESPONSES_FOLDER`].
    finished: Vec<(Option<&'t Mount>, HeaderCounts)>,
    next: Option<SealReportPosition>,
    default_mode: SealWrapMode,
    is_first: bool,
    /// The totals since the first page, if the report decrypts the values.
    verification: Option<VerificationReport>,
    /// The findings about values of the finished folders that do not decrypt.
    undecryptable: Vec<SealReportFinding>,
}

impl SealReportCounts<'_> {
    pub(crate) fn is_last(&self) -> bool {
        self.next.is_none()
    }

    /// Adds the verification of the keys that are stored outside every folder.
    pub(crate) fn add_verified_core_keys(&mut self, outcomes: Vec<CoreKeyVerification>) {
        let mut progress = VerificationProgress {
            totals: self.verification.unwrap_or_default(),
            ..VerificationProgress::default()
        };
        for (class, failure) in outcomes {
            progress.record(failure);
            self.undecryptable.extend(progress.take_findings(class));
        }
        self.verification = Some(progress.totals);
    }

    /// Whether `key` is active or wraps stored values. `None` if neither this page nor the last
    /// rewrap shows that.
    fn is_in_use(&self, key: &ReportedKey, rewrapped: Option<&ValueCounts>) -> Option<bool> {
        let mut groups = self.finished.iter().flat_map(|(_, counts)| counts.keys());
        let wraps_values = groups.any(|(class, header)| {
            *class != StoredValueClass::StoredResponse
                && header.outer > OuterEncryption::Barrier
                && header.version == key.version
        });
        if key.state == "active" || wraps_values {
            Some(true)
        } else if self.is_first || key.state == "prepared" {
            Some(false)
        } else {
            Some(rewrapped?.of_version(key.version)? > 0)
        }
    }
}

/// What is known about the seal keys. Only the last page needs more than `inventory`.
pub(crate) struct SealKeyFacts {
    pub(crate) inventory: SealInventory,
    pub(crate) evidence: Option<SealEvidence>,
    /// The counts of the last rewrap.
    pub(crate) rewrapped: Option<ValueCounts>,
}

/// Counts the values for one page, beginning at `start`. Goes in the order of the storage folders,
/// which a remount does not change.
pub(crate) async fn count_page<'t>(
    storage: &Storage,
    table: &'t MountTable,
    parse_header: &(dyn Fn(&[u8]) -> ValueHeader + Sync),
    mut start: SealReportPosition,
    mut budget: SealReportBudget,
) -> Result<SealReportCounts<'t>, StorageError> {
    let mut folders = BTreeMap::from([
        (CORE_FOLDER.to_owned(), None),
        (STORED_RESPONSES_FOLDER.to_owned(), None),
    ]);
    for mount in table.mounts.values() {
        // The token store shares the folder of `sys/`, so it is listed under an empty folder of its
        // own.
        let folder = match mount.kind.as_str() {
            "token" => format!("logical/{}", mount.uuid),
            _ => mount.folder(),
        };
        folders.insert(folder, Some(&**mount));
    }

    let is_first = start.folder.is_empty();
    let mut verification = start.verification.take();
    if let Some(progress) = &mut verification
        && !folders.contains_key(&start.folder)
    {
        // Their mount was removed.
        progress.failures.clear();
    }

    let mut finished = Vec::new();
    let mut undecryptable = Vec::new();
    let mut next: Option<SealReportPosition> = None;
    for (folder, mount) in folders.split_off(&start.folder) {
        let mut position = if folder == start.folder {
            std::mem::take(&mut start)
        } else {
            SealReportPosition::start_of(folder)
        };
        position.verification = verification.take();
        let has_room = finished.is_empty() || (finished.len() < MOUNTS_PER_PAGE && budget.spend());
        let is_folder_finished = has_room
            && position
                .count_folder(storage, table, mount, parse_header, &mut budget)
                .await?;
        if !is_folder_finished {
            next = Some(position);
            break;
        }

        verification = position.verification;
        if let Some(progress) = &mut verification {
            let subject = mount.map_or("settings", |mount| mount.path.as_str());
            undecryptable.extend(progress.take_findings(subject));
        }
        finished.push((mount, position.counts));
    }

    let unfinished = next.as_ref().and_then(|next| next.verification.as_ref());
    let progress = unfinished.or(verification.as_ref());
    let totals = progress.map(|progress| progress.totals);
    Ok(SealReportCounts {
        finished,
        next,
        is_first,
        verification: totals,
        undecryptable,
        default_mode: SealWrapConfig::load(storage).await?.default_mode,
    })
}

/// Builds a page. `facts` must have been read after `counts`, so that it has every key that a
/// value refers to.
pub(crate) fn build_page(
    storage: &Storage,
    table: &MountTable,
    counts: SealReportCounts<'_>,
    facts: SealKeyFacts,
) -> SealReportPage {
    let mut inventory = facts.inventory;
    if let Some(evidence) = &facts.evidence {
        evidence::add_attributes(&mut inventory.keys, evidence);
    }
    let seals = &inventory;

    let mut page = SealReportPage {
        verification: counts.verification,
        next_cursor: counts.next.as_ref().map(|next| next.to_cursor(storage)),
        fips: fips::ENABLED,
        ..SealReportPage::default()
    };
    let mut checker = ProtectionChecker {
        keys: &seals.keys,
        findings: Vec::new(),
    };

    if counts.is_last() {
        add_core_keys(&mut page, &mut checker, seals);
        for key in &seals.keys {
            let in_use = counts.is_in_use(key, facts.rewrapped.as_ref());
            page.keys.push(describe_key(key, in_use));
        }
        page.algorithms = algorithms_outside_fips_module(table, &seals.keys);
        page.notes = notes(seals);
    }

    for (mount, folder_counts) in counts.finished {
        let required = mount.map(|mount| required_layer(mount, counts.default_mode));
        add_folder(
            &mut page,
            &mut checker,
            mount,
            required.unwrap_or(Layer::Barrier),
            folder_counts,
        );
    }

    page.mounts
        .sort_by(|left, right| left.path.cmp(&right.path));
    page.findings = checker.findings;
    page.findings.extend(counts.undecryptable);
    if let Some(evidence) = facts.evidence {
        evidence::add_to_page(&mut page, evidence);
    }
    page
}

fn add_core_keys(
    page: &mut SealReportPage,
    checker: &mut ProtectionChecker<'_>,
    seals: &SealInventory,
) {
    let mut report_parameter = |class: &str, contents, header| SecurityParameterReport {
        class: class.to_owned(),
        group: checker.check_group(class, contents, Layer::HsmSealed, (header, 1)),
    };
    let root_key = report_parameter("root_key", "root key", seals.root_key);
    let recovery_key = report_parameter("recovery_key", "recovery key", seals.recovery_key);
    let keyring = report_parameter("keyring", "keyring", seals.keyring);

    let keyring_parameters = [
        ("barrier_keys", "barrier keys (in the keyring)"),
        ("name_key", "name key (in the keyring)"),
        ("hmac_key", "token HMAC key (in the keyring)"),
        ("audit_salt", "audit salt (in the keyring)"),
        ("cluster_ca", "cluster CA (in the keyring)"),
    ];
    let keyring_parameters = keyring_parameters.map(|(class, contents)| {
        let mut group = keyring.group.clone();
        contents.clone_into(&mut group.contents);
        if class == "barrier_keys" {
            group.values = seals.barrier_keys;
        }
        SecurityParameterReport {
            class: class.to_owned(),
            group,
        }
    });
    page.parameters.extend([root_key, recovery_key, keyring]);
    page.parameters.extend(keyring_parameters);
}

fn add_folder(
    page: &mut SealReportPage,
    checker: &mut ProtectionChecker<'_>,
    mount: Option<&Mount>,
    required: Layer,
    counts: HeaderCounts,
) {
    let secrets = MountSecretPaths::for_mount(mount);
    let mut groups = Vec::new();
    for ((class, header), values) in merge_equivalent_headers(counts) {
        let (class, contents, required) = match class {
            StoredValueClass::RootToken => (Some("root_tokens"), "root tokens", Layer::HsmSealed),
            StoredValueClass::Token => (Some("tokens"), "other tokens", Layer::Barrier),
            StoredValueClass::Secret => (None, secrets.name(), required),
            StoredValueClass::KmipSupport => (None, secrets::KMIP_SUPPORT_NAME, required),
            StoredValueClass::Other | StoredValueClass::UndecryptableName => {
                (None, ProtectionGroup::OTHER_DATA, Layer::Barrier)
            }
            StoredValueClass::WrappedBarrier => (None, WRAPPED_RESPONSES, Layer::Barrier),
            StoredValueClass::WrappedEnvelope => (None, WRAPPED_RESPONSES, Layer::SealWrapped),
            StoredValueClass::WrappedDirect => {
                (None, WRAPPED_RESPONSES, Layer::Direct { cached: false })
            }
            StoredValueClass::StoredResponse => {
                page.parameters.push(SecurityParameterReport {
                    class: "request_responses".to_owned(),
                    group: checker.describe_group("responses stored for retries", header, values),
                });
                continue;
            }
        };

        let (subject, contents) = match (class, mount) {
            (Some(class), _) => (class, contents),
            (None, Some(mount)) => (mount.path.as_str(), contents),
            (None, None) => ("settings", "mount table and cluster settings"),
        };
        let group = checker.check_group(subject, contents, required, (header, values));
        match (class, mount) {
            (None, Some(_)) => groups.push(group),
            (class, _) => {
                let class = class.unwrap_or("settings");
                page.parameters.push(SecurityParameterReport {
                    class: class.to_owned(),
                    group,
                });
            }
        }
    }

    let Some(mount) = mount else { return };
    checker.findings.extend(mount_finding(mount, required));
    let state = if mount.tainted {
        Some("removing")
    } else {
        mount.seal_wrap_state()
    };
    page.mounts.push(MountReport {
        path: mount.path.clone(),
        namespace: mount.namespace.path().to_owned(),
        kind: mount.type_name().to_owned(),
        required_layer: layer_name(required).to_owned(),
        seal_wrap_mode: mode_name(required).map(str::to_owned),
        state: state.map(str::to_owned),
        groups,
    });
}

fn mode_name(required: Layer) -> Option<&'static str> {
    match required {
        Layer::Barrier => None,
        Layer::Direct { cached: false } => Some("direct-uncached"),
        Layer::SealWrapped | Layer::HsmSealed | Layer::Direct { cached: true } => {
            Some(layer_name(required))
        }
    }
}

fn describe_key(key: &ReportedKey, in_use: Option<bool>) -> SealReportKey {
    SealReportKey {
        seal: key.seal.clone(),
        seal_type: key.seal_type.to_owned(),
        label: key.label.clone(),
        id: key.id.clone(),
        version: key.version,
        state: key.state.to_owned(),
        usage: key.usage.to_owned(),
        mechanism: key.mechanism.to_owned(),
        in_hsm: key.in_hsm,
        attributes: key.attributes,
        error: key.error.clone(),
        in_use,
        ..SealReportKey::default()
    }
}

/// Merges counts that the report shows as one group: all values with an undecryptable name count as
/// unrecognized, and `EnvelopeOnly` differs from `Envelope` only for root tokens.
fn merge_equivalent_headers(counts: HeaderCounts) -> HeaderCounts {
    let mut merged = HeaderCounts::new();
    for ((class, mut header), values) in counts {
        if class == StoredValueClass::UndecryptableName {
            header.outer = OuterEncryption::Unrecognized;
        } else if class != StoredValueClass::RootToken
            && header.outer == OuterEncryption::EnvelopeOnly
        {
            header.outer = OuterEncryption::Envelope;
        }
        *merged.entry((class, header)).or_default() += values;
    }
    merged
}

/// The layer of the mount's secrets if `disable_sealwrap` were not set, and the mount had already
/// inherited the cluster's current default mode.
fn required_layer(mount: &Mount, default_mode: SealWrapMode) -> Layer {
    let mut configured = mount.clone();
    configured.inherit_seal_wrap_mode(default_mode);
    configured.seal_wrap_changed = None;
    configured.data_layer()
}

fn mount_finding(mount: &Mount, required: Layer) -> Option<SealReportFinding> {
    let skipped_values = mount.seal_wrap_warning();
    let (code, message) = match mount.seal_wrap_state() {
        _ if !mount.is_supported() => (
            "unsupported_mount",
            "a newer version created or changed the mount, \
             so this node cannot tell which values need seal wrap",
        ),
        _ if required == Layer::Barrier || mount.tainted => return None,
        Some("disabled") => (
            "seal_wrap_disabled",
            "`disable_sealwrap` is set, so secrets are written without seal wrap",
        ),
        Some(_) => (
            "converting",
            skipped_values.as_deref().unwrap_or(
                "the leader has not finished converting the values after a change of seal wrap",
            ),
        ),
        None => return None,
    };
    Some(SealReportFinding {
        code: code.to_owned(),
        subject: mount.path.clone(),
        values: None,
        message: message.to_owned(),
    })
}

fn algorithms_outside_fips_module(
    table: &MountTable,
    keys: &[ReportedKey],
) -> Vec<AlgorithmReport> {
    let mut types: BTreeSet<_> = keys.iter().map(|key| key.seal_type).collect();
    for mount in table.mounts.values() {
        types.insert(&mount.kind);
        types.extend(mount.engine().map(|engine| engine.name));
    }
    let in_use = fips::outside_module().into_iter().filter_map(|algorithm| {
        let users = algorithm.used_by.iter().copied();
        let used_by: Vec<_> = users
            .filter(|kind| types.contains(kind))
            .map(str::to_owned)
            .collect();
        (algorithm.used_by.is_empty() || !used_by.is_empty()).then_some(AlgorithmReport {
            name: algorithm.name.to_owned(),
            purpose: algorithm.purpose.to_owned(),
            used_by,
        })
    });
    in_use.collect()
}

fn notes(seals: &SealInventory) -> Vec<String> {
    let mut notes = BTreeSet::new();
    for key in &seals.keys {
        let ReportedKey { seal, label, .. } = key;
        let attributes = key.attributes.unwrap_or_default();
        if !key.in_hsm && key.state == "active" {
            notes.insert(format!(
                "The seal `{seal}` has no HSM connection (PKCS#11): its seal key is in the memory \
                 of every unsealed node, and all of its layers are encrypted in software."
            ));
        }
        if !key.in_hsm && !key.id.is_empty() && key.id != *label {
            notes.insert(format!(
                "Version {} of the seal key of `{seal}` is stored encrypted by the key `{}`.",
                key.version, key.id
            ));
        }
        if attributes.sensitive == Some(false) || attributes.extractable == Some(true) {
            notes.insert(format!(
                "The key `{label}` of the seal `{seal}` can leave the HSM: \
                 it is extractable or not sensitive."
            ));
        }
        if let Some(error) = &key.error {
            notes.insert(format!(
                "The attributes of the key `{label}` of the seal `{seal}` are unknown: {error}."
            ));
        }
    }

    if [seals.root_key, seals.keyring]
        .iter()
        .any(|header| header.outer == OuterEncryption::EnvelopeOnly)
    {
        notes.insert(
            "The seal key encrypts only a data key for a parameter that is longer than 8 KiB, \
             and for every parameter if it is an RSA key."
                .to_owned(),
        );
    }
    if seals.has_break_glass_key {
        notes.insert(
            "The cluster has a break-glass key: its shares decrypt every layer without the seal."
                .to_owned(),
        );
    }
    notes.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_names_the_cloud_key_that_encrypts_the_seal_key() {
        let whole = ValueHeader {
            outer: OuterEncryption::Whole,
            version: 1,
            parts: 1,
        };
        let seals = SealInventory {
            keys: vec![ReportedKey {
                id: "arn:aws:kms:eu-west-1:1:key/k".to_owned(),
                ..ReportedKey::default()
            }],
            root_key: whole,
            keyring: whole,
            recovery_key: whole,
            barrier_keys: 1,
            has_break_glass_key: false,
        };
        assert!(notes(&seals).concat().contains("eu-west-1:1:key/k"));
    }
}
