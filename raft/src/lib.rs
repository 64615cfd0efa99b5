//! Replication of Strongroom: the Raft log, the replicated state, the transport between nodes.
//!
//! In: all-or-nothing commands on opaque keys and opaque bytes. Out: a committed index and an
//! outcome, a local copy of the state on every node, and an index to wait for before a linearizable
//! read.
//!
//! Invariants
//! - This crate never sees the plaintext of a secret or a key that encrypts stored data; it gets
//!   only the TLS configuration of the cluster port. It speaks no HTTP, and knows neither `seal`
//!   nor `api`.
//! - Every import of openraft stays in this crate, so that a change of its interface affects no
//!   other.
//! - An acknowledged command is on the disks of a quorum, synced.

mod compat;
mod disk;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod health;
mod integrity;
mod members;
mod net;
mod node;
mod process;
mod reads;
mod recovery;
mod types;
mod writes;

pub use self::disk::offline::OfflineState;
pub use self::process::tick::next_tick;
pub use self::types::ids::{LogIndex, RaftId};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::root::*;
#[cfg(feature = "simulation")]
pub use crate::process::simulated;
pub use crate::{
    disk::{
        LogContent, LogRow, ReadOnlyStores, StateRow, Stores, format0,
        identity::{IdentityError, RaftIdentity, record_feature_level},
        level::FEATURE_LEVELS,
        log::existence::{create_log, remove_unused_log},
        rocks::DatabaseSize,
        state::{
            Checkpoint, CheckpointRow, KeyChange, PrefixWatch, RaftState, SnapshotStats,
            set_cache_size,
        },
    },
    health::{compaction::SnapshotOptions, watchdog::free_bytes_above_reserve},
    integrity::{
        ClusterVerification, IntegrityStats, MemberVerification, ScrubOptions, VerifySpeed,
        VerifyStatus,
    },
    members::{
        autopilot::{AutopilotStatus, ServerHealth},
        plan::{AutopilotUpgradeStatus, RaftAutopilotSettings},
        reconcile::AutopilotIntervals,
    },
    net::{ALPN, IncomingStream, PeerStream, ReadAhead, guest::GuestProtocol, role::RaftRole},
    node::{
        NextLeader, Raft, RaftMemberStatus, RaftNodeStatus, RaftOptions, RaftResourceUsage,
        start::RaftTransport, survey::MemberReport,
    },
    process::fail::{is_safeguard_disabled, point as fail_point},
    recovery::{applied_peers_file, peers_file, remove_outdated_peers_file},
    types::{
        PeerInfo,
        change::{AppliedChange, ChangeStreamBatch, ChangesError, KeyEffect},
        command::{Applied, ApplyOutcome, Command, CommandError, KeyPrecondition, Op},
        damage::{Damage, DamageKind},
        error::{
            DialError, InitializeError, MembershipError, OpenError, ProposeError, RaftStartError,
            ReadError, StateError, TransferError,
        },
        restore::{RestoreEnd, RestoreStep, RowSum},
    },
    writes::pause::WritePause,
};
