//! The state of an import from Vault or OpenBao, and what the cluster may do in each phase. A
//! paused restore uses the same record, and has the restrictions of an import that is not
//! activated.
//!
//! Invariants
//! - [`ImportState`] is loaded with the mount table, and writing it changes the table's version, so
//!   every request sees the phase as of the same moment as the mounts.
//! - [`ImportPhase::Active`] is final.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Secret, StoredRecord, outage::CutOverOutage};

/// The phase of an import.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ImportPhase {
    #[default]
    None,
    /// The data is incomplete, and no clients are served.
    Loading,
    /// The data is being removed, and no clients are served.
    Discarding,
    /// The data is complete, but the import is not activated (a "rehearsal"): the cluster serves
    /// clients, but changes no external system and rotates no key. The import can still be
    /// discarded.
    Loaded,
    /// An operator has activated the import: the cluster has taken over from the source cluster.
    Active,
}

/// The state of the cluster's import. Nothing is stored if there is no import.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ImportState {
    pub(crate) phase: ImportPhase,
    pub(crate) id: String,
    /// The source's product and version, and the SHA-256 of its snapshot.
    pub(crate) product: String,
    pub(crate) product_version: String,
    pub(crate) sha256: String,
    /// When each phase was reached, in milliseconds since the Unix epoch, or 0 if it was not.
    pub(crate) began_ms: u64,
    pub(crate) loaded_ms: u64,
    pub(crate) activated_ms: u64,
    /// Set by `finish`; until then they are in the progress record.
    pub(crate) batches: u64,
    pub(crate) items: u64,
    pub(crate) warnings: Vec<String>,
    /// The salted IDs of the root tokens that stay valid if the import is discarded.
    pub(crate) root_tokens: BTreeSet<String>,
    /// The salts of the audit devices that the import has enabled, by path.
    pub(crate) enabled_devices: BTreeMap<String, Secret>,
    /// The salts of the devices that the import could not enable, or that were disabled while a
    /// declared device had their salt. The next device enabled or declared at that path gets it.
    pub(crate) unused_salts: BTreeMap<String, Secret>,
    /// The audited headers that the import has added.
    pub(crate) added_headers: BTreeSet<String>,
    /// The ID of the snapshot that was restored into the paused state, until the cluster is
    /// activated. The other fields are the snapshot's, and describe an earlier import or none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) paused_restore: Option<String>,
    /// The moment whose data was imported, while TTLs remain to be extended. For that long, expired
    /// credentials are refused but not removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) outage_start_ms: Option<u64>,
    /// By how much TTLs are extended. Set by the activation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) outage_length_ms: Option<u64>,
    /// Whether the import may be activated only after it has been compared with its source.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) needs_verification: bool,
    /// When the last comparison of such an import ended, if it found no difference.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) verified_ms: Option<u64>,
}

impl StoredRecord for ImportState {
    const FOLDER: &str = "import";
}

impl ImportState {
    /// The outage, from the activation until TTLs have been extended by it.
    pub(crate) fn outage_to_extend_by(&self) -> Option<CutOverOutage> {
        if self.is_unactivated() {
            return None;
        }
        Some(CutOverOutage {
            start_ms: self.outage_start_ms?,
            length_ms: self.outage_length_ms?,
        })
    }

    /// Whether the import needs a comparison with its source, and has not passed the last one.
    pub(crate) fn is_unverified(&self) -> bool {
        self.needs_verification && self.verified_ms.is_none()
    }

    /// Whether the data is incomplete, so that no client and no background job may use it.
    pub(crate) fn is_incomplete(&self) -> bool {
        matches!(self.phase, ImportPhase::Loading | ImportPhase::Discarding)
    }

    /// Whether there is an import or a paused restore that is not activated. External systems must
    /// then not be changed, because the source cluster may still manage them.
    pub(crate) fn is_unactivated(&self) -> bool {
        self.paused_restore.is_some()
            || !matches!(self.phase, ImportPhase::None | ImportPhase::Active)
    }

    /// Fails while the data [is incomplete](ImportState::is_incomplete).
    pub(crate) fn require_complete(&self) -> Result<(), Failure> {
        if !self.is_incomplete() {
            return Ok(());
        }
        Err(Failure::Unavailable(
            "an import is in progress or was interrupted: until it is finished or discarded, \
             the cluster serves only root tokens, and only on its operator endpoints; \
             see `strongroom operator import -status`"
                .to_owned(),
        ))
    }

    /// Fails while an import [is not activated](ImportState::is_unactivated). The status is 400
    /// rather than 503, because a retry would not help.
    pub(crate) fn require_external_changes_allowed(&self) -> Result<(), Failure> {
        if !self.is_unactivated() {
            return Ok(());
        }
        Err(Failure::BadRequest(format!(
            "{}, so credentials are not created, renewed or revoked, and nothing is rotated; run \
             `strongroom operator import -activate` after stopping the source",
            self.pause_reason()
        )))
    }

    /// Why the cluster [is not activated](ImportState::is_unactivated), for messages.
    pub(crate) fn pause_reason(&self) -> &'static str {
        match self.paused_restore {
            Some(_) => "the cluster was restored into the paused state",
            None => "the import is not activated",
        }
    }

    /// Fails unless an import may be loaded or discarded.
    pub(crate) fn require_modifiable(&self) -> Result<(), Failure> {
        if self.paused_restore.is_some() {
            return Err(Failure::bad_request(
                "the cluster holds a paused restore, whose data cannot be discarded or imported \
                 into; activate it, or end the drill by wiping the nodes",
            ));
        }
        if self.phase == ImportPhase::Active {
            return Err(Failure::bad_request(
                "an import was activated on this cluster, \
                 which permanently disables importing and discarding",
            ));
        }
        Ok(())
    }
}
