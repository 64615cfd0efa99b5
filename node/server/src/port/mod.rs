//! The node as the API sees it: its phase, the leader, and passing init and join to the lifecycle.

mod gather;
mod integrity;
pub(crate) mod member_calls;
mod replication;
mod seal_report;
pub(crate) mod unseal;
mod vitals;

use std::{
    sync::{Arc, LazyLock, atomic::Ordering},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use bytes::Bytes;
use metrics::{Counter, counter, describe_counter};
use serde_json::{Map, Value};
use strongroom_base::{VERSION, clock, errors::chain};
use strongroom_core::{
    autopilot::AutopilotConfig,
    core::Core,
    integrity::Verification,
    ports::{
        AnswerRequest, AutopilotState, Challenge, ChallengeRequest, ClusterError, ClusterKeys,
        ForwardError, InitError, InitRequest, InitResult, JoinError, JoinGrant, JoinRequest,
        LeaderStatus, LocalNode, Member, MetricsFormat, MonitorFormat, NewShares, NodeCluster,
        NodeDiagnostics, NodeHealth, NodeKeyManagement, NodeLifecycle, NodeShares, NodeSnapshots,
        PeerChange, Role, SealFailover, SealStatus, Sharing, SnapshotError, StoreError,
        StoredBatch, Stream, UnsealError, UnsealStep, UnsealTrial, Vitals,
    },
    request_id::RequestId,
    restore::{RestoreOptions, SnapshotReport},
    rewrap::ValueCounts,
    seal_keys::PhysicalKey,
    storage::StorageError,
    upgrade::FeatureLevels,
};
use strongroom_telemetry as telemetry;
use tokio::sync::{mpsc, oneshot};
use tracing::Level;
use zeroize::Zeroizing;

use crate::{
    backup::save::Snapshot,
    cluster::join,
    keys::{rows::Rows, trial},
    process::{BUILD_DATE, hostname, options::cluster_uuid},
    restore,
    rotation::{
        self, cluster_ca, feature_level, inventory, key_agreement, key_status, recovery, seal_key,
    },
    running::Running,
    shared::{self, Order, Phase, REMOVED, Shared},
    stop,
    tasks::autopilot,
};

/// [`LocalNode`] and its parts on the shared state.
pub(crate) struct NodePort(pub(crate) Arc<Shared>);

#[async_trait]
impl LocalNode for NodePort {
    fn core(&self) -> Option<Arc<Core>> {
        self.0.running().and_then(|running| running.core())
    }

    async fn core_soon(&self, until: Instant) -> Option<Arc<Core>> {
        let mut held = false;
        loop {
            let changed = self.0.changed.notified();
            if let Some(core) = self.core() {
                return Some(core);
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || !self.0.core_is_coming() {
                return None;
            }
            if !std::mem::replace(&mut held, true) {
                held_requests().increment(1);
            }
            tokio::select! {
                () = changed => {}
                () = self.0.stop.cancelled() => {}
                // Poll as well: not all of these conditions notify `changed`.
                () = tokio::time::sleep(left.min(LOOK)) => {}
            }
        }
    }

    fn dr(&self) -> Option<&dyn strongroom_core::ports::replication::DrReplication> {
        Some(self)
    }

    fn role(&self) -> Role {
        let Some(running) = self.0.running() else {
            return Role::NoLeader;
        };
        // Asked for every write: the role alone is cheap, the whole status is not.
        let role = running.raft.role();
        if role.is_ready_leader {
            return Role::Leader;
        }
        let leader = role
            .leader
            .filter(|leader| *leader != running.cluster.raft_id);
        match leader.and_then(|leader| running.raft.api_addr(leader)) {
            // As in Vault, a redirect leaves the path of `api_addr` out.
            Some(url) => Role::Follower {
                leader_api_addr: strongroom_config::without_path(&url).to_owned(),
            },
            None => Role::NoLeader,
        }
    }

    fn seal_status(&self) -> SealStatus {
        let phase = self.0.phase.load();
        let recovery = match &**phase {
            Phase::Starting | Phase::Uninitialized { .. } => None,
            Phase::Joining { config, .. }
            | Phase::Sealed { config, .. }
            | Phase::Removed { config } => self
                .0
                .hsm
                .awaits_break_glass(config)
                .or(Some(config.recovery())),
            Phase::Unsealed(running) => Some(running.key_store.bundle.load().config.recovery()),
        };
        let running = self.0.running();
        let sealed = self.core().is_none();
        let open = running.as_ref().filter(|_| !sealed);
        let (progress, nonce) = self.0.unsealing.progress();
        let by_hand = self.0.config.seal.is_opened_by_hand();
        SealStatus {
            seal_type: self.0.host().seal_kind().to_owned(),
            initialized: recovery.is_some(),
            sealed,
            t: recovery.map_or(0, |recovery| u32::from(recovery.threshold)),
            n: recovery.map_or(0, |recovery| u32::from(recovery.shares)),
            progress,
            nonce,
            version: VERSION.to_owned(),
            build_date: BUILD_DATE.to_owned(),
            migration: self.0.is_migrating().is_some(),
            cluster_name: open.map(|r| r.cluster.name.clone()),
            cluster_id: open.map(|r| cluster_uuid(&r.cluster.id)),
            recovery_seal: !by_hand,
            recovery_seal_type: if by_hand { "" } else { "shamir" }.to_owned(),
            storage_type: "raft".to_owned(),
            removed_from_cluster: matches!(&**phase, Phase::Removed { .. }),
            opens_without_hsm: self
                .0
                .config
                .other_seals
                .iter()
                .any(|other| !other.disabled && other.seal.kind() != "pkcs11"),
            fips_mode: strongroom_kit::fips::ENABLED,
            fips_module: strongroom_kit::fips::module(),
            warnings: self.0.warnings(&phase),
        }
    }

    fn strict_policies(&self) -> Option<bool> {
        // Unlike the active level, the recorded one does not fall when an older snapshot is restored.
        let was_finalized = || {
            let level = self.0.running()?.raft.recorded_level();
            (level >= strongroom_kit::Feature::StrictPolicies.level()).then_some(true)
        };
        self.0.config.strict_policies.or_else(was_finalized)
    }

    async fn forward(
        &self,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        match self.0.running() {
            Some(running) => running.cluster.forwarder.forward(request, deadline).await,
            None => Err(ForwardError::NotSent("this node is sealed".to_owned())),
        }
    }

    async fn forward_stream(
        &self,
        request: http::Request<Stream>,
        until: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        match self.0.running() {
            Some(running) => {
                running
                    .cluster
                    .forwarder
                    .forward_stream(request, until)
                    .await
            }
            None => Err(ForwardError::NotSent("this node is sealed".to_owned())),
        }
    }

    fn falls_behind(&self) -> bool {
        self.0.running().is_some_and(|running| {
            running.raft.falls_behind() || running.key_store.are_old.load(Ordering::Relaxed)
        })
    }

    fn has_lost_seal(&self) -> bool {
        let running = self.0.running();
        running.is_some_and(|running| running.seal_failover.is_lost())
    }

    async fn fail_over_seal(&self, deadline: Instant) -> SealFailover {
        match self.0.running() {
            Some(running) => running.seal_failover.request(deadline).await,
            None => SealFailover::OtherLeader,
        }
    }

    fn now_ms(&self) -> u64 {
        clock::now_ms()
    }
}

#[async_trait]
impl NodeCluster for NodePort {
    fn members(&self) -> (Vec<Member>, u64) {
        let Some(running) = self.0.running() else {
            return (Vec::new(), 0);
        };
        let status = running.raft.status();
        let now = clock::now_ms();
        let members = status.members.iter().map(|member| Member {
            name: member.info.name.clone(),
            hostname: member.info.hostname.clone(),
            api_addr: member.info.api_addr.clone(),
            cluster_addr: member.info.cluster_addr.clone(),
            version: member.info.version.clone(),
            leader: status.leader == Some(member.raft_id),
            voter: member.voter,
            upgrade_version: autopilot::upgrade_version(&member.info),
            redundancy_zone: member.info.redundancy_zone.clone(),
            last_echo: member.last_ack.map(|age| {
                let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                clock::rfc3339(now.saturating_sub(age))
            }),
        });
        (members.collect(), status.membership_index)
    }

    async fn feature_levels(&self) -> Result<FeatureLevels, ClusterError> {
        let running = self.0.running().ok_or(ClusterError::NotLeader)?;
        feature_level::status(&running.raft).await
    }

    async fn raise_feature_level(
        &self,
        level: u32,
        deadline: Instant,
    ) -> Result<FeatureLevels, ClusterError> {
        let running = self.0.running().ok_or(ClusterError::NotLeader)?;
        // In a task of its own: a client that disconnects must not end the hold on admissions early.
        let raise = async move { feature_level::raise(&running.cluster, level, deadline).await };
        let raised = tokio::spawn(raise).await;
        raised.map_err(|error| ClusterError::Failed(chain(&error)))?
    }

    async fn verify_storage(
        &self,
        throttle: bool,
        deadline: Instant,
    ) -> Result<Verification, ClusterError> {
        let running = self.0.running().ok_or(ClusterError::NotLeader)?;
        Ok(integrity::verify(&running.raft, throttle, deadline).await)
    }

    async fn ask_member(
        &self,
        name: &str,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        let not_sent = |why: &str| ForwardError::NotSent(why.to_owned());
        let running = self.0.running();
        let running = running.ok_or_else(|| not_sent("this node is sealed"))?;
        let status = running.raft.status();
        // Of two of one name, the newer one is meant.
        let mut named = status.members.iter().rev();
        let member = named.find(|member| member.info.name == name);
        let member = member.ok_or_else(|| not_sent("there is no such node"))?;
        let forwarder = &running.cluster.forwarder;
        forwarder
            .ask_member(member.raft_id, request, deadline)
            .await
    }

    async fn step_down(&self, to: Option<String>, deadline: Instant) -> Result<(), ClusterError> {
        let running = self.0.running().ok_or(ClusterError::NotLeader)?;
        autopilot::step_down(&running.raft, to, deadline).await
    }

    async fn change_peer(
        &self,
        change: PeerChange,
        name: &str,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let running = self.0.running().ok_or(ClusterError::NotLeader)?;
        autopilot::change_peer(&running.raft, change, name, deadline).await
    }

    fn autopilot(&self) -> Option<AutopilotState> {
        let status = self.0.running()?.raft.autopilot()?;
        Some(autopilot::state(status, clock::now_ms()))
    }

    fn autopilot_changed(&self, config: &AutopilotConfig) {
        if let Some(running) = self.0.running() {
            running.raft.set_autopilot(autopilot::settings(config));
        }
    }

    async fn join_challenge(&self, request: ChallengeRequest) -> Result<Challenge, JoinError> {
        let running = self.leading()?;
        join::check_name(&request.server_id)?;
        let (term, bundle) = (
            running.raft.role().term,
            running.key_store.bundle.load_full(),
        );
        // After a restore of a lower level, the log still holds commands of the recorded one.
        let level = bundle.config.level().max(running.raft.recorded_level());
        let config = bundle.config.at_level(level);
        let challenge = running
            .gate
            .challenge(&self.0.hsm, &config, term, &request.server_id);
        challenge.await
    }

    async fn join_answer(&self, request: AnswerRequest) -> Result<JoinGrant, JoinError> {
        let running = self.leading()?;
        join::check_name(&request.server_id)?;
        let proved = running.gate.verify(running.raft.role().term, &request)?;
        let _admitting = running.cluster.admissions.try_read().map_err(|_| {
            JoinError::Unavailable(
                "the feature level is being raised, or a snapshot is being restored; try again"
                    .to_owned(),
            )
        })?;
        // The joiner supports the level of its challenge, and perhaps no higher one.
        let check_level = || match Rows::read(&running.raft).and_then(|rows| rows.config()) {
            Ok(config) if config.level() <= proved.feature_level() => Ok(()),
            Ok(_) => Err(JoinError::Unavailable(
                "the feature level has changed; request a new challenge".to_owned(),
            )),
            Err(why) => Err(JoinError::Unavailable(why)),
        };
        check_level()?;
        let bundle = running.key_store.bundle.load_full();
        let mut grant = join::admit(&running.raft, &bundle, &running.cluster.id, &request).await?;
        // A change of the level that had timed out may have been committed first.
        check_level()?;
        proved.prove(&request.answer, &mut grant);
        Ok(grant)
    }
}

#[async_trait]
impl NodeShares for NodePort {
    async fn is_recovery_key(&self, shares: &[Zeroizing<Vec<u8>>]) -> Result<bool, StorageError> {
        let running = self.0.running().ok_or(StoreError::Superseded)?;
        recovery::is_key(&running.key_store, shares).await
    }

    async fn sharing(&self) -> Result<Sharing, StorageError> {
        let running = self.0.running().ok_or(StoreError::Superseded)?;
        recovery::sharing(&running.key_store).await
    }

    fn new_shares(&self, sharing: Sharing) -> Result<NewShares, StorageError> {
        recovery::new_shares(sharing)
    }

    fn add_up_to(&self, shares: &[Zeroizing<Vec<u8>>], key: &[u8]) -> bool {
        recovery::add_up_to(shares, key)
    }

    async fn recovery_key_rows(
        &self,
        key: &[u8],
        sharing: Sharing,
    ) -> Result<StoredBatch, StorageError> {
        let running = self.0.running().ok_or(StoreError::Superseded)?;
        recovery::rows(&running.key_store, key, sharing).await
    }

    async fn nodes_with_old_unseal_keys(&self, deadline: Instant) -> Vec<String> {
        match self.0.running() {
            Some(running) if self.0.config.seal.is_opened_by_hand() => {
                key_status::with_old_unseal_keys(&running.key_store, &running.serving, deadline)
                    .await
            }
            Some(_) | None => Vec::new(),
        }
    }

    async fn rotate_root_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        let running = self.0.running().ok_or(StoreError::Superseded)?;
        recovery::rotate_root_key(&running.key_store, request, deadline).await
    }
}

#[async_trait]
impl NodeKeyManagement for NodePort {
    async fn rotate_barrier_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        let running = self.0.running().ok_or(StoreError::Superseded)?;
        rotation::rotate(&running.key_store, &running.serving, request, deadline).await
    }

    async fn rotate_seal_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<Option<String>, ClusterError> {
        let running = self.0.running().ok_or(ClusterError::NotLeader)?;
        seal_key::replace(&running.seal_key, request, deadline).await
    }

    async fn rotate_cluster_ca(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        let running = self.0.running().ok_or(StoreError::Superseded)?;
        cluster_ca::replace(
            &running.cluster,
            &running.key_store,
            &running.serving,
            request,
            deadline,
        )
        .await
    }

    async fn keys(&self) -> Result<ClusterKeys, StorageError> {
        match self.0.running() {
            Some(running) => key_status::keys(&running.seal_key).await,
            None => Err(StoreError::Superseded.into()),
        }
    }

    async fn physical_keys(
        &self,
        counts: &ValueCounts,
        deadline: Instant,
    ) -> Result<Vec<PhysicalKey>, StorageError> {
        let running = self.0.running().ok_or(StoreError::Superseded)?;
        inventory::physical_keys(&running.reporter, counts, deadline).await
    }

    fn value_header(&self, stored: &[u8]) -> strongroom_core::ports::ValueHeader {
        seal_report::header(stored)
    }

    async fn seal_inventory(
        &self,
        attributes_until: Option<Instant>,
    ) -> Result<strongroom_core::ports::SealInventory, StorageError> {
        seal_report::inventory(&self.0, attributes_until).await
    }

    async fn confirm_unreadable(&self, key: &[u8], deadline: Instant) -> Result<(), ClusterError> {
        let running = self.0.running().ok_or(ClusterError::NotLeader)?;
        let confirmed =
            rotation::discard::confirm_unreadable(&self.0.hsm, &running.cluster, key, deadline);
        confirmed.await.map_err(ClusterError::Refused)
    }

    async fn cancel_seal_key_change(&self) -> Result<Vec<String>, ClusterError> {
        let running = self.0.running().ok_or(ClusterError::NotLeader)?;
        key_agreement::cancel(&running.seal_key).await
    }
}

