//! The API as a KMIP listener uses it, in this process.
//!
//! Invariants
//! - A request of [`KmipService::post`] or [`KmipService::get`] takes the whole pipeline, like that
//!   of an HTTP client. Nothing else marks a request as a KMIP client's, except for the node that
//!   forwards it.
//! - [`LocalKmipMount::read`] bypasses the pipeline and is not audited, so its result must never
//!   reach a client.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::Full;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use strongroom_kit::{Operation, RequestFields, Transaction, ZeroizingVec};

use super::{
    ApiConnection, HttpSettings, ListenerApiOptions, NodeApiOptions, RequestLimits, Service,
};
use crate::{
    dispatch::KMIP_MOUNT_TYPE,
    message::{error::ApiError, response::collect_zeroizing},
    ports::{NodeRole, replication::DrMode},
    state::{
        core::Core,
        engine_call::server_request,
        mount_storage::MountStorage,
        mounts::{Mount, MountTable},
    },
    sys::LocalNode,
};

/// How long a handshake waits for the auto-unseal of a node that has just started.
const UNSEAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits for the leader's read index before this node's own state decides.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a local read may wait for the HSM.
const LOCAL_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The KMIP mount of one listener.
pub struct KmipService {
    service: Service,
    /// The mount's full path, with a trailing slash.
    mount_path: String,
}

/// Why this node cannot serve KMIP clients.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KmipMountError {
    /// The node has no keys.
    #[error("this node is sealed or not initialized")]
    Sealed,
    /// A DR secondary serves no client.
    #[error("this cluster is a DR secondary")]
    DrSecondary,
    /// The path has no mount, or one of another type.
    #[error("no KMIP secrets engine is enabled at {0}")]
    NotMounted(String),
    /// This node's state could not be read, so it is unknown whether the mount has changed.
    #[error("reading the KMIP mount failed: {0}")]
    Unreadable(ApiError),
}

/// A KMIP mount in this node's applied state, which may lag.
pub struct LocalKmipMount {
    core: Arc<Core>,
    mounts: Arc<MountTable>,
    mount: Arc<Mount>,
    applied: u64,
    now_ms: u64,
}

impl KmipService {
    /// `mount` is the full path, without a leading or trailing slash. It need not exist yet.
    #[must_use]
    pub fn new(
        node: Arc<dyn LocalNode>,
        mount: &str,
        limits: RequestLimits,
        node_options: NodeApiOptions,
    ) -> Self {
        // The defaults admit the largest KMIP message, and no leader has lower limits.
        let settings = HttpSettings {
            limits,
            ..HttpSettings::default()
        };
        let listener_options = ListenerApiOptions::default();
        Self {
            service: Service::client_api_with_options(
                node,
                settings,
                listener_options,
                node_options,
            ),
            mount_path: format!("{mount}/"),
        }
    }

    /// Posts the JSON `body` to `path` in the mount, for a client whose certificate the listener
    /// has verified. Returns the status and the body of the response.
    pub async fn post(
        &self,
        client: &ApiConnection,
        path: &str,
        body: ZeroizingVec,
    ) -> (StatusCode, Bytes) {
        let uri = self.uri(path, &[]);
        self.send(client, Method::POST, uri, Bytes::from_owner(body))
            .await
    }

    /// Like [`KmipService::post`], for a read with these query parameters.
    pub async fn get(
        &self,
        client: &ApiConnection,
        path: &str,
        query: &[(&str, &str)],
    ) -> (StatusCode, Bytes) {
        let uri = self.uri(path, query);
        self.send(client, Method::GET, uri, Bytes::new()).await
    }

    /// Waits briefly until this node is unsealed and has applied all acknowledged writes.
    pub async fn catch_up(&self) {
        let server = &*self.service.0;
        if let Ok(core) = server.wait_for_core(Instant::now() + UNSEAL_TIMEOUT).await
            && server.node.role() != NodeRole::NoLeader
        {
            // After a failure, the client's message waits for the next leader.
            let deadline = Instant::now() + LEADER_TIMEOUT;
            drop(core.storage().linearize(deadline).await);
        }
    }

