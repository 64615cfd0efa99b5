//! One process of a plugin: its start, its calls, and the tasks that watch it.
//!
//! Invariant: a process ends once, with one cause, which all its calls return. Its process group is
//! then killed, and its private directory removed.

mod faults;
mod handshake;
mod output;
mod spawn;

use std::{
    error::Error as _,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures_util::stream;
use prost::Message as _;
use rustix::process::{Pid, Signal, getsid, kill_process_group};
use strongroom_kit::ZeroizingVec;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    net::UnixStream,
    process::{Child, ChildStdout},
    sync::{Semaphore, mpsc},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Code, metadata::AsciiMetadataValue};

pub(crate) use self::faults::Faults;
use self::output::Output;
use crate::{
    binary::Binary,
    catalog::{CatalogEntry, PluginType},
    error::PluginError,
    grpc::{self, Client},
    sandbox::HostSettings,
};

/// The version of Vault whose protocol is spoken. Plugins compare it with Vault's releases.
pub(crate) const VAULT_VERSION: &str = "2.0.1";
/// The limit for the handshake, and for each call that sets an instance up.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of calls that a process may have in flight. Further ones are refused.
pub(crate) const MAX_CALLS: usize = 1024;
/// How long calls may make no progress before the process is asked whether it is alive.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// A shorter call says nothing about the process when it times out.
const MIN_HANG: Duration = Duration::from_secs(20);
/// How long the other calls of a process get once one has hung.
const HANG_GRACE: Duration = Duration::from_secs(90);
/// How long the exit status may arrive after the end of a pipe or connection.
const EXIT_DELAY: Duration = Duration::from_secs(1);

#[derive(prost::Message)]
struct MultiplexingSupport {
    #[prost(bool, tag = "1")]
    supported: bool,
}

#[derive(prost::Message)]
struct StdioData {
    #[prost(bytes, tag = "2")]
    data: Vec<u8>,
}

/// Tells a plugin where the services with an ID are.
#[derive(prost::Message)]
struct BrokerOffer {
    #[prost(uint32, tag = "1")]
    id: u32,
    #[prost(string, tag = "2")]
    network: String,
    #[prost(string, tag = "3")]
    address: String,
}

/// The state that a [`Process`] shares with its tasks.
struct Life {
    label: String,
    faults: Arc<Faults>,
    output: Output,
    cause: OnceLock<PluginError>,
    ended: CancellationToken,
    has_shaken_hands: AtomicBool,
    /// It still finishes its calls, but gets no new work.
    is_retired: AtomicBool,
    calls: Semaphore,
    completed_calls: AtomicU64,
}

impl Life {
    /// Ends the process, unless it has ended. Returns the cause that counts.
    fn end(&self, cause: PluginError) -> PluginError {
        let cause = self.cause.get_or_init(|| {
            if !matches!(cause, PluginError::Stopped) {
                self.faults.report(&self.label, cause.clone());
            }
            cause
        });
        self.ended.cancel();
        cause.clone()
    }

    /// Ends the process with `cause`, unless it exits in a moment, which explains more.
    async fn end_soon(&self, cause: PluginError) -> PluginError {
        let _ = timeout(EXIT_DELAY, self.ended.cancelled()).await;
        self.end(cause)
    }

    /// Runs `task` in the background while the process lives. Its error ends the process.
    fn watch<F>(self: &Arc<Self>, task: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = Result<(), PluginError>> + Send + 'static,
    {
        let (life, task) = (Arc::clone(self), task(Arc::clone(self)));
        tokio::spawn(async move {
            if let Some(Err(cause)) = life.ended.run_until_cancelled(task).await {
                life.end(cause);
            }
        });
    }

    /// Waits for the end of the process, from either side, and cleans up.
    async fn reap(self: Arc<Self>, mut child: Child, group: Pid, directory: TempDir) {
        if let Some(Ok(status)) = self.ended.run_until_cancelled(child.wait()).await {
            if self.has_shaken_hands.load(Relaxed) {
                self.end(PluginError::Exited(status));
            } else {
                // The last words may still be in the pipe.
                sleep(EXIT_DELAY / 10).await;
                let output = self.output.tail();
                self.end(PluginError::ExitedEarly { status, output });
            }
        }
        let _ = kill_process_group(group, Signal::KILL);
        let _ = child.kill().await;
        tokio::task::spawn_blocking(move || drop(directory));
    }

    /// Ends a process that hangs, and retires one whose granted files were replaced.
    async fn monitor(&self, client: &Client, settings: &HostSettings) -> Result<(), PluginError> {
        let granted_files = settings.granted_files();
        loop {
            let completed = self.completed_calls.load(Relaxed);
            sleep(WATCH_INTERVAL).await;
            if self.calls.available_permits() < MAX_CALLS
                && self.completed_calls.load(Relaxed) == completed
            {
                // Any reply will do, even that the plugin has no such service.
                let check = client.call("/grpc.health.v1.Health/Check", None, Vec::new().into());
                let reply = timeout(HEALTH_CHECK_TIMEOUT, check).await;
                drop(reply.map_err(|_| PluginError::Hung)?);
            }
            if settings.granted_files() != granted_files {
                self.is_retired.store(true, Relaxed);
            }
        }
    }
}

/// Ends the process when it is dropped.
struct Owner(Arc<Life>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.end(PluginError::Stopped);
    }
}

