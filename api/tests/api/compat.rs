//! An outside program that implements the `Node` trait of version 0.2.0 still compiles and works.
#![allow(deprecated, reason = "the test is about a deprecated trait")]

use std::{sync::Arc, time::Instant};

use async_trait::async_trait;
use bytes::Bytes;
use strongroom_api::{
    Service,
    autopilot::AutopilotConfig,
    core::Core,
    ports::{
        AutopilotState, BodyStream, ChallengeRequest, ClusterError, ClusterKeys, ClusterMember,
        ForwardError, InitError, InitRequest, InitResult, JoinAnswerRequest, JoinChallenge,
        JoinError, JoinGrant, JoinRequest, LeaderStatus, LocalNode, MetricsFormat, NewShares, Node,
        NodeRole, NodeVitals, PeerChange, SealStatus, ShamirConfig, SnapshotError, StoredBatch,
        restore::RestoreOptions,
    },
    request_id::RequestId,
    storage::StorageError,
};
use zeroize::Zeroizing;

use crate::support::{Cluster, TestResponse, request, settings};

/// Has only the methods that version 0.2.0 requires.
struct Outside(Arc<dyn LocalNode>);

#[async_trait]
impl Node for Outside {
    fn core(&self) -> Option<Arc<Core>> {
        self.0.core()
    }

    fn role(&self) -> NodeRole {
        self.0.role()
    }

    fn seal_status(&self) -> SealStatus {
        self.0.seal_status()
    }

    async fn is_initialized(&self) -> Option<bool> {
        self.0.lifecycle().is_initialized().await
    }

    fn leader_status(&self) -> LeaderStatus {
        self.0.health().leader_status()
    }

    fn members(&self) -> (Vec<ClusterMember>, u64) {
        self.0.cluster().members()
    }

    async fn sharing(&self) -> Result<ShamirConfig, StorageError> {
        self.0.shares().sharing().await
    }

    async fn keys(&self) -> Result<ClusterKeys, StorageError> {
        self.0.key_management().keys().await
    }

    async fn forward(
        &self,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        self.0.forward(request, deadline).await
    }

    fn metrics(&self, format: MetricsFormat) -> Option<String> {
        self.0.diagnostics().metrics(format)
    }

    async fn core_soon(&self, until: Instant) -> Option<Arc<Core>> {
        self.0.core_soon(until).await
    }

    async fn restore(&self, file: BodyStream, force: bool) -> Result<(), SnapshotError> {
        let options = RestoreOptions {
            force,
            ..RestoreOptions::default()
        };
        self.0
            .snapshots()
            .restore_with(file, options)
            .await
            .map(drop)
    }

    fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }

    fn vitals(&self) -> NodeVitals {
        unreachable!()
    }

    async fn ask_member(
        &self,
        _: &str,
        _: http::Request<Bytes>,
        _: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        unreachable!()
    }

    async fn step_down(&self, _: Option<String>, _: Instant) -> Result<(), ClusterError> {
        unreachable!()
    }

    async fn change_peer(&self, _: PeerChange, _: &str, _: Instant) -> Result<(), ClusterError> {
        unreachable!()
    }

    fn autopilot(&self) -> Option<AutopilotState> {
        unreachable!()
    }

    fn autopilot_changed(&self, _: &AutopilotConfig) {
        unreachable!()
    }

    async fn init(&self, _: InitRequest) -> Result<InitResult, InitError> {
        unreachable!()
    }

    async fn is_recovery_key(&self, _: &[Zeroizing<Vec<u8>>]) -> Result<bool, StorageError> {
        unreachable!()
    }

    fn new_shares(&self, _: ShamirConfig) -> Result<NewShares, StorageError> {
        unreachable!()
    }

    fn add_up_to(&self, _: &[Zeroizing<Vec<u8>>], _: &[u8]) -> bool {
        unreachable!()
    }

    async fn recovery_key_rows(
        &self,
        _: &[u8],
        _: ShamirConfig,
    ) -> Result<StoredBatch, StorageError> {
        unreachable!()
    }

    async fn rotate_root_key(&self, _: &RequestId, _: Instant) -> Result<(), StorageError> {
        unreachable!()
    }

    async fn rotate_barrier_key(&self, _: &RequestId, _: Instant) -> Result<(), StorageError> {
        unreachable!()
    }

    async fn rotate_seal_key(
        &self,
        _: &RequestId,
        _: Instant,
    ) -> Result<Option<String>, ClusterError> {
        unreachable!()
    }

    async fn rotate_cluster_ca(&self, _: &RequestId, _: Instant) -> Result<(), StorageError> {
        unreachable!()
    }

    async fn join(&self, _: JoinRequest) -> Result<bool, JoinError> {
        unreachable!()
    }

    async fn join_challenge(&self, _: ChallengeRequest) -> Result<JoinChallenge, JoinError> {
        unreachable!()
    }

    async fn join_answer(&self, _: JoinAnswerRequest) -> Result<JoinGrant, JoinError> {
        unreachable!()
    }

    async fn snapshot(&self) -> Result<BodyStream, SnapshotError> {
        unreachable!()
    }

    async fn create_cluster(&self, _: BodyStream, _: bool) -> Result<(), SnapshotError> {
        unreachable!()
    }

    async fn forward_stream(
        &self,
        _: http::Request<BodyStream>,
        _: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        unreachable!()
    }

    async fn seal(&self) -> Result<(), ClusterError> {
        unreachable!()
    }
}

#[tokio::test]
async fn an_implementation_of_the_released_trait_serves_requests() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    let outside = |id: usize| -> Arc<dyn Node> { Arc::new(Outside(nodes[id].port())) };
    let leader = Service::for_clients(outside(0), settings());
    let follower = Service::for_clients(outside(1), settings());
    let send = async |service, method, path, body| {
        TestResponse::fetch(service, request(method, path, &token, body)).await
    };

    let mount = send(&follower, "POST", "sys/mounts/outside", r#"{"type":"kv"}"#).await;
    assert_eq!(mount.code(), 204, "{mount:?}");
    let written = send(&follower, "POST", "outside/a", r#"{"v":"1"}"#).await;
    assert_eq!(written.code(), 204, "{written:?}");
    let read = send(&leader, "GET", "outside/a", "").await;
    assert_eq!(read.json()["data"]["v"], "1");

    for path in [
        "sys/health",
        "sys/init",
        "sys/leader",
        "sys/storage/raft/configuration",
        "sys/metrics",
    ] {
        let response = send(&leader, "GET", path, "").await;
        assert_eq!(response.code(), 200, "{path}: {response:?}");
    }

    // The default `restore_with` calls `restore`.
    let restored = send(&leader, "POST", "sys/storage/raft/snapshot", "file").await;
    assert_eq!(restored.code(), 204, "{restored:?}");
    assert_eq!(*cluster.restored.lock().unwrap(), [(0, 4)]);

    let forwarded = Service::for_followers(outside(0), settings());
    let health = send(&forwarded, "GET", "sys/health", "").await;
    assert_eq!(health.code(), 200, "{health:?}");
}
