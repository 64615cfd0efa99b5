//! The process: its runtime, listeners and signals.
//!
//! Startup order, after the caller has read the configuration: harden the process, start connecting
//! to the HSM in the background, open the client port (so that health checks get a response from
//! the start), then proceed according to the data directory (see [`lifecycle`]). Shutdown order:
//! transfer the vote and leadership, drain clients, stop Raft, close the HSM.

use std::{io, panic::AssertUnwindSafe, process::ExitCode, sync::Arc, time::Duration};

use strongroom_base::errors::format_chain;
use strongroom_config::ServerConfig;
use strongroom_core::{Service, http::KmipService};
use strongroom_raft::RaftIdentity;
use strongroom_responses::events::SystemEvent;
use strongroom_seal::hsm::{Hsm, HsmError};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use crate::{
    cluster::leave,
    keys::{bundle::SealBundle, seals::build_seals},
    lifecycle::{
        self,
        development::{self, DevServerOptions},
        self_init,
        stage::FatalError,
    },
    net::{
        cluster_ciphers, kmip, listen,
        listener_tls::{ListenTlsError, ReloadableTls, TlsReloadTrigger},
        unix,
    },
    port::{self, NodePort},
    process::{
        harden::{self, HardenError, MemoryLocking},
        hostname, low_priority, memory,
        options::{listener_settings, node_api_options},
        scheduling, systemd, task_span,
    },
    registration, reload,
    shared::{self, LifecycleRequest, NodePhase, SharedNodeState},
    stop,
    tasks::audit_evidence,
};

/// The minimum number of threads for requests and Raft: one may block on the disk while the other
/// serves requests (the log is written on its own thread). More threads than cores cost time: with
/// three on two cores, a request takes 5% longer.
const MIN_WORKERS: usize = 2;
/// How long an idle blocking thread lives. Tokio runs Raft's disk check, every 200 ms, on these
/// threads in rotation. So one thread, with its stack and allocator caches, stays alive for each
/// check in this period. At least one must: blocking work fails if there is no thread and none can
/// be started.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_millis(500);
/// How long requests in flight may take to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);
/// The drain timeout after a fatal error, when nothing is left that could serve the requests.
const FATAL_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the node could not start or continue. The process logs it, and exits with code 1.
#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error(transparent)]
    Harden(#[from] HardenError),
    #[error(transparent)]
    Seals(#[from] HsmError),
    #[error("listening on {address}")]
    Listen { address: String, source: io::Error },
    #[error(transparent)]
    ListenerTls(#[from] ListenTlsError),
    #[error(transparent)]
    Fatal(#[from] FatalError),
    #[error("the node panicked")]
    Panicked,
}

/// Runs a node until a signal stops it; with `development`, a development server that is ready for
/// use. The exit code is 0 after a requested stop, and 1 if the node could not start or continue.
pub fn run(config: Arc<ServerConfig>, development: Option<DevServerOptions<'_>>) -> ExitCode {
    strongroom_telemetry::install();
    strongroom_raft::set_cache_size(memory::cache_bytes(config.cache_size));
    cluster_ciphers::restrict(&config.cluster_cipher_suites);
    // This must precede the start of other threads, which inherit the policy.
    scheduling::use_batch_scheduling();
    strongroom_kit::cpu_pool::configure(
        config
            .cpu_pool_threads
            .or_else(low_priority::processors_without_quota),
        low_priority::lower_thread_priority,
    );

    let workers = std::thread::available_parallelism().map_or(MIN_WORKERS, usize::from);
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers.max(MIN_WORKERS))
        .thread_keep_alive(BLOCKING_THREAD_KEEP_ALIVE)
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "the runtime could not be started");
            return ExitCode::FAILURE;
        }
    };

    // Catch a panic, so that unwinding does not wait for threads that never exit.
    let serving = AssertUnwindSafe(|| runtime.block_on(serve(config, development)));
    let outcome = std::panic::catch_unwind(serving);
    // Worker threads may be stuck in an HSM call that never returns.
    runtime.shutdown_timeout(Duration::from_secs(2));
    match outcome.unwrap_or(Err(ServeError::Panicked)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{}", format_chain(&error));
            ExitCode::FAILURE
        }
    }
}