/// A running plugin. Dropping it kills the process.
pub(crate) struct Process {
    life: Owner,
    client: Client,
    /// The session of the plugin's processes, which no other process can join.
    pub(crate) session: Pid,
    pub(crate) directory: PathBuf,
    /// Whether it serves several instances.
    pub(crate) is_multiplexed: bool,
    next_id: AtomicU32,
    broker: mpsc::Sender<ZeroizingVec>,
}

/// Whether the other end of `socket` is a process of `session`.
pub(crate) fn is_peer(socket: &UnixStream, session: Pid) -> bool {
    let peer = socket.peer_cred().ok();
    let pid = peer.and_then(|peer| Pid::from_raw(peer.pid()?));
    pid.is_some_and(|pid| getsid(Some(pid)) == Ok(session))
}

impl Process {
    /// Runs `binary`, whose checksum has been verified. Its faults are added to `faults`.
    pub(crate) async fn start(
        entry: &CatalogEntry,
        binary: &Binary,
        settings: &Arc<HostSettings>,
        faults: Arc<Faults>,
    ) -> Result<Self, PluginError> {
        let failed = |cause| faults.report(&entry.label(), cause);
        let parent = settings.temporary_directory.clone();
        let directory = (parent.unwrap_or_else(std::env::temp_dir).canonicalize())
            .and_then(|parent| private_directory(&parent))
            .map_err(|error| failed(PluginError::TemporaryDirectory(Arc::new(error))))?;
        let path = directory.path().to_owned();
        let spawn_failed = |error| failed(PluginError::Spawn(Arc::new(error)));
        let spawned = spawn::spawn(entry, binary, &path, settings).await;
        let mut child = spawned.map_err(spawn_failed)?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let (Some(session), Some(stdout), Some(stderr)) =
            (pid, child.stdout.take(), child.stderr.take())
        else {
            return Err(spawn_failed(io::ErrorKind::NotFound.into()));
        };

        let life = Arc::new(Life {
            label: entry.label(),
            faults,
            output: Output::new(entry.label()),
            cause: OnceLock::new(),
            ended: CancellationToken::new(),
            has_shaken_hands: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            calls: Semaphore::new(MAX_CALLS),
            completed_calls: AtomicU64::new(0),
        });
        let owner = Owner(Arc::clone(&life));
        tokio::spawn(Arc::clone(&life).reap(child, session, directory));
        life.watch(|life| async move { life.output.consume(stderr).await });

        let connecting = connect(&life, entry.kind, stdout, (session, &path), binary);
        let connecting = timeout(START_TIMEOUT, life.ended.run_until_cancelled(connecting));
        let client = match connecting.await {
            Ok(Some(connected)) => connected,
            Ok(None) => Err(PluginError::Stopped),
            Err(_) => Err(PluginError::Timeout(START_TIMEOUT.as_secs())),
        };
        let client = client.map_err(|cause| life.end(cause))?;
        let mut process = Self {
            broker: open_streams(&life, &client, settings),
            life: owner,
            client,
            session,
            directory: path,
            is_multiplexed: false,
            next_id: AtomicU32::new(1),
        };

        let method = "/pluginutil.multiplexing.PluginMultiplexing/MultiplexingSupport";
        let asking = process.call(method, None, Vec::new().into(), START_TIMEOUT);
        process.is_multiplexed = match asking.await {
            Ok(reply) => MultiplexingSupport::decode(&**reply).is_ok_and(|it| it.supported),
            Err(PluginError::Returned(_)) => false,
            Err(cause) => return Err(life.end(cause)),
        };
        let pid = session.as_raw_pid();
        tracing::info!(plugin = life.label, pid, "started a plugin");
        Ok(process)
    }

    /// Calls a unary method, of the instance `multiplex_id` if there is one.
    pub(crate) async fn call(
        &self,
        method: &'static str,
        multiplex_id: Option<&AsciiMetadataValue>,
        message: ZeroizingVec,
        limit: Duration,
    ) -> Result<ZeroizingVec, PluginError> {
        let life = &self.life.0;
        let _permit = life.calls.try_acquire().map_err(|_| PluginError::Busy)?;
        let completed = life.completed_calls.load(Relaxed);
        // The end of the process closes the connection, and so ends the call.
        let Ok(reply) = timeout(limit, self.client.call(method, multiplex_id, message)).await
        else {
            if limit >= MIN_HANG && life.completed_calls.load(Relaxed) == completed {
                // It may be deadlocked, or only wait for a slow system, so other calls may finish.
                let plugin = &life.label;
                tracing::warn!(plugin, "a plugin finishes no call, and is replaced");
                self.retire(HANG_GRACE);
            }
            return Err(PluginError::Timeout(limit.as_secs()));
        };
        life.completed_calls.fetch_add(1, Relaxed);
        let status = match reply {
            Ok(reply) => return Ok(reply),
            Err(status) => status,
        };
        if status.source().is_some() {
            // The error is the transport's and not the plugin's, so the process has probably ended.
            let _ = timeout(2 * EXIT_DELAY, life.ended.cancelled()).await;
        }
        Err(match life.cause.get() {
            Some(cause) => cause.clone(),
            None if status.code() == Code::OutOfRange && status.message().contains("too large") => {
                PluginError::TooLarge
            }
            None => PluginError::Returned(status.message().to_owned()),
        })
    }

