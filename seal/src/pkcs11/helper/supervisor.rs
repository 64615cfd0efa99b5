//! The node's thread that starts a helper, reads what it says, and replaces it when it ends, is unfit or falls silent.
//!
//! Invariants
//! - The breaker opens before callers learn that a call was lost.
//! - Callers never write to the socket: a helper that does not read holds up one thread, until it is killed.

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

use super::wire::{self, Answer, Pinned, Report, Request, Start};
use crate::{
    entropy,
    error::{Health, HsmError, stopping, unavailable},
    pkcs11::{
        config::{Helper, HsmConfig},
        keys::crypto::KeyShape,
        supervisor::{local::QUEUE, metrics},
    },
    secret::{SecretBytes, SecretString},
    sync::lock,
};

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// After a helper that has lived so long, the pauses begin anew.
const STABLE: Duration = Duration::from_secs(60);
/// However short the deadline is, a busy machine may keep a helper from running.
const LEAST_SILENCE: Duration = Duration::from_secs(5);

pub(super) type Outcome = Result<(Answer, SecretBytes), HsmError>;

/// What callers and the supervisor share.
pub(super) struct Link {
    pub(super) config: Arc<HsmConfig>,
    pub(super) health: watch::Sender<Health>,
    state: Mutex<State>,
    stopped: Condvar,
}

#[derive(Default)]
struct State {
    /// To the current helper, which ends when this is dropped.
    frames: Option<mpsc::SyncSender<SecretBytes>>,
    waiting: HashMap<u64, mpsc::SyncSender<Outcome>>,
    last_id: u64,
    /// As last reported.
    keys: Vec<KeyShape>,
    pinned: Option<Pinned>,
    failed_proof: bool,
    stop: bool,
}

impl Link {
    pub(super) fn new(config: Arc<HsmConfig>) -> Self {
        Self {
            config,
            health: watch::Sender::new(Health::Connecting),
            state: Mutex::default(),
            stopped: Condvar::new(),
        }
    }

    pub(super) fn keys(&self) -> Vec<KeyShape> {
        lock(&self.state).keys.clone()
    }

    pub(super) fn has_failed_proof(&self) -> bool {
        lock(&self.state).failed_proof
    }

    /// Blocks until the helper has answered, not beyond `until`.
    pub(super) fn ask(&self, request: &Request, secret: &[u8], until: Instant) -> Outcome {
        let began = Instant::now();
        let left = until
            .checked_duration_since(began)
            .ok_or(HsmError::Timeout)?;
        let (reply, answer) = mpsc::sync_channel(1);
        let id = {
            let mut state = lock(&self.state);
            state.last_id += 1;
            let id = state.last_id;
            // Only a ciphertext that no HSM has made is too long.
            let frame = wire::encode(&(id, request), secret).map_err(|_| HsmError::Rejected)?;
            match state.frames.as_ref().map(|frames| frames.try_send(frame)) {
                Some(Ok(())) => state.waiting.insert(id, reply),
                Some(Err(mpsc::TrySendError::Full(_))) => return Err(HsmError::Overloaded),
                None if state.stop => return Err(stopping()),
                Some(Err(mpsc::TrySendError::Disconnected(_))) | None => return Err(lost()),
            };
            id
        };
        let outcome = match answer.recv_timeout(left) {
            Ok(outcome) => outcome,
            Err(mpsc::RecvTimeoutError::Timeout) => Err(HsmError::Timeout),
            Err(mpsc::RecvTimeoutError::Disconnected) => Err(lost()),
        };
        lock(&self.state).waiting.remove(&id);
        metrics::called(began.elapsed(), &outcome);
        outcome
    }

    /// Has the helper end in order, and no other start.
    pub(super) fn stop(&self) {
        let mut state = lock(&self.state);
        state.stop = true;
        state.frames = None;
        self.stopped.notify_all();
    }

    /// Keeps a helper running until [`Link::stop`].
    pub(super) fn supervise(&self, helper: &Helper, pin: &SecretString) {
        let restarts = metrics::helper_restarts();
        let mut pause = FIRST_PAUSE;
        while !lock(&self.state).stop {
            let began = Instant::now();
            let why = self.run(helper, pin).unwrap_or_else(|error| {
                let why = format!("cannot be started: {error}");
                self.lose(&why);
                why
            });
            if lock(&self.state).stop {
                return;
            }
            tracing::warn!("the HSM's helper process {why}; starting another");
            restarts.increment(1);
            if began.elapsed() > STABLE {
                pause = FIRST_PAUSE;
            }
            drop(
                self.stopped
                    .wait_timeout_while(lock(&self.state), pause, |state| !state.stop),
            );
            pause = LONGEST_PAUSE.min(pause * 2);
        }
    }