async fn serve(
    config: Arc<ServerConfig>,
    development: Option<DevServerOptions<'_>>,
) -> Result<(), ServeError> {
    harden::harden(MemoryLocking::configured(&config))?;
    strongroom_core::augment_entropy(strongroom_seal::entropy::mix);
    let (request_sender, request_receiver) = mpsc::channel(1);
    let stop = CancellationToken::new();
    // The HSM's login needs this directory for the PIN guard.
    let dir = &config.storage.path;
    std::fs::create_dir_all(dir).map_err(|error| FatalError::data_directory(dir, error))?;
    let shared = build_shared_state(&config, request_sender, &stop)?;
    let version = strongroom_base::VERSION;
    shared
        .system_events
        .report([SystemEvent::Started { version }]);
    port::held_requests_counter();
    let mut telemetry_tasks = start_telemetry(&shared);

    let stop_listeners = CancellationToken::new();
    let mut listener_tasks = JoinSet::new();
    let certificates = start_tcp_listeners(&shared, &mut listener_tasks, &stop_listeners).await?;
    start_unix_listeners(&shared, &mut listener_tasks, &stop_listeners).await?;
    start_kmip_listeners(&shared, &mut listener_tasks, &stop_listeners).await?;

    let signals = watch_signals(
        shared.stop_requested.clone(),
        certificates,
        Arc::clone(&shared),
    );
    let signal_task = tokio::spawn(signals.instrument(task_span("signals")));
    let reload_task =
        tokio::spawn(reload::run(Arc::clone(&shared)).instrument(task_span("seal reload")));
    let registration = registration::run(Arc::clone(&shared));
    let registration_task =
        tokio::spawn(registration.instrument(task_span("service registration")));
    let outcome = tokio::select! {
        outcome = lifecycle::run_lifecycle(Arc::clone(&shared), request_receiver, stop.clone()) => outcome,
        // A listener exits only when `stop_listeners` is cancelled, below.
        Some(_) = listener_tasks.join_next() => Err(FatalError::Task("a listener")),
        error = development::prepare(&shared, development) => Err(error),
        never = stop::stop_when_requested(&shared) => match never {},
        never = self_init::trigger::watch(&shared) => match never {},
    };

    stop.cancel();
    reload_task.abort();
    let drain_timeout = match &outcome {
        Ok(()) => DRAIN_TIMEOUT,
        Err(error) => {
            // Log it now, because a hung disk can block the rest of the shutdown.
            tracing::error!(error = %format_chain(error), "fatal error; the node is stopping");
            systemd::notify_stopping(None).await;
            FATAL_DRAIN_TIMEOUT
        }
    };

    // Clients are disconnected first. After a requested stop, leadership has been transferred by
    // now if that was possible.
    stop_listeners.cancel();
    let drained = tokio::time::timeout(drain_timeout, async {
        while listener_tasks.join_next().await.is_some() {}
    });
    if drained.await.is_err() {
        tracing::warn!("some requests did not finish before the shutdown timeout and were aborted");
    }

    if outcome.is_ok()
        && let Some(unsealed) = shared.unsealed()
    {
        audit_evidence::finish(&unsealed.replication).await;
        if config.storage.leave_on_shutdown {
            leave::leave(&unsealed.raft, dir).await;
        }
    }

    // No request is left that could use a key.
    stop::close(&shared).await;
    signal_task.abort();
    telemetry_tasks.abort_all();
    // Its calls have timeouts, and it logs its own errors.
    let _ = registration_task.await;
    Ok(outcome?)
}

fn start_telemetry(shared: &Arc<SharedNodeState>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(strongroom_telemetry::run_interval_timer());
    for sink in shared.config.telemetry.sinks.clone() {
        let node = NodePort(Arc::clone(shared));
        let push = async move { sink.run(&hostname(), || node.collect_metrics()).await };
        tasks.spawn(push.instrument(task_span("metrics sink")));
    }
    tasks
}

fn build_shared_state(
    config: &Arc<ServerConfig>,
    lifecycle_requests: mpsc::Sender<LifecycleRequest>,
    stop: &CancellationToken,
) -> Result<Arc<SharedNodeState>, HsmError> {
    let hsm = Hsm::with_seals(build_seals(&config.seals(), config), config.break_glass)?;
    let shared = SharedNodeState::new(config, hsm, lifecycle_requests, stop);
    shared.set_phase(initial_phase(config));
    Ok(Arc::new(shared))
}

/// Binds each TCP listener and spawns it into `tasks`. Returns their certificates, to be reloaded
/// on SIGHUP.
async fn start_tcp_listeners(
    shared: &Arc<SharedNodeState>,
    tasks: &mut JoinSet<()>,
    stop: &CancellationToken,
) -> Result<Vec<Arc<ReloadableTls>>, ServeError> {
    let mut certificates = Vec::new();
    for listener in &shared.config.listeners {
        let socket = TcpListener::bind(listener.address)
            .await
            .map_err(|source| ServeError::Listen {
                address: listener.address.to_string(),
                source,
            })?;
        let name = listener.address.to_string();
        let load = |settings| ReloadableTls::load(name.clone(), settings);
        let tls = listener.tls.clone().map(load).transpose()?;
        certificates.extend(tls.clone());
        tracing::info!(address = %listener.address, tls = tls.is_some(), "listening");

        let node = Arc::new(NodePort(Arc::clone(shared)));
        let settings = listener_settings(&shared.config, listener, &shared.limits);
        tasks.spawn(listen::serve(
            socket,
            name,
            listener.clone(),
            tls,
            Service::client_api_with_options(
                node,
                settings,
                listener.api_options.clone(),
                node_api_options(&shared.config),
            ),
            shared.stop_requested.clone(),
            stop.clone(),
        ));
    }
    shared.listener_tls.get_or_init(|| certificates.clone());
    Ok(certificates)
}

