//! The names of version 0.2.0 that have changed, as deprecated aliases for outside programs.
//!
//! Each module here is re-exported by the module of the same path (`http_response` by
//! `http::response`), and `root` by the crate.
#![allow(deprecated, reason = "the aliases name each other")]

mod node;

use std::{net::IpAddr, time::Instant};

use ::http::{Request, Response};
use strongroom_kit::{Capabilities, Operation};
use zeroize::Zeroizing;

pub use self::node::Node;
use crate::{
    audit::{AuditBroker, AuditError, AuditRecord, AuditTable, AuditVerifyReport},
    http::{
        ApiConnection, Certificates, HttpResponseBody, RequestBody, Service,
        slots::{EvictedError, FairSlot, FairSlotPool},
        timer_pool::{Elapsed, PooledTimer, TimerPool},
    },
    ports::{BarrierKeyStatus, IdempotencyRecord, RequestId, upgrade::FeatureLevels},
    state::{
        core::Core,
        mounts::Mount,
        policy::{Acl, RequestPath},
        rotation::RotationConfig,
        token::TokenEntry,
    },
    storage::{Batch, ReadSetGuard, Storage, StorageError},
};

pub(crate) mod root {
    pub use super::http::{Connection, Limits, is_among};
    pub use super::http::{alarm, places};
    pub use super::http_response::Payload;

    strongroom_kit::deprecated_aliases! {
        pub type Broom = crate::ExpirySweeper; "use `ExpirySweeper`"
        pub use crate::InitialWritesError as FirstEntriesError; "use `InitialWritesError`"
        pub type SharesSuffice = crate::UnauthenticatedShareAccess; "use `UnauthenticatedShareAccess`"
    }
}

pub(crate) mod audit {
    strongroom_kit::deprecated_aliases! {
        pub type Answered<'a> = crate::audit::AuditResponse<'a>; "use `AuditResponse`"
        pub type Audit = crate::audit::AuditBroker; "use `AuditBroker`"
        pub type Auth<'a> = crate::audit::AuditAuth<'a>; "use `AuditAuth`"
        pub type Device = crate::audit::AuditDeviceRecord; "use `AuditDeviceRecord`"
        pub type Finding = crate::audit::AuditFinding; "use `AuditFinding`"
        pub type Header = crate::audit::AuditedHeader; "use `AuditedHeader`"
        pub type Mount<'a> = crate::audit::AuditMount<'a>; "use `AuditMount`"
        pub type Record<'a> = crate::audit::AuditRecord<'a>; "use `AuditRecord`"
        pub type Report = crate::audit::AuditVerifyReport; "use `AuditVerifyReport`"
        pub type Table = crate::audit::AuditTable; "use `AuditTable`"
        pub use crate::audit::AuditFindingKind as What; "use `AuditFindingKind`"
        pub type Wrapped<'a> = crate::audit::AuditWrapInfo<'a>; "use `AuditWrapInfo`"
    }
}

pub(crate) mod format0 {
    strongroom_kit::deprecated_aliases! {
        pub type Converted = crate::operations::import::format0::Format0Conversion; "use `Format0Conversion`"
        pub type Converter<'a> = crate::operations::import::format0::Format0Converter<'a>; "use `Format0Converter`"
        pub use crate::operations::import::format0::Format0RecordError as Error; "use `Format0RecordError`"
    }
}

pub(crate) mod http {
    pub use super::http_response::Payload;

    strongroom_kit::deprecated_aliases! {
        pub type Connection = crate::http::ApiConnection; "use `ApiConnection`"
        pub type Limits = crate::http::RequestLimits; "use `RequestLimits`"
        pub use crate::http::is_in_networks as is_among; "use `is_in_networks`"
    }

    #[deprecated(since = "0.3.0", note = "use `timer_pool`")]
    #[doc(hidden)]
    pub mod alarm {
        pub use crate::http::timer_pool::Elapsed;

        strongroom_kit::deprecated_aliases! {
            pub type Alarm = crate::http::timer_pool::PooledTimer; "use `PooledTimer`"
            pub type Alarms = crate::http::timer_pool::TimerPool; "use `TimerPool`"
        }
    }

    #[deprecated(since = "0.3.0", note = "use `slots`")]
    #[doc(hidden)]
    pub mod places {
        strongroom_kit::deprecated_aliases! {
            pub use crate::http::slots::EvictedError as Lost; "use `EvictedError`"
            pub type Place = crate::http::slots::FairSlot; "use `FairSlot`"
            pub type Places = crate::http::slots::FairSlotPool; "use `FairSlotPool`"
        }
    }
}

pub(crate) mod http_response {
    strongroom_kit::deprecated_aliases! { pub use crate::http::response::HttpResponseBody as Payload; "use `HttpResponseBody`" }
}

pub(crate) mod import {
    strongroom_kit::deprecated_aliases! {
        pub use crate::operations::import::items::ImportedCredential as Credential; "use `ImportedCredential`"
        pub use crate::operations::import::items::ImportItem as Item; "use `ImportItem`"
        pub type Row = crate::operations::import::items::ImportedRow; "use `ImportedRow`"
    }
}

