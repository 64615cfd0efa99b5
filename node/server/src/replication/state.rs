//! What the tasks and operations of DR replication share.

use std::sync::Arc;

use super::links::Links;
use crate::{
    backup::{continuous::state::ContinuousBackup, state::Snapshots},
    cluster::staging::Restorer,
    handles::{Cluster, Host, KeyStore, Serving},
    log_hold::LogHold,
};

/// The connections to other clusters, and the handles that replication uses.
pub(crate) struct Replication {
    pub(crate) host: Arc<Host>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<Serving>,
    pub(crate) restorer: Arc<Restorer>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) backup: Arc<ContinuousBackup>,
    pub(crate) log_hold: Arc<LogHold>,
    /// What the leader knows of its replication peers.
    pub(crate) links: Links,
}