#[async_trait]
impl NodeLifecycle for NodePort {
    async fn is_initialized(&self) -> Option<bool> {
        let known = async {
            loop {
                let changed = self.0.changed.notified();
                match &**self.0.phase.load() {
                    Phase::Starting => {}
                    Phase::Uninitialized { .. } => return false,
                    Phase::Joining { .. }
                    | Phase::Sealed { .. }
                    | Phase::Unsealed(_)
                    | Phase::Removed { .. } => {
                        return true;
                    }
                }
                changed.await;
            }
        };
        tokio::select! {
            biased;
            known = tokio::time::timeout(KNOWN_WITHIN, known) => known.ok(),
            () = self.0.stop.cancelled() => None,
        }
    }

    async fn init(&self, request: InitRequest) -> Result<InitResult, InitError> {
        self.0.init(request, None).await
    }

    fn lacks_unseal_keys(&self) -> bool {
        unseal::lacks_keys(&self.0) || self.0.restorer.unseal_keys.progress().is_some()
    }

    async fn unseal(&self, step: UnsealStep) -> Result<(), UnsealError> {
        unseal::step(&self.0, step).await
    }

    async fn join(&self, request: JoinRequest) -> Result<bool, JoinError> {
        if matches!(&**self.0.phase.load(), Phase::Removed { .. }) {
            return Err(JoinError::BadRequest(REMOVED.to_owned()));
        }
        if !self.0.may_be_empty() {
            // As Vault does: a node that is in a cluster says so and changes nothing.
            return Ok(true);
        }
        let (reply, answer) = oneshot::channel();
        self.0
            .orders
            .try_send(Order::Join { request, reply })
            .map_err(|_| {
                JoinError::Unavailable("an initialization or a join is in progress".to_owned())
            })?;
        answer
            .await
            .unwrap_or_else(|_| Err(JoinError::Failed("the node is shutting down".to_owned())))
    }