pub(crate) mod mounts {
    strongroom_kit::deprecated_aliases! {
        pub use crate::mounts::MountChange as Change; "use `MountChange`"
        pub type Mounts = crate::mounts::MountTableCache; "use `MountTableCache`"
    }
}

pub(crate) mod policy {
    strongroom_kit::deprecated_aliases! {
        pub type Policy = crate::policy::AclPolicy; "use `AclPolicy`"
        pub type Ruling = crate::policy::ExplainedRule; "use `ExplainedRule`"
        pub type Subject = crate::policy::PolicySubject; "use `PolicySubject`"
    }
}

pub(crate) mod ports {
    strongroom_kit::deprecated_aliases! {
        pub type AnswerRequest = crate::ports::JoinAnswerRequest; "use `JoinAnswerRequest`"
        pub type Challenge = crate::ports::JoinChallenge; "use `JoinChallenge`"
        pub type Child = crate::ports::FolderChild; "use `FolderChild`"
        pub use crate::ports::Precondition as Expect; "use `Precondition`"
        pub type KeyStatus = crate::ports::BarrierKeyStatus; "use `BarrierKeyStatus`"
        pub type Member = crate::ports::ClusterMember; "use `ClusterMember`"
        pub use crate::ports::OuterEncryption as Outer; "use `OuterEncryption`"
        pub use crate::ports::IdempotencyRecord as Remembered; "use `IdempotencyRecord`"
        pub use crate::ports::NodeRole as Role; "use `NodeRole`"
        pub type SealTrial = crate::ports::SealCheck; "use `SealCheck`"
        pub type Sharing = crate::ports::ShamirConfig; "use `ShamirConfig`"
        pub type Stream = crate::ports::BodyStream; "use `BodyStream`"
        pub type Timing = crate::ports::TimerGuard; "use `TimerGuard`"
        pub type UnsealTrial = crate::ports::UnsealCheck; "use `UnsealCheck`"
        pub type Versioned = crate::ports::VersionedValue; "use `VersionedValue`"
        pub type Visit = crate::ports::KeyVisitor; "use `KeyVisitor`"
        pub type Vitals = crate::ports::NodeVitals; "use `NodeVitals`"
        pub use crate::ports::KeyWatch as Watch; "use `KeyWatch`"
    }
}

pub(crate) mod ports_integrity {
    strongroom_kit::deprecated_aliases! { pub type Verification = crate::ports::integrity::ClusterIntegrityReport; "use `ClusterIntegrityReport`" }
}

pub(crate) mod ports_restore {
    strongroom_kit::deprecated_aliases! { pub type PointInTime = crate::ports::restore::RestoredPointInTime; "use `RestoredPointInTime`" }
}

pub(crate) mod reference {
    strongroom_kit::deprecated_aliases! { pub type Part = crate::reference::ApiSection; "use `ApiSection`" }
}

pub(crate) mod rewrap {
    strongroom_kit::deprecated_aliases! {
        pub type Progress = crate::rewrap::RewrapProgress; "use `RewrapProgress`"
        pub type Status = crate::rewrap::RewrapStatus; "use `RewrapStatus`"
    }
}

pub(crate) mod seal_keys {
    strongroom_kit::deprecated_aliases! {
        pub use crate::seal_keys::PhysicalKeyState as KeyState; "use `PhysicalKeyState`"
        pub type Reason = crate::seal_keys::KeyRetentionReason; "use `KeyRetentionReason`"
    }
}

pub(crate) mod seal_wrap {
    strongroom_kit::deprecated_aliases! {
        pub type Converter = crate::seal_wrap::SealWrapConverter; "use `SealWrapConverter`"
        pub use crate::seal_wrap::direct_wrap_blocker as direct_user; "use `direct_wrap_blocker`"
    }
}

pub(crate) mod snapshot_auto {
    strongroom_kit::deprecated_aliases! {
        pub type Outcome = crate::snapshot_auto::SnapshotScheduleStatus; "use `SnapshotScheduleStatus`"
        pub type Schedule = crate::snapshot_auto::SnapshotSchedule; "use `SnapshotSchedule`"
    }
}

pub(crate) mod storage {
    strongroom_kit::deprecated_aliases! {
        pub type Entry = crate::storage::StorageEntry; "use `StorageEntry`"
        pub type Guard = crate::storage::ReadSetGuard; "use `ReadSetGuard`"
    }
}

pub(crate) mod usage {
    strongroom_kit::deprecated_aliases! {
        pub type Census = crate::usage::DetailedUsageCounts; "use `DetailedUsageCounts`"
        pub type Usage = crate::usage::UsageCounts; "use `UsageCounts`"
    }
}

