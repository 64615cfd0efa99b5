//! This crate's errors: one enum per operation, one variant per case that the caller handles
//! differently.
//!
//! Invariants
//! - No message contains a key, a value or the name of a secret.
//! - A proposal that fails has one of three distinct outcomes: nothing written, unknown, fatal.

use std::{io, path::PathBuf};

use crate::types::disk_fault::DiskFault;

/// Advice to the operator for a data directory that cannot be trusted.
pub(crate) const REJOIN_ADVICE: &str = "If the cluster has other nodes, move this data directory \
    aside and start the node with an empty one: it rejoins under its name and receives all data \
    from the others. A single node must be restored from a backup";

/// Formats an error and its causes on one line.
pub(crate) fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

/// Why the stores of a data directory were not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process, or another part of this one, has the directory open.
    #[error("`{}` is in use by a running node", path.display())]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory's contents belong to another node or another cluster.
    #[error(
        "`{}` belongs to another node or another cluster: node.json does not match the data",
        path.display()
    )]
    Foreign {
        /// The database.
        path: PathBuf,
    },
    /// Written by a version with another on-disk layout.
    #[error(
        "`{}` has layout {format}, which this version of strongroom does not support: start the \
         newer version that wrote it. Nothing was changed",
        path.display()
    )]
    UnknownFormat {
        /// The database.
        path: PathBuf,
        /// The layout number found.
        format: u32,
    },
    /// Written by a build that kept its log in RocksDB; see [`crate::format0`].
    #[error(
        "the data directory `{0}` has format 0, which this version must convert first; nothing was \
         changed. Stop all nodes of the cluster and run `strongroom operator convert \
         -config=CONFIG -from={0} -to=NEW-DIRECTORY`; see docs/operations/earlier-versions.md",
        path.display()
    )]
    Format0 {
        /// The data directory.
        path: PathBuf,
    },
    /// The database was last used by a newer version, which stores kinds of data that this one does
    /// not know.
    #[error(
        "`{}` was last used by a newer version of strongroom ({why}): start that version or a \
         later one. Nothing was changed",
        path.display()
    )]
    Newer {
        /// The database.
        path: PathBuf,
        /// The reason: RocksDB's error message.
        why: String,
    },
    /// Stored data is missing or damaged. Running on it could lose votes that this node has cast,
    /// or entries that it has acknowledged.
    #[error(
        "`{}` is damaged ({why}); this node must not run on it. {REJOIN_ADVICE}",
        path.display()
    )]
    Damaged {
        /// The database or file.
        path: PathBuf,
        /// The reason: a description of the inconsistency.
        why: String,
    },
    /// RocksDB did not open.
    #[error("opening the database `{}` failed{}", path.display(), DiskFault::from(source).advice())]
    Database {
        /// The database.
        path: PathBuf,
        /// RocksDB's error.
        #[source]
        source: rocksdb::Error,
    },
    /// An I/O error: a file or directory cannot be read or written.
    #[error("cannot read or write `{}`", path.display())]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
}

impl OpenError {
    pub(crate) fn io(path: impl Into<PathBuf>, source: io::Error) -> Self {
        let path = path.into();
        Self::Read { path, source }
    }

    pub(crate) fn damaged(path: impl Into<PathBuf>, reason: impl Into<String>) -> Self {
        Self::Damaged {
            path: path.into(),
            why: reason.into(),
        }
    }
}

/// Why the local state was not read.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The node is shutting down.
    #[error("the state is closed")]
    Closed,
    /// A restore has replaced the data that the reader expects.
    #[error("the data has been replaced by a restore")]
    Superseded,
    /// A disk error, or damaged data.
    #[error("reading the state failed")]
    Read(#[from] io::Error),
}

/// Why Raft did not start.
#[derive(Debug, thiserror::Error)]
pub enum RaftStartError {
    /// A setting is out of range.
    #[error("the Raft settings are invalid: {0}")]
    Settings(String),
    /// openraft refused the stored state.
    #[error("Raft did not start: {0}")]
    Raft(String),
    /// A listener cannot be used. This version never returns it.
    #[error("the cluster port cannot be used")]
    Listener(#[source] io::Error),
}

/// Why a cluster was not created.
#[derive(Debug, thiserror::Error)]
pub enum InitializeError {
    /// The node has a log or has voted: it is part of a cluster.
    #[error("this node is already part of a cluster")]
    NotPristine,
    /// The node cannot continue.
    #[error("Raft failed: {0}")]
    Fatal(String),
}

/// Why a proposal failed.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was written: retry on the leader.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader's Raft ID, if known.
        leader: Option<u64>,
    },
    /// Nothing was written: the leader cannot reach a quorum.
    #[error("the leader cannot reach a quorum")]
    NoQuorum,
    /// Nothing was written: too much is in flight, or the deadline passed before the command was
    /// submitted.
    #[error("too many writes are in flight")]
    Busy,
    /// Nothing was written: the leader's disk is nearly full.
    #[error("the disk of the leader is nearly full; writes are rejected until disk space is freed")]
    NoRoom,
    /// Nothing was written: the command exceeds the maximum entry size, or its response exceeds 32
    /// KiB.
    #[error("the command or its response is {len} bytes; at most {max} are allowed")]
    TooLarge {
        /// Size of the encoded command, or of the response, in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The outcome is unknown: the command may or may not be applied later. The same request ID may
    /// be proposed again.
    #[error("the outcome of the write is unknown")]
    Unknown,
    /// The node cannot continue.
    #[error("Raft failed: {0}")]
    Fatal(String),
}