    fn initializing(&self) -> Option<String> {
        self.0.founding.load().as_deref().cloned()
    }

    async fn seal(&self) -> Result<(), ClusterError> {
        // Who comes second finds it done.
        if let Some(running) = self.0.running() {
            let shared = Arc::clone(&self.0);
            // In a task of its own: a client that goes away must not stop it half way.
            let work = tokio::spawn(async move { stop::seal(&shared, &running).await });
            work.await
                .map_err(|error| ClusterError::Failed(chain(&error)))?;
        }
        Ok(())
    }
}

#[async_trait]
impl NodeSnapshots for NodePort {
    fn backup_health(&self) -> Option<strongroom_core::backup::Health> {
        self.0.running()?.backup.health.load().as_deref().copied()
    }

    fn timeline(&self) -> Option<String> {
        Some(hex::encode(self.0.running()?.raft.state().timeline()))
    }

    fn schedule_timeline(&self) -> Option<String> {
        let running = self.0.running()?;
        Some(crate::backup::scheduled::timeline(&running.cluster))
    }

    async fn snapshot(&self) -> Result<Stream, SnapshotError> {
        let running = self.0.running().ok_or_else(sealed)?;
        Ok(Snapshot::take(&running.snapshots).await?.stream())
    }

    async fn restore_with(
        &self,
        file: Stream,
        options: RestoreOptions,
    ) -> Result<SnapshotReport, SnapshotError> {
        let shared = Arc::clone(&self.0);
        // In a task of its own: a client that goes away must not stop it half way.
        let work = if options.creates_cluster {
            if !self.is_empty() {
                return Err(SnapshotError::Unavailable(shared::HAS_CLUSTER.to_owned()));
            }
            tokio::spawn(async move { shared::create_cluster(&shared, file, options).await })
        } else {
            let running = shared.running().ok_or_else(sealed)?;
            if !running.raft.role().is_ready_leader {
                return Err(SnapshotError::NotLeader);
            }
            tokio::spawn(async move { restore::restore(&running.restores, file, options).await })
        };
        work.await.unwrap_or(Err(SnapshotError::Unknown))
    }

