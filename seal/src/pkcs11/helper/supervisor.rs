//! The node's thread that starts a helper process, reads its messages, and replaces it when it
//! exits, reports a fault or stops responding.
//!
//! Invariants
//! - When a helper is lost, the health becomes `Down`, which rejects new calls, before the callers
//!   in flight get their errors.
//! - Callers never write to the socket. A helper that does not read blocks only the writer thread,
//!   until it is killed.

use std::{
    collections::HashMap,
    io::{self, Write as _},
    net::Shutdown,
    os::{
        fd::OwnedFd,
        unix::{net::UnixStream, process::CommandExt as _},
    },
    process::Command,
    sync::{Arc, Condvar, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use tokio::sync::watch;

use super::wire::{
    self, HelperMessage, HelperRequest, HelperResponse, HelperStartup, ModuleKeyRecords,
};
use crate::{
    entropy,
    error::{HsmError, SealHealth, shutting_down, unavailable},
    pkcs11::supervisor::encryption_probe::EncryptionFailure,
    pkcs11::{
        config::{HsmConfig, HsmHelperConfig},
        keys::crypto::SealKeyDescriptor,
        supervisor::{local::QUEUE_CAPACITY, metrics},
    },
    secret::{SecretBytes, SecretString},
    sync::lock,
};

const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The backoff is reset after a helper has run for this long.
const STABLE_UPTIME: Duration = Duration::from_secs(60);
/// A helper counts as unresponsive only after at least this much silence, even with a short call
/// deadline, because a busy machine may not schedule it.
const MIN_READ_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) type HelperCallResult = Result<(HelperResponse, SecretBytes), HsmError>;

/// The state shared by callers and the supervisor thread.
pub(super) struct HelperLink {
    pub(super) config: Arc<HsmConfig>,
    pub(super) health: watch::Sender<SealHealth>,
    state: Mutex<HelperLinkState>,
    stopped: Condvar,
}

#[derive(Default)]
struct HelperLinkState {
    /// Sends frames to the current helper, which exits when this is dropped.
    frame_sender: Option<mpsc::SyncSender<SecretBytes>>,
    in_flight: HashMap<u64, mpsc::SyncSender<HelperCallResult>>,
    last_request_id: u64,
    /// The keys in the helper's last status.
    keys: Vec<SealKeyDescriptor>,
    /// The records of the keys that were last opened, which a replacement helper must find and
    /// prove.
    pinned_records: Option<ModuleKeyRecords>,
    /// Whether the helper's last connection attempt found the key missing or not the cluster's.
    has_failed_proof: bool,
    connection_error: Option<HsmError>,
    encryption_failure: Option<EncryptionFailure>,
    is_stopping: bool,
}

impl HelperLink {
    pub(super) fn new(config: Arc<HsmConfig>) -> Self {
        Self {
            config,
            health: watch::Sender::new(SealHealth::Connecting),
            state: Mutex::default(),
            stopped: Condvar::new(),
        }
    }

    pub(super) fn keys(&self) -> Vec<SealKeyDescriptor> {
        lock(&self.state).keys.clone()
    }

    pub(super) fn has_failed_proof(&self) -> bool {
        lock(&self.state).has_failed_proof
    }

    pub(super) fn connection_error(&self) -> Option<HsmError> {
        lock(&self.state).connection_error.clone()
    }

    pub(super) fn encryption_failure(&self) -> Option<EncryptionFailure> {
        lock(&self.state).encryption_failure.clone()
    }

    /// Sends `request` and blocks until the helper responds or `deadline` passes.
    pub(super) fn send_request(
        &self,
        request: &HelperRequest,
        secret: &[u8],
        deadline: Instant,
    ) -> HelperCallResult {
        let started = Instant::now();
        let remaining = deadline
            .checked_duration_since(started)
            .ok_or(HsmError::Timeout)?;

        let (reply, receiver) = mpsc::sync_channel(1);
        let id = {
            let mut state = lock(&self.state);
            state.last_request_id += 1;
            let id = state.last_request_id;
            // A request that exceeds the frame limit counts as invalid input: no genuine value or
            // ciphertext is that long.
            let frame = wire::encode(&(id, request), secret).map_err(|_| HsmError::Rejected)?;
            match state
                .frame_sender
                .as_ref()
                .map(|frames| frames.try_send(frame))
            {
                Some(Ok(())) => state.in_flight.insert(id, reply),
                Some(Err(mpsc::TrySendError::Full(_))) => return Err(HsmError::Overloaded),
                None if state.is_stopping => return Err(shutting_down()),
                Some(Err(mpsc::TrySendError::Disconnected(_))) | None => {
                    return Err(helper_lost_error());
                }
            };
            id
        };

        let outcome = match receiver.recv_timeout(remaining) {
            Ok(outcome) => outcome,
            Err(mpsc::RecvTimeoutError::Timeout) => Err(HsmError::Timeout),
            Err(mpsc::RecvTimeoutError::Disconnected) => Err(helper_lost_error()),
        };
        lock(&self.state).in_flight.remove(&id);
        metrics::record_call(started.elapsed(), &outcome);
        outcome
    }

    /// Makes the helper shut down cleanly, and prevents a restart.
    pub(super) fn stop(&self) {
        let mut state = lock(&self.state);
        state.is_stopping = true;
        state.frame_sender = None;
        self.stopped.notify_all();
    }

    /// Keeps a helper running until [`HelperLink::stop`].
    pub(super) fn supervise(&self, helper: &HsmHelperConfig, pin: &SecretString) {
        let restarts = metrics::helper_restarts();
        let mut backoff = INITIAL_BACKOFF;
        while !lock(&self.state).is_stopping {
            let started = Instant::now();
            let reason = self.run_helper(helper, pin).unwrap_or_else(|error| {
                let reason = format!("cannot be started: {error}");
                self.mark_helper_lost(&reason);
                reason
            });
            if lock(&self.state).is_stopping {
                return;
            }

            tracing::warn!("the HSM's helper process {reason}; starting another");
            restarts.increment(1);
            if started.elapsed() > STABLE_UPTIME {
                backoff = INITIAL_BACKOFF;
            }
            drop(
                self.stopped
                    .wait_timeout_while(lock(&self.state), backoff, |state| !state.is_stopping),
            );
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    /// Runs one helper process until it exits or must be replaced. Returns the reason.
    fn run_helper(&self, helper: &HsmHelperConfig, pin: &SecretString) -> io::Result<String> {
        let (socket, helper_socket) = UnixStream::pair()?;
        let read_timeout = self
            .config
            .call_deadline
            .saturating_mul(2)
            .max(MIN_READ_TIMEOUT);
        socket.set_read_timeout(Some(read_timeout))?;

        let startup = HelperStartup {
            config: &*self.config,
            pinned: lock(&self.state).pinned_records.clone(),
            max_memory: helper.max_memory,
        };
        let frame_sender = spawn_writer(
            socket.try_clone()?,
            wire::encode(&startup, pin.expose().as_bytes())?,
        )?;

        let mut child = Command::new(&helper.program)
            .arg0("strongroom")
            .args(&helper.arguments)
            .stdin(OwnedFd::from(helper_socket))
            // Keep Ctrl-C from the helper: the node needs the HSM while it shuts down.
            .process_group(0)
            .spawn()?;
        tracing::info!(pid = child.id(), "the HSM's helper process has started");
        {
            let mut state = lock(&self.state);
            state.frame_sender = (!state.is_stopping).then_some(frame_sender);
        }

        let reason = self.read_messages(&socket);
        self.mark_helper_lost(&reason);
        child.kill()?;
        // If a driver blocks the helper in the kernel, wait for it: further helpers would only pile
        // up. Calls are rejected meanwhile.
        let status = child.wait()?;
        // Unblocks the writer even if a child of the helper still holds the other end.
        socket.shutdown(Shutdown::Both)?;
        Ok(format!("{reason} ({status})"))
    }

    /// Handles messages until the helper must be replaced. Returns the reason.
    fn read_messages(&self, socket: &UnixStream) -> String {
        let error = loop {
            match wire::receive_message(socket) {
                Ok((
                    HelperMessage::Status {
                        health,
                        keys,
                        failed_proof,
                        connection_error,
                        encryption_failure,
                        was_interrupted,
                    },
                    _,
                )) => {
                    lock(&self.state).connection_error = connection_error;
                    lock(&self.state).encryption_failure = encryption_failure;
                    if was_interrupted {
                        self.health.send_modify(|_| {});
                    }
                    lock(&self.state).has_failed_proof = failed_proof;
                    if let Some(keys) = keys {
                        lock(&self.state).keys = keys;
                    }
                    // `Connecting` makes callers wait, which they should do only for the first
                    // helper. While a replacement connects, the health stays `Down` and calls fail
                    // at once.
                    if health != SealHealth::Connecting {
                        self.set_health(health);
                    }
                }
                Ok((HelperMessage::Response(id, response), secret)) => {
                    let mut state = lock(&self.state);
                    if let Ok(HelperResponse::Opened(keys)) = &response {
                        state.pinned_records = Some(keys.clone());
                    }
                    if let Some(caller) = state.in_flight.remove(&id) {
                        // The caller may have just timed out.
                        let _ = caller.try_send(response.map(|response| (response, secret)));
                    }
                }
                Ok((HelperMessage::Seed, seed)) => entropy::add_seed(&seed),
                Ok((HelperMessage::RestartRequired(reason), _)) => return reason,
                Err(error) => break error.kind(),
            }
        };

        let reason = if error == io::ErrorKind::WouldBlock {
            "stopped responding"
        } else if error == io::ErrorKind::InvalidData {
            "sent a malformed message"
        } else {
            "exited"
        };
        reason.to_owned()
    }

    fn mark_helper_lost(&self, reason: &str) {
        self.set_health(SealHealth::Down {
            since: Instant::now(),
            why: format!("its helper process {reason}; see the log if this persists"),
        });
        let mut state = lock(&self.state);
        state.frame_sender = None;
        state.in_flight.clear();
    }

    /// Does not log the change, because the helper already does.
    fn set_health(&self, new: SealHealth) {
        self.health.send_if_modified(|health| {
            let new = new.keeping_outage_start(health);
            std::mem::replace(health, new) != *health
        });
    }
}

/// Starts a thread that writes `first_frame` and then each frame sent to the returned channel. When
/// the sender is dropped, the thread shuts down the write half of the socket.
fn spawn_writer(
    mut socket: UnixStream,
    first_frame: SecretBytes,
) -> io::Result<mpsc::SyncSender<SecretBytes>> {
    let (sender, frames) = mpsc::sync_channel(QUEUE_CAPACITY);
    let write = move || {
        let written = std::iter::once(first_frame)
            .chain(frames)
            .try_for_each(|frame| socket.write_all(&frame));
        if let Err(error) = written.and(socket.shutdown(Shutdown::Write)) {
            tracing::debug!(%error, "the HSM's helper process closed the connection");
        }
    };
    thread::Builder::new()
        .name("hsm-writer".to_owned())
        .spawn(write)?;
    Ok(sender)
}

fn helper_lost_error() -> HsmError {
    unavailable("its helper process is being replaced; try again")
}