    /// The life of one helper; says how it ended.
    fn run(&self, helper: &Helper, pin: &SecretString) -> io::Result<String> {
        let (socket, theirs) = UnixStream::pair()?;
        let silence = self
            .config
            .call_deadline
            .saturating_mul(2)
            .max(LEAST_SILENCE);
        socket.set_read_timeout(Some(silence))?;
        let start = Start {
            config: &*self.config,
            pinned: lock(&self.state).pinned.clone(),
            max_memory: helper.max_memory,
        };
        let frames = writer(
            socket.try_clone()?,
            wire::encode(&start, pin.expose().as_bytes())?,
        )?;
        let mut child = Command::new(&helper.program)
            .arg0("strongroom")
            .args(&helper.arguments)
            .stdin(OwnedFd::from(theirs))
            // Ctrl-C is for the node, which needs the HSM while it stops.
            .process_group(0)
            .spawn()?;
        tracing::info!(pid = child.id(), "the HSM's helper process has started");
        {
            let mut state = lock(&self.state);
            state.frames = (!state.stop).then_some(frames);
        }
        let why = self.listen(&socket);
        self.lose(&why);
        child.kill()?;
        // One that a driver holds in the kernel is waited for: more of them would only pile up. Callers are refused meanwhile.
        let status = child.wait()?;
        // Frees the writer even if a child of the helper still has the other end.
        socket.shutdown(Shutdown::Both)?;
        Ok(format!("{why} ({status})"))
    }

    /// Reads until the helper must go, and says why.
    fn listen(&self, socket: &UnixStream) -> String {
        let error = loop {
            match wire::receive(socket) {
                Ok((
                    Report::Status {
                        health,
                        keys,
                        failed_proof,
                    },
                    _,
                )) => {
                    // A new helper does not know of its predecessor's failure.
                    if failed_proof || health == Health::Ok {
                        lock(&self.state).failed_proof = failed_proof;
                    }
                    if let Some(keys) = keys {
                        lock(&self.state).keys = keys;
                    }
                    // Callers wait for the first connection only; after a loss they are refused at once.
                    if health != Health::Connecting {
                        self.set_health(health);
                    }
                }
                Ok((Report::Answer(id, answer), secret)) => {
                    let mut state = lock(&self.state);
                    if let Ok(Answer::Opened(keys)) = &answer {
                        state.pinned = Some(keys.clone());
                    }
                    if let Some(caller) = state.waiting.remove(&id) {
                        // The caller may just have given up.
                        let _ = caller.try_send(answer.map(|answer| (answer, secret)));
                    }
                }
                Ok((Report::Seed, seed)) => entropy::add(&seed),
                Ok((Report::Unfit(why), _)) => return why,
                Err(error) => break error.kind(),
            }
        };
        let why = if error == io::ErrorKind::WouldBlock {
            "stopped responding"
        } else if error == io::ErrorKind::InvalidData {
            "sent a malformed message"
        } else {
            "exited"
        };
        why.to_owned()
    }

    fn lose(&self, why: &str) {
        self.set_health(Health::Down {
            since: Instant::now(),
            why: format!("its helper process {why}; see the log if this persists"),
        });
        let mut state = lock(&self.state);
        state.frames = None;
        state.waiting.clear();
    }

    /// Not logged here: the helper does that.
    fn set_health(&self, new: Health) {
        self.health.send_if_modified(|health| {
            let new = new.after(health);
            std::mem::replace(health, new) != *health
        });
    }
}

/// A thread that writes `first` and what is sent to it; when no more can come, it closes its direction of the socket.
fn writer(mut socket: UnixStream, first: SecretBytes) -> io::Result<mpsc::SyncSender<SecretBytes>> {
    let (sender, frames) = mpsc::sync_channel(QUEUE);
    let write = move || {
        let written = std::iter::once(first)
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

fn lost() -> HsmError {
    unavailable("its helper process is being replaced; try again")
}