    fn is_empty(&self) -> bool {
        let phase = self.0.phase.load();
        self.0.may_be_empty() || matches!(&**phase, Phase::Joining { .. })
    }
}

#[async_trait]
impl NodeHealth for NodePort {
    fn leader_status(&self) -> LeaderStatus {
        let status = self.0.running().map(|running| running.raft.status());
        let leader = status.as_ref().and_then(|status| {
            let id = status.leader?;
            status.members.iter().find(|member| member.raft_id == id)
        });
        let is_self = status.as_ref().is_some_and(|s| s.is_ready_leader);
        LeaderStatus {
            ha_enabled: true,
            is_self,
            active_time: status
                .as_ref()
                .filter(|_| is_self)
                .and_then(|s| s.leader_since_ms)
                .map(clock::rfc3339),
            leader_address: leader.map_or_else(String::new, |m| m.info.api_addr.clone()),
            leader_cluster_address: leader
                .map_or_else(String::new, |m| format!("https://{}", m.info.cluster_addr)),
            performance_standby: false,
            performance_standby_last_remote_wal: 0,
            raft_committed_index: status.as_ref().map_or(0, |s| s.committed),
            raft_applied_index: status.as_ref().map_or(0, |s| s.applied),
        }
    }

    fn vitals(&self) -> Vitals {
        vitals::vitals(&self.0)
    }

