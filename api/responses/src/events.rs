//! The *system events*: everything that the server does by itself, and that an audit device with
//! `system_records` records. [Conditions](crate::conditions) say what is true of a node now, and
//! events say what has happened.
//!
//! To add one, add its variant below and its row in `docs/operations/audit.md`. Then report it with
//! the `Batch` that has its effect, or derive it in `node/server/src/tasks/system_events.rs`.
//!
//! Invariants
//! - An event holds no secret. A token appears only as its accessor, which each device hashes.
//! - Operators search for the names of events and fields, so those never change.

use serde::Serialize;

/// Something that a node has done, or has seen its cluster do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum SystemEvent {
    /// The server process has started.
    Started {
        /// The version of Strongroom.
        version: &'static str,
    },
    /// The node has decrypted the keyring.
    Unsealed {
        /// The seal key that protects the root key.
        #[serde(flatten)]
        key: SealKeyName,
        /// Whether operators have supplied the break-glass key in its place.
        break_glass: bool,
    },
    /// The node is discarding its keys.
    Sealed,
    /// A graceful stop has begun.
    Stopped,
    /// The node has learned of a new leader.
    LeaderElected {
        /// The leader's node ID.
        leader: String,
        /// The Raft term.
        term: u64,
    },
    /// A node has joined the cluster.
    MemberAdded {
        /// Its node ID.
        member: String,
    },
    /// A member has been given a vote.
    MemberPromoted {
        /// Its node ID.
        member: String,
    },
    /// A member has lost its vote.
    MemberDemoted {
        /// Its node ID.
        member: String,
    },
    /// A node is no longer a member.
    MemberRemoved {
        /// Its node ID.
        member: String,
    },
    /// A restore, or the full copy of a DR secondary, has replaced all data.
    DataReplaced,
    /// A secrets engine was copied from a backup, and is enabled.
    MountRecovered {
        /// The ID in the response to the request that started the recovery.
        recovery_id: String,
        /// The full path of the new mount.
        mount_point: String,
        /// The type of the mount.
        mount_type: String,
        /// The full path that it has in the backup.
        source: String,
        /// The time of the copied state, in RFC 3339 format.
        snapshot_time: String,
    },
    /// The cluster has a new role in DR replication.
    DrRoleChanged {
        /// `disabled`, `primary` or `secondary`.
        role: crate::replication::DrMode,
    },
    /// The node has switched to a new barrier key.
    BarrierKeyRotated {
        /// The term of the new key.
        key_term: u32,
    },
    /// The node has switched to a new seal key.
    SealKeyRotated(SealKeyName),
    /// A rotation of the cluster CA has finished.
    ClusterCaRotated,
    /// A transit or OIDC key was rotated because its period had passed.
    KeyRotated(RotatedObject),
    /// A credential in another system was rotated.
    CredentialRotated(RotatedObject),
    /// A service token was removed because it had expired.
    TokenExpired(TokenName),
    /// A service token was removed because its parent had expired or was revoked.
    TokenRevoked(TokenName),
    /// The lease of a secret has expired. The revocation of the secret follows.
    LeaseExpired {
        /// The ID of the lease.
        lease_id: String,
    },
    /// The secret of a lease was revoked.
    LeaseRevoked {
        /// The ID of the lease.
        lease_id: String,
    },
    /// No device has accepted the records of some events in time.
    RecordsLost {
        /// The number of those events.
        count: u64,
    },
}

impl SystemEvent {
    /// The token accessor in the event, if there is one.
    pub fn accessor_mut(&mut self) -> Option<&mut String> {
        if let Self::TokenExpired(token) | Self::TokenRevoked(token) = self {
            return Some(&mut token.accessor);
        }
        None
    }
}

/// Identifies a seal key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SealKeyName {
    /// The version of the key.
    pub seal_key_version: u32,
    /// The label of the key in its HSM or key service.
    pub seal_key_label: String,
    /// Each seal that has a part of the key, as `TYPE/NAME`.
    pub seals: Vec<String>,
}

/// Identifies a key or a credential of a mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RotatedObject {
    /// The full path of the mount.
    pub mount_point: String,
    /// The type of the mount.
    pub mount_type: String,
    /// `key`, `static-role`, `library` or `root`.
    pub kind: &'static str,
    /// The name of the key, role, account or connection. A mount's only root credential has none.
    pub name: String,
}

/// Identifies a token without revealing it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TokenName {
    /// The token's accessor.
    pub accessor: String,
    /// The full path of the request that created the token.
    pub path: String,
    /// The ID of the token's entity, if it has one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub entity_id: String,
}