    /// Finds the mount, without contacting another node.
    ///
    /// # Errors
    /// If this node cannot serve the mount.
    pub async fn local_mount(&self) -> Result<LocalKmipMount, KmipMountError> {
        let node = &self.service.0.node;
        let core = node.core().ok_or(KmipMountError::Sealed)?;
        // Taken first, so that all reads are at least as new.
        let applied = core.storage().applied();

        let barrier = core.storage().barrier();
        if barrier.dr_role().mode != DrMode::Disabled {
            // The role is in the keyring. If a new one needs the HSM in vain, the last role counts.
            drop(tokio::time::timeout(LOCAL_READ_TIMEOUT, barrier.catch_up()).await);
        }
        if barrier.dr_role().is_secondary() {
            return Err(KmipMountError::DrSecondary);
        }

        let mounts = within_read_timeout(async { Ok(core.mount_table().await?) }).await;
        let mounts = mounts.map_err(KmipMountError::Unreadable)?;
        let mount = match mounts.route(&self.mount_path) {
            Some((mount, "")) if mount.kind == KMIP_MOUNT_TYPE && !mount.tainted => {
                Arc::clone(mount)
            }
            Some(_) | None => return Err(KmipMountError::NotMounted(self.mount_path.clone())),
        };
        Ok(LocalKmipMount {
            core,
            mounts,
            mount,
            applied,
            now_ms: node.now_ms(),
        })
    }

    fn uri(&self, path: &str, query: &[(&str, &str)]) -> String {
        let mut uri = "/v1/".to_owned();
        for segment in self.mount_path.split_terminator('/') {
            uri.extend(utf8_percent_encode(segment, NON_ALPHANUMERIC));
            uri.push('/');
        }
        uri.push_str(path);
        for (position, (name, value)) in query.iter().enumerate() {
            uri.extend([if position == 0 { "?" } else { "&" }, name, "="]);
            uri.extend(utf8_percent_encode(value, NON_ALPHANUMERIC));
        }
        uri
    }

    async fn send(
        &self,
        client: &ApiConnection,
        method: Method,
        uri: String,
        body: Bytes,
    ) -> (StatusCode, Bytes) {
        let request = Request::builder().method(method).uri(uri);
        let Ok(request) = request.body(Full::new(body)) else {
            return (StatusCode::URI_TOO_LONG, Bytes::new());
        };
        let response = self.service.handle(request, &client.for_kmip()).await;
        let (head, body) = response.into_parts();
        match collect_zeroizing(body).await {
            Ok(body) => (head.status, body),
            Err(_) => (StatusCode::INTERNAL_SERVER_ERROR, Bytes::new()),
        }
    }
}

impl LocalKmipMount {
    /// A log index that the state includes. While it stays the same, so do the mount's records.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Runs the handler that reads `path`, for a client with these `certificates`. Returns the
    /// `data` of its response as JSON text, if it has any.
    ///
    /// # Errors
    /// The handler's error, or a timeout.
    pub async fn read(
        &self,
        path: &str,
        certificates: &[Vec<u8>],
    ) -> Result<Option<ZeroizingVec>, ApiError> {
        let mount = &*self.mount;
        let engine = mount.engine().ok_or(ApiError::UnsupportedOperation)?;
        let storage = MountStorage::new(self.core.storage(), mount)
            .with_synchronous_dr(Instant::now() + LOCAL_READ_TIMEOUT);
        let transaction = Transaction::new(&storage);
        let mounts = self.mounts.in_namespace(&mount.namespace);
        let fields = RequestFields::default();
        let request = strongroom_kit::Request {
            operation: Operation::Read,
            path,
            certificates,
            ..server_request(mount, &mounts, &fields, self.now_ms)
        };
        let response = within_read_timeout(engine.handle_request(&(), &transaction, &request));
        let mut response = response.await?;
        match response.refusal.take() {
            Some(refusal) => Err(*refusal),
            None => Ok(response.data.take()),
        }
    }
}

async fn within_read_timeout<T>(
    read: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let outcome = tokio::time::timeout(LOCAL_READ_TIMEOUT, Box::pin(read)).await;
    outcome.unwrap_or(Err(ApiError::Overloaded("the read timed out")))
}