    fn storage_damage(&self) -> Option<String> {
        Some(self.0.running()?.raft.damage()?.to_string())
    }

    async fn awaits_promotion(&self) -> bool {
        match self.0.running() {
            Some(running) => !running.readiness.check(&running.raft).await,
            None => false,
        }
    }

    fn unseal_trial(&self) -> Option<UnsealTrial> {
        let running = self.0.running()?;
        running.unseal_trial.load().as_deref().cloned()
    }

    fn has_failed_seal_proof(&self) -> bool {
        self.0.failed_proof().is_some()
    }

    async fn try_unseal(&self) -> Option<String> {
        match self.0.running() {
            Some(running) => {
                trial::obstacle(&self.0.hsm, &running.key_store.bundle.load_full()).await
            }
            None => Some("it is sealed".to_owned()),
        }
    }

    fn is_leaving(&self) -> bool {
        self.0.leaving.load(Ordering::Relaxed)
    }

    fn has_leader(&self) -> bool {
        let running = self.0.running();
        running.is_none_or(|running| running.raft.has_leader())
    }
}

impl NodeDiagnostics for NodePort {
    fn metrics(&self, format: MetricsFormat) -> Option<String> {
        let settings = &self.0.config.telemetry;
        let naming = telemetry::Naming {
            prefix: settings.metrics_prefix.clone(),
            host: settings.enable_hostname_label.then(hostname),
            cluster: self
                .0
                .running()
                .map(|running| running.cluster.name.clone())
                .unwrap_or_default(),
        };
        let (gauges, now) = (gather::gather(&self.0), clock::now_ms());
        match format {
            MetricsFormat::Json => Some(telemetry::json(&gauges, &naming, now).to_string()),
            MetricsFormat::Prometheus => settings
                .prometheus
                .then(|| telemetry::prometheus(&gauges, &naming, now)),
        }
    }

