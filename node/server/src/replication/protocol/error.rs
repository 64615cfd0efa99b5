//! Why an operation or a session of DR replication fails.

use std::{io, path::PathBuf, time::Duration};

use strongroom_base::errors::format_chain;
use strongroom_core::{
    ports::{BarrierError, ClusterError, StoreError},
    storage::StorageError,
};
use strongroom_dr::{FenceCause, RoleError};
use strongroom_kit::Failure;
use strongroom_responses::phrases::PRIMARY_ADDRESSES;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why a request is refused; a retry would be refused too. Nothing was stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(transparent)]
    Role(#[from] RoleError),
    #[error(transparent)]
    Membership(#[from] MembershipError),
    #[error("{0}; use an activation token with allow_without_hsm=true")]
    WeakerSeal(WeakerSeal),
    #[error("{0}")]
    FeatureLevel(Failure),
    #[error("{field}: {reason}")]
    Address { field: &'static str, reason: String },
    #[error("update_primary_addrs has more than {0} addresses")]
    TooManyAddresses(usize),
    #[error(
        "no node of the primary responds at update_primary_addrs; nothing was changed. To store \
         the addresses anyway, set force=true"
    )]
    UnreachableAddresses,
    #[error("token or {PRIMARY_ADDRESSES} is required")]
    NothingToUpdate,
    #[error("this cluster has no primary; provide an activation token")]
    NoPrimary,
    #[error(
        "the cluster has no recovery shares, which a promotion needs; generate them at \
         sys/rotate/recovery/init"
    )]
    NoRecoveryShares,
    #[error("id must be 1 to {0} bytes long, without control characters")]
    InvalidId(usize),
    #[error("the secondary {0:?} exists or has an activation token; revoke it first")]
    SecondaryExists(String),
    #[error("there is no secondary {0:?}")]
    UnknownSecondary(String),
    #[error(
        "{0}. This request would make it serve clients; if no other cluster does, write to \
         sys/replication/dr/primary/resume first"
    )]
    Fenced(FenceCause),
    #[error(
        "the secondary {0:?} has been promoted, and this cluster could not store its demotion; \
         repair its seal or quorum, or stop it. To undo the promotion, demote that cluster, and \
         try again after 10 seconds"
    )]
    SecondaryPromoted(String),
    #[error(
        "another cluster has been promoted at a later epoch, and this one could not store its \
         demotion; repair its seal or quorum, or stop it"
    )]
    Outdated,
    #[error("a primary has at most {0} secondaries")]
    TooManySecondaries(usize),
    #[error("this is a DR primary; generate the key on the cluster that is to follow it")]
    KeyOnPrimary,
    #[error(
        "secondary_public_key is not a key from sys/replication/dr/secondary/generate-public-key"
    )]
    InvalidPublicKey,
    #[error(
        "the token is not an activation token from sys/replication/dr/primary/secondary-token, or \
         is incomplete"
    )]
    InvalidToken,
    #[error("the activation token was issued by this cluster")]
    OwnToken,
    #[error(
        "the activation token is for another public key than the last one that this cluster has \
         generated"
    )]
    TokenForOtherKey,
    #[error("the activation token was revoked")]
    TokenRevoked,
    #[error("the activation token has expired")]
    TokenExpired,
    #[error("the activation token has already been used")]
    TokenUsed,
    #[error("this secondary was revoked, or its activation token has expired")]
    Revoked,
    #[error("the replication certificate or key is not usable")]
    Credentials(#[source] Box<ReplicationError>),
    /// The primary's own message.
    #[error("the primary refused: {0}")]
    ByPrimary(String),
}

/// Why a secondary refuses to follow a primary.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum MembershipError {
    #[error(
        "the activation token is from a primary of another replication set; disable this secondary first"
    )]
    OtherSet,
    #[error(
        "the activation token is from a primary that does not have this cluster's data; to replace the data, disable this secondary, \
         and use a new token at secondary/enable"
    )]
    OtherData,
    #[error(
        "the primary does not report its replication set; upgrade it, and use a new activation token"
    )]
    UnknownSet,
    #[error("this cluster's primary has changed during the request; use a new activation token")]
    PrimaryChanged,
}

/// Why a secondary needs `allow_without_hsm`.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum WeakerSeal {
    #[error("the primary's keys are in an HSM, and this cluster's are not")]
    Software,
    #[error(
        "this cluster has a break-glass key, which opens its data without the HSM, and the primary has none"
    )]
    BreakGlass,
    #[error("this cluster's version does not report whether it has a break-glass key")]
    Unreported,
}

/// Why a secondary cannot continue with the stream of changes, and needs a full copy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FullCopyReason {
    #[error("the primary's log no longer has the changes that this cluster lacks")]
    LogPurged,
    #[error("the primary can no longer decrypt an earlier value")]
    UnreadableValue(#[source] Box<ReplicationError>),
    #[error("the primary has retired the barrier key of changes that this cluster lacks")]
    KeyRetired,
    #[error("the barrier keys of the two clusters have diverged")]
    KeysDiverged,
    #[error("a change is too large for one Raft entry with this cluster's seal wrap")]
    ChangeTooLarge,
    #[error(transparent)]
    DirectSealWrap(Box<ReplicationError>),
    /// The primary's own message.
    #[error("{0}")]
    ByPrimary(String),
}

