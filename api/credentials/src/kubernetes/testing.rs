//! A Kubernetes API on loopback that keeps its objects in memory and fails on demand.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use serde_json::{Value, json};
use strongroom_kit::{
    Operation::Write,
    random,
    testing::{MockHttpServer, MockRequest, MockResponse, TestMount},
};

/// The cluster's `--service-account-max-token-expiration`.
pub(super) const MAX_TOKEN_TTL: u64 = 86_400;
const RULES: &str = "rules:\n- apiGroups: ['']\n  resources: [pods]\n  verbs: [list]";

/// A mount for a new cluster, with the roles `account`, `bound` and `generated`.
pub(super) async fn mount() -> (TestMount<'static>, FakeCluster) {
    let cluster = FakeCluster::start().await;
    let mount = TestMount::new(crate::table("kubernetes").unwrap());
    mount.run(Write, "config", cluster.config()).await.unwrap();
    for (path, field, value) in [
        ("roles/account", "service_account_name", "app"),
        ("roles/bound", "kubernetes_role_name", "reader"),
        ("roles/generated", "generated_role_rules", RULES),
    ] {
        let role = json!({"allowed_kubernetes_namespaces": "default", field: value});
        mount.run(Write, path, role).await.unwrap();
    }
    (mount, cluster)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClusterFault {
    /// The request is not applied, and gets this status without a body.
    Status(u16),
    /// It is applied, and gets a 504.
    LostResponse,
}

pub(super) struct FakeCluster {
    state: Arc<Mutex<FakeClusterState>>,
    server: MockHttpServer,
}

impl FakeCluster {
    pub(super) async fn start() -> Self {
        let state = FakeClusterState {
            system_uid: random::uuid().ok(),
            ..FakeClusterState::default()
        };
        Self::serve(Arc::new(Mutex::new(state))).await
    }

    pub(super) async fn at_new_address(&self) -> Self {
        Self::serve(Arc::clone(&self.state)).await
    }

    async fn serve(state: Arc<Mutex<FakeClusterState>>) -> Self {
        let shared = Arc::clone(&state);
        let server = MockHttpServer::start(move |request| shared.lock().respond(request));
        Self {
            state,
            server: server.await.unwrap(),
        }
    }

    pub(super) fn config(&self) -> Value {
        json!({"kubernetes_host": self.server.url, "service_account_jwt": "jwt", "disable_local_ca_jwt": true})
    }

    pub(super) fn set_system_uid(&self, uid: Option<&str>) {
        self.state.lock().system_uid = uid.map(str::to_owned);
    }

    pub(super) fn paths(&self) -> Vec<String> {
        self.state.lock().objects.keys().cloned().collect()
    }

    pub(super) fn object(&self, path: &str) -> Value {
        self.state
            .lock()
            .objects
            .get(path)
            .cloned()
            .unwrap_or_default()
    }

    /// Stores `object` with a new UID.
    pub(super) fn insert(&self, path: &str, object: Value) {
        self.state.lock().insert(path, object);
    }

    pub(super) fn request_count(&self) -> usize {
        self.state.lock().request_count
    }

    pub(super) fn last_body(&self) -> Value {
        serde_json::from_str(&self.server.requests().last().unwrap().body).unwrap()
    }

    /// Fails the request that follows `skipped` others.
    pub(super) fn fail_request(&self, skipped: usize, fault: ClusterFault) {
        let number = self.request_count() + skipped;
        self.state.lock().faults.insert(number, fault);
    }

    pub(super) fn set_down(&self, is_down: bool) {
        self.state.lock().is_down = is_down;
    }
}

#[derive(Default)]
struct FakeClusterState {
    objects: BTreeMap<String, Value>,
    /// The UID of `kube-system`, if it may be read. These reads are not counted.
    system_uid: Option<String>,
    request_count: usize,
    faults: BTreeMap<usize, ClusterFault>,
    is_down: bool,
}

impl FakeClusterState {
    fn insert(&mut self, path: &str, mut object: Value) -> Value {
        object["metadata"]["uid"] = random::uuid().unwrap().into();
        self.objects.insert(path.to_owned(), object.clone());
        object
    }

    fn respond(&mut self, request: &MockRequest) -> MockResponse {
        if request.line == "GET /api/v1/namespaces/kube-system" {
            return match &self.system_uid {
                Some(uid) => MockResponse::new(200, json!({"metadata": {"uid": uid}})),
                None => error(403, "Forbidden"),
            };
        }
        let fault = self.faults.remove(&self.request_count);
        self.request_count += 1;
        match fault {
            _ if self.is_down => MockResponse::new(503, ""),
            None => self.apply(request),
            Some(ClusterFault::Status(status)) => MockResponse::new(status, ""),
            Some(ClusterFault::LostResponse) => {
                self.apply(request);
                MockResponse::new(504, "")
            }
        }
    }

    fn apply(&mut self, request: &MockRequest) -> MockResponse {
        let (method, target) = request.line.split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        if method == "POST" {
            return self.create(path, query, serde_json::from_str(&request.body).unwrap());
        }
        let Some(object) = self.objects.get(path).cloned() else {
            return error(404, "NotFound");
        };
        if query
            .strip_prefix("uid=")
            .is_some_and(|uid| object["metadata"]["uid"] != uid)
        {
            return error(409, "Conflict");
        }
        if method == "DELETE" {
            self.objects.remove(path);
        }
        MockResponse::new(200, object)
    }

    fn create(&mut self, path: &str, query: &str, mut object: Value) -> MockResponse {
        if path.ends_with("/token") {
            let ttl = &mut object["spec"]["expirationSeconds"];
            *ttl = ttl.as_u64().unwrap().min(MAX_TOKEN_TTL).into();
            object["status"]["token"] = "the-token".into();
            return MockResponse::new(201, object);
        }
        let path = format!("{path}/{}", object["metadata"]["name"].as_str().unwrap());
        if self.objects.contains_key(&path) {
            return error(409, "AlreadyExists");
        }
        if query != "dryRun=All" {
            object = self.insert(&path, object);
        }
        MockResponse::new(201, object)
    }
}

fn error(status: u16, reason: &str) -> MockResponse {
    MockResponse::new(status, json!({"reason": reason, "message": reason}))
}
