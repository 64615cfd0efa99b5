//! Concurrent writers whose history [`super::prefix`] can check, and the reading of what they
//! wrote.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::{Value, json};

use super::{
    as_root, describe, poll,
    prefix::{History, NEVER, State, Write},
    text,
};
use crate::{Client, Cluster, RequestError, client::Session};

/// KV mounts and their seal wrap modes.
const MOUNTS: [(&str, Option<&str>); 3] = [
    ("plain", None),
    ("wrapped", Some("envelope")),
    ("direct", Some("direct")),
];
/// A token is a key with this prefix, which has the value [`VALID`] until it is revoked.
const TOKEN: &str = "token/";
const VALID: &str = "valid";
const WRITERS: u64 = 3;
/// How many keys a writer may still change.
const OPEN_KEYS: usize = 6;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A writer's pause between requests, in milliseconds, while a fault runs. It keeps the state
/// small.
pub(super) const SLOW: u64 = 80;
/// The pause when writes should be in flight.
pub(super) const FAST: u64 = 10;

pub(super) fn mount(primary: &Cluster) {
    for (mount, mode) in MOUNTS {
        let body = json!({ "type": "kv", "seal_wrap": mode.is_some(), "seal_wrap_mode": mode.unwrap_or("default") });
        as_root(primary, &format!("sys/mounts/{mount}"), &body);
    }
}

struct Shared {
    history: Arc<Mutex<History>>,
    nodes: Vec<Client>,
    pause: AtomicU64,
    stop: AtomicBool,
}

/// Running writers. Dropping it waits for their last requests.
pub(super) struct Load {
    shared: Arc<Shared>,
    writers: Vec<JoinHandle<()>>,
}

impl Load {
    /// Each writer uses any node of `clusters`, and moves to another after a failure.
    pub(super) fn start(clusters: &[&Cluster], history: &Arc<Mutex<History>>, seed: u64) -> Self {
        let mut nodes = Vec::new();
        for cluster in clusters {
            let client = |node| cluster.client(node).with_timeout(REQUEST_TIMEOUT);
            nodes.extend((1..=cluster.len()).map(client));
        }
        let shared = Arc::new(Shared {
            history: Arc::clone(history),
            nodes,
            pause: AtomicU64::new(FAST),
            stop: AtomicBool::new(false),
        });
        let start = |number| {
            let writer = Writer {
                shared: Arc::clone(&shared),
                random: StdRng::seed_from_u64(seed.wrapping_add(number)),
                session: None,
                open: Vec::new(),
            };
            thread::spawn(move || writer.run())
        };
        let writers = (0..WRITERS).map(start).collect();
        Self { shared, writers }
    }

    pub(super) fn set_pause(&self, milliseconds: u64) {
        self.shared.pause.store(milliseconds, Ordering::Relaxed);
    }

    /// Waits until `count` more writes are acknowledged.
    pub(super) fn wait_for_writes(&self, count: u64) {
        let acknowledged = || self.shared.history.lock().unwrap().acknowledged;
        let target = acknowledged() + count;
        poll("acknowledged writes", || {
            match target.saturating_sub(acknowledged()) {
                0 => Ok(()),
                missing => Err(format!("{missing} of {count} are missing")),
            }
        });
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for writer in self.writers.drain(..) {
            let result = writer.join();
            assert!(result.is_ok() || thread::panicking(), "a writer panicked");
        }
    }
}

enum Outcome {
    Acknowledged(Value),
    Rejected,
    Unknown,
}

struct Writer {
    shared: Arc<Shared>,
    random: StdRng,
    session: Option<Session>,
    /// Keys that exist, and whose writes were all acknowledged.
    open: Vec<String>,
}

impl Writer {
    fn run(mut self) {
        while !self.shared.stop.load(Ordering::Relaxed) {
            self.step();
            let pause = self.shared.pause.load(Ordering::Relaxed);
            thread::sleep(Duration::from_millis(pause));
        }
    }