/// Why a linearizable read was not possible.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// No leader confirmed an index in time, or this node did not catch up in time.
    #[error("timed out waiting for a leader with a quorum")]
    NoQuorum,
    /// The node cannot continue.
    #[error("Raft failed: {0}")]
    Fatal(String),
}

/// Why the membership was not changed.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    /// Nothing changed: retry on the leader.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader's Raft ID, if known.
        leader: Option<u64>,
    },
    /// Nothing changed: another change is running; try again.
    #[error("another membership change is in progress")]
    InProgress,
    /// There is no quorum, or the change timed out. It may or may not have been made; try again.
    #[error("the cluster has no leader with a quorum")]
    NoQuorum,
    /// The node is not, or no longer, a member.
    #[error("node {0} is not a member of the cluster")]
    NotMember(u64),
    /// The node is unknown: no member has this name.
    #[error("no node named `{0}` is a member of the cluster")]
    Unknown(String),
    /// The change affects the leader: transfer leadership first.
    #[error("the node is the leader")]
    IsLeader,
    /// The change is not possible.
    #[error("the membership change was rejected: {0}")]
    Refused(String),
    /// The cluster would lose its quorum through this change.
    #[error("the membership change was rejected: {0}")]
    Quorum(String),
    /// The node cannot continue.
    #[error("Raft failed: {0}")]
    Fatal(String),
}

/// Why a leadership transfer failed.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// This node is not the leader.
    #[error("this node is not the leader")]
    NotLeader,
    /// No eligible voter is caught up and reachable.
    #[error("no other eligible voter is reachable and sufficiently caught up to take over")]
    NoTarget,
    /// The named node is unknown: no member has this name.
    #[error("no node named `{0}` is a member of the cluster")]
    Unknown(String),
    /// The named node is already the leader.
    #[error("node `{0}` is already the leader")]
    LeadsAlready(String),
    /// The named node is not a voter.
    #[error("node `{0}` is not a voter, so it cannot lead")]
    NotVoter(String),
    /// The named node is marked `leader_ineligible`.
    #[error("node `{0}` is marked `leader_ineligible` in its configuration")]
    Ineligible(String),
    /// The named node is unreachable: it has not responded recently.
    #[error("node `{0}` is not responding")]
    Silent(String),
    /// The named node is about to shut down.
    #[error("node `{0}` is stopping, so it cannot lead")]
    Stopping(String),
    /// The named node has found damage in its data.
    #[error("node `{0}` has damaged storage, so it cannot lead until it has repaired itself")]
    Damaged(String),
    /// The named node's log is too far behind.
    #[error("node `{name}` is {lag} entries behind, too far to take over")]
    Behind {
        /// The node's name.
        name: String,
        /// The number of entries that it lacks.
        lag: u64,
    },
    /// Another node was elected instead of the named one.
    #[error("node `{leader}` was elected leader instead of `{wanted}`; try again")]
    Another {
        /// Name of the requested node.
        wanted: String,
        /// Name of the elected node.
        leader: String,
    },
    /// The transfer did not complete in time; the voters elect a leader after an election timeout.
    #[error("the leadership transfer timed out; the voters elect a leader automatically")]
    TimedOut,
    /// The node cannot continue.
    #[error("Raft failed: {0}")]
    Fatal(String),
}

/// Why connecting to a member failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The node runs without a network.
    #[error("this node has no cluster network")]
    NoNetwork,
    /// This node has no address for the member.
    #[error("node {0} is not a known member of the cluster")]
    UnknownMember(u64),
    /// The member did not respond in time.
    #[error("connecting to node {0} timed out")]
    TimedOut(u64),
    /// The member was dialed as the leader, and is no longer the leader.
    #[error("node {0} is no longer the leader")]
    LeadsNoMore(u64),
    /// The connection failed.
    #[error("connecting to node {id} at {addr} failed")]
    Connect {
        /// The member's Raft ID.
        id: u64,
        /// The member's `host:port`.
        addr: String,
        /// The operating system's or TLS error.
        #[source]
        source: io::Error,
    },
    /// The member responded with a refusal.
    #[error("node {id} refused the connection: {reason}")]
    Refused {
        /// The member's Raft ID.
        id: u64,
        /// The member's reason.
        reason: String,
    },
}