    /// A number for a new instance.
    pub(crate) fn next_id(&self) -> u32 {
        self.next_id.fetch_add(1, Relaxed)
    }

    /// Tells the plugin that the services for the instance `id` are at `socket`.
    pub(crate) fn offer_services(&self, id: u32, socket: &Path) -> Result<(), PluginError> {
        let offer = BrokerOffer {
            id,
            network: "unix".to_owned(),
            address: socket.to_string_lossy().into_owned(),
        };
        let sent = self.broker.try_send(grpc::encode(&offer));
        sent.map_err(|_| PluginError::WrongType("auth or secret"))
    }

    /// Whether it may be given new work.
    pub(crate) fn is_usable(&self) -> bool {
        self.life.0.cause.get().is_none() && !self.life.0.is_retired.load(Relaxed)
    }

    /// Gives it no new work, and kills it after `grace` if it is still in use.
    pub(crate) fn retire(&self, grace: Duration) {
        self.life.0.is_retired.store(true, Relaxed);
        self.life.0.watch(|_| async move {
            sleep(grace).await;
            Err(PluginError::Stopped)
        });
    }

    pub(crate) fn kill(&self) {
        self.life.0.end(PluginError::Stopped);
    }
}

fn private_directory(parent: &Path) -> io::Result<TempDir> {
    let permissions = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let mut builder = tempfile::Builder::new();
    builder.prefix("strongroom-").rand_bytes(10);
    builder.permissions(permissions).tempdir_in(parent)
}

/// Reads the handshake, and connects to the socket that it names.
async fn connect(
    life: &Arc<Life>,
    kind: PluginType,
    stdout: ChildStdout,
    (session, directory): (Pid, &Path),
    binary: &Binary,
) -> Result<Client, PluginError> {
    let (mut stdout, mut line) = (BufReader::new(stdout), Vec::new());
    let mut first_line = (&mut stdout).take(handshake::MAX_LINE_BYTES);
    // A failed read leaves the line incomplete.
    let _ = first_line.read_until(b'\n', &mut line).await;
    let address = match handshake::parse(&line, kind) {
        Ok(address) => directory.join(address),
        Err(error) if line.is_empty() => {
            return Err(life.end_soon(PluginError::Handshake(error)).await);
        }
        Err(error) => return Err(PluginError::Handshake(error)),
    };
    life.has_shaken_hands.store(true, Relaxed);
    life.watch(|life| async move { life.output.consume(stdout).await });
    binary.check_unchanged()?;

    let failed = |error| PluginError::Connect(Arc::new(error));
    let foreign = || failed(io::Error::other("it is not the plugin's own, in TMPDIR"));
    if !address
        .canonicalize()
        .map_err(failed)?
        .starts_with(directory)
    {
        return Err(foreign());
    }
    let socket = UnixStream::connect(&address).await.map_err(failed)?;
    if !is_peer(&socket, session) {
        return Err(foreign());
    }
    // Without TLS, whoever connects counts as the server. Now nobody else can.
    if address.parent() == Some(directory) {
        let _ = std::fs::remove_file(&address);
    }

    let connected = Client::new(socket).await;
    let (client, connection) = connected.map_err(|error| failed(io::Error::other(error)))?;
    life.watch(|life| async move {
        let _ = connection.await;
        Err(life.end_soon(PluginError::Disconnected).await)
    });
    Ok(client)
}

/// Starts the tasks that need the connection, and returns the sender for the plugin's broker.
fn open_streams(
    life: &Arc<Life>,
    client: &Client,
    settings: &Arc<HostSettings>,
) -> mpsc::Sender<ZeroizingVec> {
    let (monitored, settings) = (client.clone(), Arc::clone(settings));
    life.watch(|life| async move { life.monitor(&monitored, &settings).await });

    // After the handshake, a plugin in Go sends its output here, and blocks if nobody reads it.
    let stdio = client.clone();
    life.watch(|life| async move {
        let request = stream::iter([Vec::new().into()]);
        if let Ok(mut messages) = stdio.stream("/plugin.GRPCStdio/StreamStdio", request).await {
            while let Ok(Some(message)) = messages.message().await {
                let piece = StdioData::decode(&**message).unwrap_or_default();
                life.output.record(&piece.data, Instant::now())?;
            }
        }
        Ok(())
    });

    let (broker, (sender, mut offers)) = (client.clone(), mpsc::channel(MAX_CALLS));
    life.watch(|_| async move {
        let offers = stream::poll_fn(move |cx| offers.poll_recv(cx));
        // Dropping the plugin's half would close the stream.
        let _unread = broker
            .stream("/plugin.GRPCBroker/StartStream", offers)
            .await;
        std::future::pending().await
    });
    sender
}
