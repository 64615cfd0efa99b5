//! A Vault development server on a loopback port, which exits when it is dropped.

use std::{
    collections::{HashMap, hash_map::Entry},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    process::Stdio,
    time::Duration,
};

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::TcpSocket,
    process::{Child, Command},
    sync::Mutex,
    time::timeout,
};

/// The version that the recordings are of. `VAULT_VERSION` in deploy/lib.sh must be the same.
pub(super) const VERSION: &str = "2.0.1";
/// Holds the path of the `vault` program.
const PROGRAM_VARIABLE: &str = "STRONGROOM_TEST_VAULT";
const TIMEOUT: Duration = Duration::from_secs(120);
/// Another process may take the free port before Vault does.
const START_ATTEMPTS: usize = 5;

pub(super) struct Vault {
    address: SocketAddr,
    /// By source address.
    connections: Mutex<HashMap<Ipv4Addr, SendRequest<Full<Bytes>>>>,
    _process: Child,
    _home: TempDir,
}

impl Vault {
    pub(super) async fn start(root_token: &str) -> Self {
        for _ in 0..START_ATTEMPTS {
            let started = timeout(TIMEOUT, Self::try_start(root_token)).await;
            if let Some(vault) = started.expect("Vault did not start in time") {
                vault.check_version().await;
                return vault;
            }
        }
        panic!("Vault exited {START_ATTEMPTS} times while starting");
    }

    async fn try_start(root_token: &str) -> Option<Self> {
        let program = std::env::var_os(PROGRAM_VARIABLE)
            .unwrap_or_else(|| panic!("set {PROGRAM_VARIABLE} to the path of Vault {VERSION}"));
        let home = TempDir::new().unwrap();
        let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = free.local_addr().unwrap();
        drop(free);
        let mut process = Command::new(program)
            .args(["server", "-dev", "-dev-no-store-token", "-log-level=error"])
            .arg(format!("-dev-listen-address={address}"))
            .arg(format!("-dev-root-token-id={root_token}"))
            .env_clear()
            .env("HOME", home.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot run {PROGRAM_VARIABLE}: {error}"));
        // Only this line proves that the port is Vault's, so nothing is sent before it.
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        while !lines.next_line().await.unwrap()?.starts_with("Root Token:") {}
        tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
        Some(Self {
            address,
            connections: Mutex::default(),
            _process: process,
            _home: home,
        })
    }

    async fn check_version(&self) {
        let request = Request::get("/v1/sys/health").header("host", "localhost");
        let request = request.body(Full::default()).unwrap();
        let (_, body) = self.send(request, Ipv4Addr::LOCALHOST).await;
        let health: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(health["version"], VERSION, "{PROGRAM_VARIABLE}");
    }

    pub(super) async fn send(
        &self,
        request: Request<Full<Bytes>>,
        source: Ipv4Addr,
    ) -> (StatusCode, Bytes) {
        let mut connections = self.connections.lock().await;
        let exchange = async {
            let connection = match connections.entry(source) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.connect(source).await),
            };
            if connection.ready().await.is_err() {
                *connection = self.connect(source).await;
            }
            let (head, body) = connection.send_request(request).await.unwrap().into_parts();
            (head.status, body.collect().await.unwrap().to_bytes())
        };
        let response = timeout(TIMEOUT, exchange).await;
        response.expect("Vault did not respond in time")
    }

    async fn connect(&self, source: Ipv4Addr) -> SendRequest<Full<Bytes>> {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((source, 0).into()).unwrap();
        let stream = socket.connect(self.address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (mut sender, connection) = handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        sender.ready().await.unwrap();
        sender
    }
}