    fn step(&mut self) {
        if self.open.len() < OPEN_KEYS {
            match MOUNTS.get(self.random.random_range(0..=MOUNTS.len())) {
                Some((mount, _)) => self.put(format!("{mount}/{}", self.tick())),
                None => self.create_token(),
            }
            return;
        }
        let key = self.open.remove(self.random.random_range(0..OPEN_KEYS));
        match (self.random.random_range(0..4), key.strip_prefix(TOKEN)) {
            // The key stays as it is, so that no later write can hide the loss of this one.
            (0, _) => {}
            (_, Some(token)) => {
                let body = json!({ "token": token });
                self.write(&key, None, "PUT", "auth/token/revoke", Some(&body));
            }
            (1, None) => self.put(key.clone()),
            (_, None) => {
                self.write(&key, None, "DELETE", &key, None);
            }
        }
    }

    fn put(&mut self, key: String) {
        let value = format!("value {}", self.tick());
        let body = json!({ "value": value });
        if self.write(&key, Some(value), "PUT", &key, Some(&body)) {
            self.open.push(key);
        }
    }

    /// A token whose response is lost cannot be looked up, and is not recorded.
    fn create_token(&mut self) {
        let start = self.tick();
        let body = json!({ "policies": ["default"] });
        if let Outcome::Acknowledged(created) = self.send("PUT", "auth/token/create", Some(&body)) {
            let token = text(&created["auth"]["client_token"]).expect("a token");
            let key = format!("{TOKEN}{token}");
            self.record(&key, Some(VALID.to_owned()), start, self.tick());
            self.open.push(key);
        }
    }

    /// Sends and records a request that sets `key` to `value`. Returns whether it was acknowledged.
    fn write(
        &mut self,
        key: &str,
        value: Option<String>,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> bool {
        let start = self.tick();
        let end = match self.send(method, path, body) {
            Outcome::Acknowledged(_) => self.tick(),
            Outcome::Unknown => NEVER,
            Outcome::Rejected => return false,
        };
        self.record(key, value, start, end);
        end != NEVER
    }

    fn send(&mut self, method: &str, path: &str, body: Option<&Value>) -> Outcome {
        let mut session = self.session.take().unwrap_or_else(|| {
            Session::new(self.shared.nodes.choose(&mut self.random).unwrap().clone())
        });
        match session.request(method, &format!("/v1/{path}"), body) {
            Ok(response) if matches!(response.status, 200 | 204) => {
                self.session = Some(session);
                Outcome::Acknowledged(response.json())
            }
            Ok(response) if (400..500).contains(&response.status) => Outcome::Rejected,
            Err(RequestError::NotSent(_)) => Outcome::Rejected,
            Ok(_) | Err(RequestError::Unknown(_)) => Outcome::Unknown,
        }
    }

    fn tick(&self) -> u64 {
        self.shared.history.lock().unwrap().tick()
    }

    fn record(&self, key: &str, value: Option<String>, start: u64, end: u64) {
        let write = Write { value, start, end };
        self.shared.history.lock().unwrap().record(key, write);
    }
}

/// Reads every secret through `node`, and logs in with every token of `history`. No writer may use
/// that cluster meanwhile.
pub(super) fn read_state(cluster: &Cluster, node: usize, history: &History) -> State {
    let mut session = Session::new(cluster.client(node));
    let mut state = State::new();
    for (mount, _) in MOUNTS {
        let listed = read(&mut session, "LIST", mount, 404).unwrap_or_default();
        for name in listed["keys"].as_array().into_iter().flatten() {
            let key = format!("{mount}/{}", text(name).expect("a name"));
            if let Some(data) = read(&mut session, "GET", &key, 404) {
                state.insert(key, text(&data["value"]).unwrap_or_else(|error| error));
            }
        }
    }
    for key in history.keys() {
        if let Some(token) = key.strip_prefix(TOKEN) {
            session.act_as(cluster.anonymous(node).with_token(token));
            if read(&mut session, "GET", "auth/token/lookup-self", 403).is_some() {
                state.insert(key.clone(), VALID.to_owned());
            }
        }
    }
    state
}

/// `data` of the response, or `None` for the status `absent`.
fn read(session: &mut Session, method: &str, path: &str, absent: u16) -> Option<Value> {
    poll(&format!("a read of {path}"), || {
        match session.request(method, &format!("/v1/{path}"), None) {
            Ok(response) if response.status == 200 => Ok(Some(response.json()["data"].take())),
            Ok(response) if response.status == absent => Ok(None),
            Ok(response) => Err(describe(&response)),
            Err(error) => Err(error.to_string()),
        }
    })
}
