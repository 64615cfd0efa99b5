//! The helper process: supervises the module as a node would in-process, and reports its status to
//! the node.
//!
//! Invariant: the node receives a change of health or keys before the response to the request that
//! caused it.
//!
//! To *plan* a key is to select it without changing the HSM. To *establish* it is to generate or
//! adopt it, and create its canary. A *seed* is random bytes from the HSM, for entropy
//! augmentation.

use std::{
    fs,
    io::{self, Write as _},
    net::Shutdown,
    os::{fd::AsFd as _, unix::net::UnixStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::wire::{
    self, HelperMessage, HelperRequest, HelperResponse, HelperStartup, ModuleKeyRecords,
};
use crate::{
    blob::{SealCipher, SealKeyUse},
    error::{HsmError, HsmFault, SealHealth},
    pkcs11::{config::HsmConfig, keys::find::KeySearch, supervisor::local::InProcessModule},
    secret::SecretBytes,
    sync::lock,
};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// The helper is replaced if its module was connected and has then been down for this many call
/// deadlines: it may have exhausted a resource that C_Finalize does not release.
const MAX_OUTAGE_DEADLINE_FACTOR: u32 = 30;

/// Serves the node whose socket is standard input, until the node closes it. The process should
/// then exit without running the module's exit handlers, because a call may still be running in the
/// module.
///
/// # Errors
/// If standard input is not a node's socket, or a thread cannot be started.
pub fn serve() -> io::Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let (startup, pin) = wire::receive::<HelperStartup<HsmConfig>>(&socket)?;
    let pin = std::str::from_utf8(&pin).map_err(io::Error::other)?.into();
    let node = Arc::new(NodeSocket {
        socket: Mutex::new(socket.try_clone()?),
        reported_interruptions: AtomicU64::new(0),
    });
    let pinned = startup.pinned.map(ModuleKeyRecords::into_config);
    let seed_target = Arc::clone(&node);
    let seed_sink = Arc::new(move |seed: &[u8]| seed_target.send(|| HelperMessage::Seed, seed));
    let module = InProcessModule::start(Arc::new(startup.config), pin, pinned, seed_sink)
        .map_err(io::Error::other)?;

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_time()
        .build()?;
    runtime.spawn(heartbeat(
        module.clone(),
        Arc::clone(&node),
        startup.max_memory,
    ));

    let read_error = loop {
        let ((id, request), secret) = match wire::receive::<(u64, HelperRequest)>(&socket) {
            Ok(frame) => frame,
            Err(error) => break error,
        };
        let module = module.clone();
        let node = Arc::clone(&node);
        // The node bounds the number of requests, and each has a deadline.
        runtime.spawn(async move {
            let (response, secret) = match handle_request(&module, request, secret).await {
                Ok((response, secret)) => (Ok(response), secret),
                Err(error) => (Err(error), None),
            };
            if matches!(response, Err(_) | Ok(HelperResponse::Opened(_)))
                || node.has_unreported_interruption(&module)
            {
                node.send_status(&module);
            }
            node.send(
                || HelperMessage::Response(id, response),
                secret.as_deref().unwrap_or_default(),
            );
        });
    };

    runtime.block_on(module.shutdown());
    runtime.shutdown_background();
    if matches!(
        read_error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
    ) {
        Ok(())
    } else {
        Err(read_error)
    }
}

/// The helper's end of the socket to the node.
struct NodeSocket {
    socket: Mutex<UnixStream>,
    /// The module's number of interruptions in the last status.
    reported_interruptions: AtomicU64,
}

impl NodeSocket {
    /// Builds the message while it holds the lock, so that an older status cannot overtake a newer
    /// one.
    fn send(&self, build_message: impl FnOnce() -> HelperMessage, secret: &[u8]) {
        let mut socket = lock(&self.socket);
        let frame = wire::encode_message(&build_message(), secret);
        if let Err(error) = frame.and_then(|frame| socket.write_all(&frame)) {
            tracing::debug!(%error, "the node closed the connection to the helper process");
            // Makes `serve` return. Fails if the socket is already closed.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }

    fn send_status(&self, module: &InProcessModule) {
        let shared = module.shared();
        let status = || {
            let interruptions = shared.interruptions();
            let reported = self
                .reported_interruptions
                .swap(interruptions, Ordering::SeqCst);
            HelperMessage::Status {
                health: shared.health(),
                keys: module.keys(),
                failed_proof: shared.has_failed_proof(),
                connection_error: lock(&shared.connection_error).clone(),
                encryption_failure: shared.encryption_probe.failure(),
                was_interrupted: reported != interruptions,
            }
        };
        self.send(status, &[]);
    }

    fn has_unreported_interruption(&self, module: &InProcessModule) -> bool {
        self.reported_interruptions.load(Ordering::SeqCst) != module.shared().interruptions()
    }
}

async fn handle_request(
    module: &InProcessModule,
    request: HelperRequest,
    secret: SecretBytes,
) -> Result<(HelperResponse, Option<SecretBytes>), HsmError> {
    let response = match request {
        HelperRequest::Plan(spec) => HelperResponse::Key(Box::new(module.plan(spec).await?)),
        HelperRequest::Establish(request) => {
            HelperResponse::Established(Box::new(module.establish(*request).await?))
        }
        HelperRequest::RemoveUnusedKeys { attempt, kept } => {
            let kept = kept.map(|key| *key);
            HelperResponse::Warnings(module.remove_unused_keys(attempt, kept).await?)
        }
        HelperRequest::KeepGeneratedKeys { attempt } => {
            module.keep_generated_keys(attempt).await?;
            HelperResponse::Done
        }
        HelperRequest::Weaknesses(version) => {
            HelperResponse::Warnings(module.weaknesses(version).await?)
        }
        HelperRequest::Capabilities(version) => {
            HelperResponse::Capabilities(module.capabilities(version).await?)
        }
        HelperRequest::Managed(operation) => {
            let output = module.run_managed(operation, secret).await?;
            return Ok((HelperResponse::Managed, Some(output)));
        }
        HelperRequest::Open {
            keys,
            search_even_if_pinned,
        } => {
            let search = if search_even_if_pinned {
                KeySearch::Always
            } else {
                KeySearch::UnlessPinned
            };
            module.open(&keys.clone().into_config(), search).await?;
            HelperResponse::Opened(keys)
        }
        HelperRequest::Inspect { keys, version } => {
            let inspection = module.inspect_key(keys.into_config(), version).await?;
            HelperResponse::Inspection(Box::new(inspection))
        }
        HelperRequest::DuplicateLabels { keys, version } => {
            HelperResponse::Labels(module.duplicate_labels(keys.into_config(), version).await?)
        }
        HelperRequest::CheckRestart(keys) => {
            module.check_restart(keys.into_config()).await?;
            HelperResponse::Done
        }
        HelperRequest::ReinitializeOnNextOpen => {
            module.reinitialize_on_next_open();
            HelperResponse::Done
        }
        HelperRequest::Find { keys, version } => {
            with_key(module, Some(keys), SealKeyUse::Decrypt(version), |_| Ok(())).await?;
            HelperResponse::Done
        }
        HelperRequest::Encrypt {
            unpinned,
            version,
            is_chunk,
            aad,
        } => {
            let key_use = if is_chunk {
                SealKeyUse::EncryptChunk(version)
            } else {
                SealKeyUse::Encrypt(version)
            };
            let encrypted = with_key(module, unpinned, key_use, move |key| {
                key.encrypt(&aad, &secret)
            });
            HelperResponse::Encrypted(encrypted.await?)
        }
        HelperRequest::Decrypt {
            unpinned,
            version,
            is_chunk,
            aad,
            encrypted,
        } => {
            let key_use = if is_chunk {
                SealKeyUse::DecryptChunk(version)
            } else {
                SealKeyUse::Decrypt(version)
            };
            let plaintext = with_key(module, unpinned, key_use, move |key| {
                key.decrypt(&aad, encrypted.as_ref())
            });
            return Ok((HelperResponse::Plaintext, Some(plaintext.await?)));
        }
    };

    Ok((response, None))
}

/// Runs `work` with a key of the `unpinned` records or, for `None`, with one that is pinned (open
/// on the connection).
async fn with_key<T, F>(
    module: &InProcessModule,
    unpinned: Option<ModuleKeyRecords>,
    key_use: SealKeyUse,
    work: F,
) -> Result<T, HsmError>
where
    T: Send + 'static,
    F: FnMut(&dyn SealCipher) -> Result<T, HsmFault> + Send + 'static,
{
    match unpinned {
        Some(keys) => {
            module
                .with_unpinned_key(keys.into_config(), key_use, work)
                .await
        }
        None => module.with_key(key_use, work).await,
    }
}

async fn heartbeat(module: InProcessModule, node: Arc<NodeSocket>, max_memory_bytes: u64) {
    let mut health = module.subscribe();
    let mut was_connected = false;
    loop {
        was_connected |= *health.borrow_and_update() == SealHealth::Ok;
        node.send_status(&module);
        if let Some(reason) = restart_reason(&module, was_connected, max_memory_bytes) {
            node.send(|| HelperMessage::RestartRequired(reason.to_owned()), &[]);
        }
        // Report again after a health change or after the interval, whichever comes first.
        let _ = tokio::time::timeout(HEARTBEAT_INTERVAL, health.changed()).await;
    }
}

/// Returns why this helper must be replaced, or `None` if it can keep running or a login is
/// pending.
fn restart_reason(
    module: &InProcessModule,
    was_connected: bool,
    max_memory_bytes: u64,
) -> Option<&'static str> {
    let shared = module.shared();
    let max_outage = shared
        .config
        .call_deadline
        .saturating_mul(MAX_OUTAGE_DEADLINE_FACTOR);
    let is_outage_too_long =
        matches!(shared.health(), SealHealth::Down { since, .. } if since.elapsed() > max_outage);
    if shared.is_login_pending() {
        None
    } else if shared.has_hung_call() {
        Some("hangs in a call")
    } else if anonymous_rss_bytes().is_some_and(|bytes| bytes > max_memory_bytes) {
        Some("exceeded helper_max_memory_mb")
    } else if was_connected && is_outage_too_long {
        Some("cannot reconnect to the HSM")
    } else {
        None
    }
}

/// Returns the size of the resident memory that is not backed by a file.
fn anonymous_rss_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib.saturating_mul(1024))
}