    fn configuration(&self) -> Map<String, Value> {
        self.0.config.public()
    }

    fn log_levels(&self) -> Vec<(&'static str, Level)> {
        telemetry::levels::all()
    }

    fn set_log_level(&self, part: Option<&str>, level: Option<Level>) -> Result<(), ClusterError> {
        telemetry::levels::set(part, level).map_err(ClusterError::Failed)
    }

    fn monitor(
        &self,
        level: Level,
        format: MonitorFormat,
    ) -> Result<mpsc::Receiver<Bytes>, ClusterError> {
        telemetry::monitor::subscribe(level, format, self.0.stop.clone())
    }
}

impl NodePort {
    fn leading(&self) -> Result<Arc<Running>, JoinError> {
        self.0
            .running()
            .filter(|running| running.raft.watch().borrow().is_ready_leader)
            .ok_or_else(|| JoinError::Unavailable("this node is not the leader".to_owned()))
    }
}

/// Requests that waited for a core. Registered at start-up, so that the first increment shows in a rate.
pub(crate) fn held_requests() -> &'static Counter {
    static HELD: LazyLock<Counter> = LazyLock::new(|| {
        describe_counter!(
            "strongroom.requests_held_total",
            "Requests that waited for this node to become ready after startup or a restore"
        );
        counter!("strongroom.requests_held_total")
    });
    &HELD
}

/// How long one who asks waits while the node does not know whether there is a cluster. Other nodes that ask give up after two seconds.
const KNOWN_WITHIN: Duration = Duration::from_millis(1500);

/// Longest pause before looking again for a core.
const LOOK: Duration = Duration::from_millis(100);

fn sealed() -> SnapshotError {
    SnapshotError::Unavailable("Vault is sealed".to_owned())
}