/// Binds each Unix listener and spawns it into `tasks`.
async fn start_unix_listeners(
    shared: &Arc<SharedNodeState>,
    tasks: &mut JoinSet<()>,
    stop: &CancellationToken,
) -> Result<(), ServeError> {
    for listener in &shared.config.unix_listeners {
        let path = listener.socket.path.display();
        let socket = unix::bind(&listener.socket)
            .await
            .map_err(|source| ServeError::Listen {
                address: path.to_string(),
                source,
            })?;
        tracing::info!(%path, "listening");

        let node = Arc::new(NodePort(Arc::clone(shared)));
        let settings = listener_settings(&shared.config, &listener.http, &shared.limits);
        tasks.spawn(listen::serve(
            socket,
            path.to_string(),
            listener.http.clone(),
            None,
            Service::client_api_with_options(
                node,
                settings,
                listener.http.api_options.clone(),
                node_api_options(&shared.config),
            ),
            shared.stop_requested.clone(),
            stop.clone(),
        ));
    }
    Ok(())
}

/// Binds each KMIP listener and spawns it into `tasks`.
async fn start_kmip_listeners(
    shared: &Arc<SharedNodeState>,
    tasks: &mut JoinSet<()>,
    stop: &CancellationToken,
) -> Result<(), ServeError> {
    for listener in &shared.config.kmip_listeners {
        let address = listener.address;
        let socket = kmip::bind(listener)
            .await
            .map_err(|source| ServeError::Listen {
                address: address.to_string(),
                source,
            })?;
        tracing::info!(%address, "listening for KMIP");

        let service = KmipService::new(
            Arc::new(NodePort(Arc::clone(shared))),
            &listener.mount,
            shared.limits.clone(),
            node_api_options(&shared.config),
        );
        tasks.spawn(kmip::serve(socket, listener.clone(), service, stop.clone()));
    }
    Ok(())
}

/// The phase that `sys/seal-status` reports until the data directory has been opened, which takes a
/// while after a crash.
fn initial_phase(config: &ServerConfig) -> NodePhase {
    let dir = &config.storage.path;
    // After an interrupted join, or after leaving, a node may have a `seal.json` without being a
    // member. The lifecycle task reports files that do not parse.
    let is_member = matches!(RaftIdentity::load(dir), Ok(Some(_)))
        && matches!(leave::has_left(dir), Ok(false))
        && matches!(self_init::markers::is_unfinished(dir), Ok(false));
    match SealBundle::load_file(dir) {
        Ok(Some(bundle)) if is_member => NodePhase::Sealed {
            config: bundle.config,
            reason: shared::STARTING_MESSAGE.to_owned(),
            unseal_failed: false,
        },
        Ok(_) | Err(_) => NodePhase::Starting,
    }
}

/// The first SIGTERM or SIGINT starts a graceful shutdown, and a second exits immediately. SIGHUP
/// reloads the TLS certificates and reopens the log and audit files.
async fn watch_signals(
    stop: CancellationToken,
    certificates: Vec<Arc<ReloadableTls>>,
    shared: Arc<SharedNodeState>,
) {
    let (Ok(mut term), Ok(mut int), Ok(mut hup)) = (
        signal(SignalKind::terminate()),
        signal(SignalKind::interrupt()),
        signal(SignalKind::hangup()),
    ) else {
        tracing::error!("signal handlers could not be installed; stop the node with SIGKILL");
        return;
    };

    // Report readiness only once the handlers are installed, because the service manager may
    // respond with a signal.
    systemd::notify_ready().await;
    loop {
        tokio::select! {
            _ = hup.recv() => {
                let is_running = !stop.is_cancelled();
                if is_running {
                    systemd::notify_reloading().await;
                }
                strongroom_telemetry::log_file::reopen();
                for certificate in &certificates {
                    certificate.reload(TlsReloadTrigger::Signal).await;
                }
                if let Some(core) = shared.unsealed().and_then(|unsealed| unsealed.core()) {
                    core.audit().reopen().await;
                }
                if is_running {
                    systemd::notify_ready().await;
                }
                continue;
            }
            _ = term.recv() => {}
            _ = int.recv() => {}
        }

        if stop.is_cancelled() {
            tracing::warn!("received a second signal; exiting immediately");
            strongroom_base::process::exit(1);
        }
        tracing::info!("stopping");
        stop.cancel();
    }
}
