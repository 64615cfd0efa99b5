//! An unsealed node: its handles, and the state of each feature. Features do not know this type.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use strongroom_core::core::Core;
use strongroom_raft::Raft;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::{
    backup::{
        continuous::{
            needs::RetainedChains,
            state::{ContinuousBackup, Flush},
        },
        retained::Retained,
        save,
        state::Snapshots,
    },
    cluster::{gate::JoinGate, staging::Restorer},
    handles::{Cluster, Host, KeyStore, Serving},
    log_hold::LogHold,
    replication::{links::Links, state::Replication},
    restore::{key_proof::Prover, state::Restores},
    rotation::{
        key_report::{BriefSurveys, KeyReporter},
        state::SealKeyRotation,
    },
    tasks::{
        measure::Counts, readiness::Readiness, seal_failover::Failover, unseal_trial::LastTrial,
    },
};

/// Everything that exists only while unsealed.
pub(crate) struct Running {
    pub(crate) raft: Raft,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<Serving>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) backup: Arc<ContinuousBackup>,
    pub(crate) restores: Arc<Restores>,
    pub(crate) reporter: Arc<KeyReporter>,
    pub(crate) seal_key: Arc<SealKeyRotation>,
    pub(crate) replication: Arc<Replication>,
    pub(crate) seal_failover: Arc<Failover>,
    pub(crate) unseal_trial: Arc<LastTrial>,
    pub(crate) counts: Arc<Counts>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) gate: JoinGate,
    /// Cancelled to seal this node until its next start.
    pub(crate) seal: CancellationToken,
}

impl Running {
    /// Gives each feature the handles that it uses. Starts no task.
    pub(crate) fn new(
        host: &Arc<Host>,
        cluster: Cluster,
        key_store: KeyStore,
        restorer: &Arc<Restorer>,
        readiness: Readiness,
    ) -> Self {
        let (cluster, key_store) = (Arc::new(cluster), Arc::new(key_store));
        let serving = Arc::new(Serving::new(cluster.raft.clone()));
        let log_hold = Arc::new(LogHold::default());
        let snapshots = Arc::new(Snapshots {
            host: Arc::clone(host),
            cluster: Arc::clone(&cluster),
            key_store: Arc::clone(&key_store),
            serving: Arc::clone(&serving),
            slots: Arc::new(Semaphore::new(save::AT_ONCE)),
            retained: Retained::default(),
        });
        let backup = Arc::new(ContinuousBackup {
            host: Arc::clone(host),
            cluster: Arc::clone(&cluster),
            serving: Arc::clone(&serving),
            snapshots: Arc::clone(&snapshots),
            log_hold: Arc::clone(&log_hold),
            flush: Flush::default(),
            health: ArcSwapOption::empty(),
        });
        let seal = CancellationToken::new();
        let restores = Arc::new(Restores {
            cluster: Arc::clone(&cluster),
            key_store: Arc::clone(&key_store),
            serving: Arc::clone(&serving),
            backup: Arc::clone(&backup),
            prover: Prover {
                host: Arc::clone(host),
                restorer: Arc::clone(restorer),
                sealed: Some(seal.clone()),
            },
        });
        let reporter = Arc::new(KeyReporter {
            host: Arc::clone(host),
            cluster: Arc::clone(&cluster),
            key_store: Arc::clone(&key_store),
            serving: Arc::clone(&serving),
            restorer: Arc::clone(restorer),
            snapshots: Arc::clone(&snapshots),
            chains: RetainedChains::default(),
            brief: BriefSurveys::default(),
        });
        let seal_key = Arc::new(SealKeyRotation {
            host: Arc::clone(host),
            cluster: Arc::clone(&cluster),
            key_store: Arc::clone(&key_store),
            serving: Arc::clone(&serving),
            reporter: Arc::clone(&reporter),
            wanted: Arc::default(),
            trouble: ArcSwapOption::empty(),
        });
        let replication = Arc::new(Replication {
            host: Arc::clone(host),
            cluster: Arc::clone(&cluster),
            key_store: Arc::clone(&key_store),
            serving: Arc::clone(&serving),
            restorer: Arc::clone(restorer),
            snapshots: Arc::clone(&snapshots),
            backup: Arc::clone(&backup),
            log_hold,
            links: Links::default(),
        });
        Self {
            raft: cluster.raft.clone(),
            cluster,
            key_store,
            serving,
            snapshots,
            backup,
            restores,
            reporter,
            seal_key,
            replication,
            seal_failover: Arc::new(Failover::new()),
            unseal_trial: Arc::default(),
            counts: Arc::default(),
            readiness: Arc::new(readiness),
            gate: JoinGate::default(),
            seal,
        }
    }

    /// See [`Serving::core`].
    pub(crate) fn core(&self) -> Option<Arc<Core>> {
        self.serving.core()
    }
}