/// The other cluster has sent something that it must not, or that this version does not know.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProtocolError {
    #[error("a message is malformed")]
    Malformed(#[source] prost::DecodeError),
    #[error("the request is unknown; upgrade the primary")]
    UnknownRequest,
    #[error("the primary sent an unknown message; upgrade this cluster")]
    UnknownMessage,
    #[error("the primary sent an unknown layer; upgrade this cluster")]
    UnknownLayer,
    #[error("the primary sent an unexpected message")]
    UnexpectedMessage,
    #[error("the primary sent changes before its keys")]
    ChangesBeforeKeys,
    #[error("the primary sent changes without a position")]
    MissingPosition,
    #[error("the primary sent a value that is local to each cluster")]
    LocalValue,
    #[error("the primary sent a deletion in a full copy")]
    DeletionInCopy,
    #[error("the full copy is incomplete")]
    IncompleteCopy,
}

/// A retry may succeed, except after `Refused`, `NeedsFullCopy`, `SecondaryAhead` and `LaterEpoch`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplicationError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    NeedsFullCopy(#[from] FullCopyReason),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A failure of Raft, the seal or TLS that is passed on with its own message.
    #[error(transparent)]
    Internal(Cause),

    // The connection.
    #[error("connecting to the primary failed: {}", .0.join("; "))]
    Dial(Vec<String>),
    #[error("the connection timed out")]
    ConnectTimeout,
    #[error("it is not the cluster port of a node of this primary")]
    Handshake(#[source] io::Error),
    #[error("it is not the leader")]
    PeerNotLeader,
    #[error("the connection failed")]
    Connection(#[source] io::Error),
    #[error("the other cluster closed the connection")]
    Closed,
    #[error("sending to the other cluster timed out")]
    SendTimeout,
    #[error("the other cluster sent nothing for {} seconds", .0.as_secs())]
    Silence(Duration),
    #[error("the TLS session has no key")]
    NoSessionKey,
    #[error("the session is over")]
    SessionOver,
    /// The primary's own message.
    #[error("on the primary: {0}")]
    OnPrimary(String),

    // Something has changed meanwhile.
    #[error("the leader has changed")]
    LeaderChanged,
    #[error("the data has just been replaced; try again")]
    DataReplaced,
    #[error("the cluster's keys keep changing; try again")]
    KeysChanging,
    #[error("this cluster's keys or position changed during a write")]
    WriteConflict,
    #[error("the change was made, but this node does not use it yet")]
    NotInUse(#[source] BarrierError),
    #[error("the cluster no longer follows this primary")]
    NotFollowing,
    #[error("the cluster has another primary")]
    HasOtherPrimary,
    #[error("the cluster has migrated to another type of seal")]
    SealMigrated,
    #[error("this cluster's seal key was replaced, so the full copy starts again")]
    SealKeyReplaced,
    #[error("the HSM is temporarily using an older seal key")]
    OldSealKey,

    // An operator must act.
    /// Not a refusal, which version 0.2.0 would take for the confirmation of a demotion.
    #[error("{}", RoleError::LaterEpoch(*.0))]
    LaterEpoch(u64),
    #[error(
        "this secondary has writes that the primary has lost, so the primary is fenced; follow the \
         recommended_action in the primary's status"
    )]
    SecondaryAhead,
    #[error(
        "the primary is at feature level {primary}, and this cluster at {own}; upgrade and \
         finalize this cluster"
    )]
    FeatureLevel { primary: u32, own: u32 },
    #[error("a replication certificate or key is missing or not base64")]
    DamagedCredentials,
    #[error("the stored replication position is damaged")]
    DamagedPosition(#[source] serde_json::Error),
    #[error("a core parameter is never replicated")]
    CoreParameter,
    #[error("seal-wrapping a value failed")]
    Wrap(#[source] BarrierError),
    /// `is_permanent`: the value is damaged or its seal key is gone, so a retry cannot succeed.
    #[error("{cause}")]
    Unwrap {
        cause: BarrierError,
        is_permanent: bool,
    },
    #[error(
        "a value is unreadable ({}); start a rewrap, and delete the values that \
         sys/sealwrap/rewrap lists",
        format_chain(.0)
    )]
    UnreadableValue(Box<ReplicationError>),
    #[error("storing a full copy failed")]
    StoreCopy(#[source] Cause),
    #[error("this cluster has more than {0} local settings")]
    TooManyLocalValues(usize),
    #[error("saving the data that a full copy would replace failed: {}", .path.display())]
    SaveReplaced { path: PathBuf, source: Cause },
}

impl ReplicationError {
    /// Whether the same request may succeed later, or at another node.
    pub(crate) fn is_transient(&self) -> bool {
        !matches!(
            self,
            Self::Refused(_) | Self::NeedsFullCopy(_) | Self::SecondaryAhead | Self::LaterEpoch(_)
        )
    }
}

/// For `map_err`.
pub(crate) fn internal(error: impl Into<Cause>) -> ReplicationError {
    ReplicationError::Internal(error.into())
}

impl From<RoleError> for ReplicationError {
    fn from(error: RoleError) -> Self {
        Self::Refused(error.into())
    }
}

impl From<BarrierError> for ReplicationError {
    fn from(error: BarrierError) -> Self {
        Self::Storage(error.into())
    }
}

impl From<Refusal> for ClusterError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(format_chain(&refusal))
    }
}

impl From<ReplicationError> for ClusterError {
    fn from(error: ReplicationError) -> Self {
        if let ReplicationError::Refused(refusal) = error {
            refusal.into()
        } else if let ReplicationError::Storage(StorageError::Store(StoreError::NotLeader)) = error
        {
            Self::NotLeader
        } else if let ReplicationError::Storage(StorageError::Store(StoreError::Unknown)) = error {
            let unknown = "the change may or may not have been made; see sys/replication/dr/status";
            Self::Unavailable(unknown.to_owned())
        } else {
            Self::Unavailable(format_chain(&error))
        }
    }
}
