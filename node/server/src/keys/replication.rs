//! The cluster's DR replication state, which is stored as JSON in its keyring.
//!
//! As a result, only the seal can decrypt it, a restore does not replace it with the snapshot's,
//! and changing it fails every write in flight, since writes require an unchanged keyring.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use strongroom_core::{ports::replication::DrMode, storage::StorageError};
use strongroom_dr::{Confirmation, Mode, Role};
use strongroom_kit::{Secret, time::UnixMillis};
use strongroom_seal::keyring::Keyring;
use zeroize::Zeroizing;

const NAME: &str = "replication state";

/// The cluster's role in DR replication, with its credentials. The default is that of a cluster
/// that does not replicate, and is stored as an empty byte string.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReplicationState {
    pub(crate) mode: DrMode,
    /// A UUID that a primary shares with its secondaries.
    pub(crate) set_id: String,
    /// 1 for the first primary; each promotion raises it.
    pub(crate) epoch: u64,
    /// The epoch of a promotion that this cluster or its primary has learned of but not followed,
    /// or 0 if there is none. On a primary that has stopped serving to allow a promotion whose
    /// outcome it has not learned yet, its own epoch.
    pub(crate) superseded_by: u64,
    /// The replication CA. Set on a primary, and on a demoted primary until it gets a primary of
    /// its own.
    pub(crate) authority: Option<Authority>,
    /// Set on a secondary that has a primary.
    pub(crate) upstream: Option<Upstream>,
    /// The primary before this cluster's promotion, until it follows this cluster.
    pub(crate) former: Option<FormerPrimary>,
    /// SHA-256 of each DR operation token, the oldest first.
    pub(crate) operation_tokens: Vec<String>,
    /// When each of them expires. Empty below feature level 3.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) operation_token_expiries: BTreeMap<String, UnixMillis>,
    /// The private key for the next activation, as PKCS#8 in base64, or empty.
    pub(crate) pending_key: Secret,
}

/// The CA that issues the secondaries' certificates, and the list of secondaries. Certificates and
/// keys are DER in base64.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Authority {
    pub(crate) ca_certificate: String,
    pub(crate) ca_key: Secret,
    /// `primary_cluster_addr` as the operator specified it.
    pub(crate) cluster_addr: String,
    pub(crate) secondaries: BTreeMap<String, KnownSecondary>,
}

/// A secondary, or an activation token that has not been used.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KnownSecondary {
    /// SHA-256 of its client certificate.
    pub(crate) certificate: String,
    /// SHA-256 of the secret that it chose at its activation; empty before that.
    pub(crate) secret: String,
    /// When the activation token expires.
    pub(crate) expires_ms: UnixMillis,
    pub(crate) allow_without_hsm: bool,
}

impl KnownSecondary {
    pub(crate) fn is_active(&self) -> bool {
        !self.secret.is_empty()
    }
}

/// How a secondary reaches its primary. Certificates and keys are DER in base64.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Upstream {
    pub(crate) secondary_id: String,
    /// The primary's own cluster ID.
    pub(crate) primary_id: String,
    /// Each is `host:port`.
    pub(crate) addresses: Vec<String>,
    /// Whether the operator has set `addresses`, in which case the primary's do not replace them.
    pub(crate) is_pinned: bool,
    pub(crate) ca_certificate: String,
    pub(crate) certificate: String,
    pub(crate) key: Secret,
    /// Distinguishes this cluster from anyone else who has seen the activation token.
    pub(crate) secret: Secret,
}

/// The primary that a promotion has replaced.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FormerPrimary {
    pub(crate) upstream: Upstream,
    /// Once it has confirmed: until when this cluster keeps checking that it is still demoted.
    pub(crate) until_ms: UnixMillis,
    /// It has confirmed that it has stopped serving. Below feature level 3, it is forgotten then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_confirmed: bool,
}

impl ReplicationState {
    /// Parses the state that is stored in `keyring`.
    pub(crate) fn of(keyring: &Keyring) -> Result<Self, StorageError> {
        match keyring.replication() {
            [] => Ok(Self::default()),
            json => serde_json::from_slice(json).map_err(|_| StorageError::Malformed(NAME)),
        }
    }

    /// Like [`ReplicationState::of`], but a cluster whose state is unreadable counts as a
    /// secondary, which serves and changes nothing.
    pub(crate) fn parse_or_secondary(keyring: &Keyring) -> Self {
        Self::of(keyring).unwrap_or_else(|error| {
            tracing::error!(%error, "this node serves no clients");
            Self {
                mode: DrMode::Secondary,
                ..Self::default()
            }
        })
    }

    pub(crate) fn store(&self, keyring: &mut Keyring) -> Result<(), StorageError> {
        let is_empty = self.mode == DrMode::Disabled && self.pending_key.reveal().is_empty();
        let json = if is_empty {
            Ok(Vec::new())
        } else {
            serde_json::to_vec(self)
        };
        let json = json.map_err(|_| StorageError::Malformed(NAME))?;
        keyring.set_replication(Zeroizing::new(json));
        Ok(())
    }

    /// The state without its credentials.
    pub(crate) fn role(&self) -> Role {
        Role {
            mode: match self.mode {
                DrMode::Disabled => Mode::Disabled,
                DrMode::Primary => Mode::Primary,
                DrMode::Secondary => Mode::Secondary,
            },
            epoch: self.epoch,
            superseded_by: self.superseded_by,
            has_ca: self.authority.is_some(),
            has_primary: self.upstream.is_some(),
            former_primary: self.former.as_ref().map(|former| {
                if former.is_confirmed {
                    Confirmation::Received
                } else {
                    Confirmation::Missing
                }
            }),
        }
    }

    /// Stores `role`, and deletes the credentials that it does not have.
    pub(crate) fn set_role(&mut self, role: Role) {
        self.mode = match role.mode {
            Mode::Disabled => DrMode::Disabled,
            Mode::Primary => DrMode::Primary,
            Mode::Secondary => DrMode::Secondary,
        };
        (self.epoch, self.superseded_by) = (role.epoch, role.superseded_by);
        self.authority.take_if(|_| !role.has_ca);
        self.upstream.take_if(|_| !role.has_primary);
        self.former.take_if(|_| role.former_primary.is_none());
        if let Some(former) = &mut self.former {
            former.is_confirmed = role.former_primary == Some(Confirmation::Received);
        }
    }

    /// The secondaries that have redeemed their activation token, by ID.
    pub(crate) fn activated(&self) -> impl Iterator<Item = (&str, &KnownSecondary)> {
        let all = self.authority.iter().flat_map(|it| &it.secondaries);
        let activated = all.filter(|(_, known)| known.is_active());
        activated.map(|(id, known)| (id.as_str(), known))
    }

    pub(crate) fn is_secondary(&self) -> bool {
        self.mode == DrMode::Secondary
    }

    /// Whether this is a secondary with the credentials of `upstream`.
    pub(crate) fn follows(&self, upstream: &Upstream) -> bool {
        let own = self.upstream.as_ref();
        self.is_secondary() && own.is_some_and(|own| own.certificate == upstream.certificate)
    }
}
