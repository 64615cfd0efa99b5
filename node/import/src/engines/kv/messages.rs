//! The protobuf records of KV version 2. Tags from 400 on exist only in OpenBao, and attributions
//! (who made a change) only in Vault.

use std::collections::BTreeMap;

use prost::Message;
use strongroom_engines::import::{KvActor, KvHistory, KvVersion};

use crate::{error::ConversionError, source::time::Timestamp};

/// The limit on missing versions between a secret's stored versions. Each missing version takes
/// space in the imported metadata.
const MAX_MISSING_VERSIONS: u64 = 10_000;

#[derive(Message)]
pub(super) struct KvConfigProto {
    #[prost(uint32, tag = "1")]
    pub(super) max_versions: u32,
    #[prost(bool, tag = "2")]
    pub(super) cas_required: bool,
    /// A duration. If it is negative, versions are never deleted by age.
    #[prost(message, optional, tag = "3")]
    pub(super) delete_version_after: Option<Timestamp>,
    #[prost(bool, tag = "400")]
    pub(super) metadata_cas_required: bool,
}

/// The state of the upgrade from version 1, which every mount has gone through.
#[derive(Message)]
pub(super) struct KvUpgradeProto {
    #[prost(bool, tag = "2")]
    pub(super) done: bool,
}

#[derive(Message)]
pub(super) struct KvVersionDataProto {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) json: Vec<u8>,
}

#[derive(Message)]
pub(super) struct KvMetadataProto {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(btree_map = "uint64, message", tag = "2")]
    pub(super) versions: BTreeMap<u64, KvVersionProto>,
    #[prost(uint64, tag = "3")]
    pub(super) current_version: u64,
    #[prost(uint64, tag = "4")]
    pub(super) oldest_version: u64,
    #[prost(message, optional, tag = "5")]
    pub(super) created: Option<Timestamp>,
    #[prost(message, optional, tag = "6")]
    pub(super) updated: Option<Timestamp>,
    #[prost(uint32, tag = "7")]
    pub(super) max_versions: u32,
    #[prost(bool, tag = "8")]
    pub(super) cas_required: bool,
    #[prost(message, optional, tag = "9")]
    pub(super) delete_version_after: Option<Timestamp>,
    #[prost(btree_map = "string, string", tag = "10")]
    pub(super) custom_metadata: BTreeMap<String, String>,
    #[prost(message, optional, tag = "11")]
    pub(super) updated_by: Option<KvAttributionProto>,
    #[prost(bool, tag = "400")]
    pub(super) metadata_cas_required: bool,
    #[prost(uint64, tag = "401")]
    pub(super) metadata_version: u64,
}

#[derive(PartialEq, Message)]
pub(super) struct KvVersionProto {
    #[prost(message, optional, tag = "1")]
    pub(super) created: Option<Timestamp>,
    #[prost(message, optional, tag = "2")]
    pub(super) deletion: Option<Timestamp>,
    #[prost(bool, tag = "3")]
    pub(super) destroyed: bool,
    #[prost(message, optional, tag = "4")]
    pub(super) created_by: Option<KvAttributionProto>,
    #[prost(message, optional, tag = "5")]
    pub(super) deleted_by: Option<KvAttributionProto>,
}

#[derive(PartialEq, Message)]
pub(super) struct KvAttributionProto {
    #[prost(string, tag = "1")]
    actor: String,
    #[prost(string, tag = "2")]
    operation: String,
    #[prost(string, tag = "3")]
    entity_id: String,
    #[prost(string, tag = "4")]
    client_id: String,
}

impl From<KvAttributionProto> for KvActor {
    fn from(stored: KvAttributionProto) -> Self {
        Self {
            display_name: stored.actor,
            client_id: stored.client_id,
            entity_id: stored.entity_id,
            operation: stored.operation,
        }
    }
}

impl From<KvVersionProto> for KvVersion {
    fn from(stored: KvVersionProto) -> Self {
        Self {
            created: stored.created.map_or(0, Timestamp::to_millis),
            deletion: stored.deletion.map(Timestamp::to_millis),
            destroyed: stored.destroyed,
            created_by: stored.created_by.map(KvActor::from),
            deleted_by: stored.deleted_by.map(KvActor::from),
        }
    }
}

impl KvMetadataProto {
    /// Returns the number of the oldest stored version, or of the next version if none is stored.
    pub(super) fn first_version(&self) -> u64 {
        let first = self.versions.keys().next().copied();
        first.unwrap_or(self.current_version.saturating_add(1))
    }

    /// Converts the metadata. A version that is missing after the first stored one counts as
    /// destroyed.
    pub(super) fn into_history(mut self) -> Result<KvHistory, ConversionError> {
        let numbers = self.first_version()..=self.current_version;
        let is_valid = |number: &u64| *number > 0 && numbers.contains(number);
        let span = self.current_version.saturating_sub(self.first_version());
        if !self.versions.keys().all(is_valid)
            || span > self.versions.len() as u64 + MAX_MISSING_VERSIONS
        {
            return Err(ConversionError::skipped("its version numbers are invalid"));
        }

        let created = self.created.map_or(0, Timestamp::to_millis);
        let versions = numbers.map(|number| match self.versions.remove(&number) {
            Some(version) => KvVersion::from(version),
            None => KvVersion {
                created,
                destroyed: true,
                ..KvVersion::default()
            },
        });
        let versions = versions.collect();

        let delete_after_ms = self.delete_version_after.map_or(0, Timestamp::to_millis);
        Ok(KvHistory {
            versions,
            current_version: self.current_version,
            oldest_version: self.oldest_version,
            created,
            updated: self.updated.map_or(0, Timestamp::to_millis),
            updated_by: self.updated_by.map(KvActor::from),
            max_versions: self.max_versions,
            cas_required: self.cas_required,
            metadata_cas_required: self.metadata_cas_required,
            metadata_version: self.metadata_version,
            delete_version_after: delete_after_ms.div_ceil(1000),
            custom_metadata: self.custom_metadata,
        })
    }
}
