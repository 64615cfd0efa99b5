//! A node in memory with a file audit device.

use std::{
    fs::File,
    io::Read as _,
    sync::{Arc, atomic::Ordering},
};

use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use strongroom_api::{Certificates, Service};
use tempfile::NamedTempFile;

use super::{call::Call, fixture::Fixture};
use crate::support::{Cluster, TestNode, TestResponse, local_connection};

/// Sends a request over a connection whose client has shown `certificates`.
pub(crate) async fn send(
    cluster: &Cluster,
    node: &Arc<TestNode>,
    call: &Call,
    certificates: &Certificates,
) -> TestResponse {
    let service = Service::client_api(node.port(), cluster.settings());
    let connection = local_connection().with_certificates(Arc::clone(certificates));
    let response = service
        .handle(call.encode().map(Full::new), &connection)
        .await;
    let (head, body) = response.into_parts();
    TestResponse {
        status: head.status,
        headers: head.headers,
        body: body.collect().await.unwrap().to_bytes(),
    }
}

/// Starts with a copy of the fixture's data, so that a request may destroy them, or seal the node.
pub(crate) struct Server {
    pub(crate) cluster: Arc<Cluster>,
    node: Arc<TestNode>,
    certificates: Certificates,
    /// Reads what is new in the audit file.
    audit: File,
    _file: NamedTempFile,
}

/// A response, and the audit records that were written before it was sent.
pub(crate) struct Outcome {
    pub(crate) response: TestResponse,
    pub(crate) records: Vec<Value>,
}

impl Server {
    pub(crate) async fn start(fixture: &Fixture) -> Self {
        let (cluster, mut nodes, _) = Cluster::start(1).await;
        *cluster.state.lock().unwrap() = fixture.state.clone();
        let core = nodes[0].port().core().unwrap();
        core.storage()
            .raise_feature_level(strongroom_kit::feature::MAX_LEVEL);
        let file = NamedTempFile::new().unwrap();
        let enable = Call::new("POST", "sys/audit/file", &fixture.root)
            .field("type", json!("file"))
            .field("options", json!({ "file_path": file.path() }));
        let mut server = Self {
            cluster,
            node: nodes.remove(0),
            certificates: Arc::clone(&fixture.certificates),
            audit: file.reopen().unwrap(),
            _file: file,
        };
        let response = server.send(&enable).await.response;
        assert_eq!(response.code(), 204, "{response:?}");
        server
    }

    pub(crate) fn is_sealed(&self) -> bool {
        self.node.sealed.load(Ordering::SeqCst)
    }

    pub(crate) async fn send(&mut self, call: &Call) -> Outcome {
        let response = send(&self.cluster, &self.node, call, &self.certificates).await;
        // The other node, to which `sys/step-down` hands over, does not exist.
        self.cluster.set_leader(Some(0));
        let mut lines = String::new();
        self.audit.read_to_string(&mut lines).unwrap();
        let records = lines
            .lines()
            .map(|line| serde_json::from_str(line).unwrap());
        Outcome {
            response,
            records: records.collect(),
        }
    }
}