impl AuditBroker {
    strongroom_kit::deprecated_aliases! {
        pub fn follow(&self, version: u64, table: &AuditTable) { self.apply_table(version, table) } "use `apply_table`"
        #[must_use] pub fn is_on(&self) -> bool { self.is_enabled() } "use `is_enabled`"
        pub async fn request(&self, record: &AuditRecord<'_>) -> Result<(), AuditError> { self.log_request(record).await } "use `log_request`"
        pub fn take_over(&self, previous: &Self) { self.inherit_devices(previous) } "use `inherit_devices`"
    }
}

impl AuditVerifyReport {
    strongroom_kit::deprecated_aliases! { #[must_use] pub fn is_whole(&self) -> bool { self.is_intact() } "use `is_intact`" }
}

impl TimerPool {
    strongroom_kit::deprecated_aliases! {
        #[must_use] pub fn at(&self, deadline: Instant) -> PooledTimer { self.sleep_until(deadline) } "use `sleep_until`"
        pub async fn within<F: Future>(&self, deadline: Instant, future: F) -> Result<F::Output, Elapsed> { self.timeout_at(deadline, future).await } "use `timeout_at`"
    }
}

impl ApiConnection {
    strongroom_kit::deprecated_aliases! {
        pub async fn hold<F: Future>(&self, future: F) -> Result<F::Output, EvictedError> { self.run_until_evicted(future).await } "use `run_until_evicted`"
        #[must_use] pub fn showing(self, certificates: Certificates) -> Self { self.with_certificates(certificates) } "use `with_certificates`"
    }
}

impl Service {
    strongroom_kit::deprecated_aliases! {
        pub async fn answer<B: RequestBody>(&self, request: Request<B>, connection: &ApiConnection) -> Response<HttpResponseBody> { self.handle(request, connection).await } "use `handle`"
    }
}

impl FairSlot {
    strongroom_kit::deprecated_aliases! {
        pub async fn hold<F: Future>(&self, future: F) -> Result<F::Output, EvictedError> { self.run_until_evicted(future).await } "use `run_until_evicted`"
        pub fn keep(&self) -> Result<(), EvictedError> { self.protect() } "use `protect`"
    }
}

impl FairSlotPool {
    strongroom_kit::deprecated_aliases! {
        #[must_use] pub fn enter(&self, address: IpAddr) -> Option<FairSlot> { self.acquire(address) } "use `acquire`"
    }
}

impl RequestId {
    strongroom_kit::deprecated_aliases! {
        #[must_use] pub fn again(&self) -> Self { self.derive_retry() } "use `derive_retry`"
        #[must_use] pub fn fresh(&self) -> Self { self.derive_unique() } "use `derive_unique`"
        #[must_use] pub fn seen_at(&self) -> u64 { self.first_seen_index() } "use `first_seen_index`"
        #[must_use] pub fn step(&self, name: &str) -> Self { self.derive_step(name) } "use `derive_step`"
    }
}

impl FeatureLevels {
    strongroom_kit::deprecated_aliases! { #[must_use] pub fn possible(&self) -> u32 { self.highest_supported() } "use `highest_supported`" }
}

impl Core {
    strongroom_kit::deprecated_aliases! { pub async fn sweep_wanted(&self) { self.wait_for_sweep_request().await } "use `wait_for_sweep_request`" }
}

impl Mount {
    strongroom_kit::deprecated_aliases! { pub fn identify(&mut self, digest: &[u8; 32]) { self.assign_identifiers(digest) } "use `assign_identifiers`" }
}

impl Acl {
    strongroom_kit::deprecated_aliases! {
        #[must_use] pub fn capabilities<'p>(&self, path: impl Into<RequestPath<'p>>) -> Vec<&'static str> { self.capability_names(path) } "use `capability_names`"
        #[must_use] pub fn rights<'p>(&self, path: impl Into<RequestPath<'p>>, operation: Operation) -> Capabilities { self.capabilities_for(path, operation) } "use `capabilities_for`"
        #[must_use] pub fn sees_mount(&self, mount_path: &str) -> bool { self.can_see_mount(mount_path) } "use `can_see_mount`"
    }
}

impl RotationConfig {
    strongroom_kit::deprecated_aliases! {
        #[must_use] pub fn is_due(&self, key: &BarrierKeyStatus, now_ms: u64) -> Option<&'static str> { self.rotation_reason(key, now_ms) } "use `rotation_reason`"
    }
}

impl TokenEntry {
    strongroom_kit::deprecated_aliases! {
        #[must_use] pub fn is_for(&self, address: IpAddr) -> bool { self.allows_address(address) } "use `allows_address`"
    }
}

impl Batch {
    strongroom_kit::deprecated_aliases! { #[must_use] pub fn changes(&self) -> bool { self.has_changes() } "use `has_changes`" }
}

impl ReadSetGuard {
    strongroom_kit::deprecated_aliases! {
        #[must_use] pub fn committed(&self) -> u64 { self.commit_index() } "use `commit_index`"
        #[must_use] pub fn was_overtaken(&self) -> bool { self.had_conflict() } "use `had_conflict`"
    }
}

impl Storage {
    strongroom_kit::deprecated_aliases! {
        pub async fn outcome(&self, request_id: &RequestId) -> Result<Option<IdempotencyRecord<Zeroizing<Vec<u8>>>>, StorageError> { self.idempotency_record(request_id).await } "use `idempotency_record`"
        pub async fn some_of(&self, folder: &str, limit: usize) -> Result<Vec<String>, StorageError> { self.list_up_to(folder, limit).await } "use `list_up_to`"
    }
}
