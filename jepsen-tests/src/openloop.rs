//! An open-loop load that sends requests on a fixed schedule, to measure what users see during
//! failover.
//!
//! Each request has a due time, from which its latency is measured. A slow response that delays the
//! client's next request therefore counts against that request too.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use serde_json::json;

use crate::{
    client::{Client, Session},
    machine::wait_for,
};

/// One request.
#[derive(Clone, Debug)]
pub struct Request {
    /// The node or load balancer it was sent to.
    pub to: SocketAddr,
    /// Whether the request was a write.
    pub write: bool,
    /// When it should have been sent.
    pub due: Instant,
    /// When it was sent.
    pub sent: Instant,
    /// When the response arrived or the attempt failed.
    pub ended: Instant,
    /// The error or unexpected response, if the request failed.
    pub failed: Option<String>,
}

/// A running set of clients.
pub struct OpenLoop {
    stop: Arc<AtomicBool>,
    /// Requests that each client has finished.
    finished: Vec<Arc<AtomicU64>>,
    threads: Vec<JoinHandle<Vec<Request>>>,
}

impl OpenLoop {
    /// Starts the load. Each of `clients` sends one request per `interval` to its register below
    /// `mount`, alternating writes and reads.
    #[must_use]
    pub fn start(clients: Vec<Client>, mount: &str, interval: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let count = u32::try_from(clients.len()).unwrap_or(u32::MAX);
        let begin = Instant::now();
        let finished: Vec<Arc<AtomicU64>> = clients.iter().map(|_| Arc::default()).collect();
        let threads = clients
            .into_iter()
            .zip(finished.iter().cloned())
            .zip(0..)
            .map(|((client, finished), number)| {
                let stop = Arc::clone(&stop);
                let mount = mount.to_owned();
                // Spread evenly over the interval.
                let first = begin + interval * number / count;
                thread::spawn(move || {
                    work(&stop, &finished, client, &mount, number, first, interval)
                })
            })
            .collect();
        Self {
            stop,
            finished,
            threads,
        }
    }

    /// Waits until every client has finished `count` more requests, with whatever outcome.
    pub fn wait_requests(&self, count: u64) {
        let finished = || self.finished.iter().map(|one| one.load(Ordering::Relaxed));
        let wanted: Vec<u64> = finished().map(|now| now + count).collect();
        wait_for("requests of every client", Duration::from_secs(120), || {
            finished()
                .zip(&wanted)
                .all(|(now, wanted)| now >= *wanted)
                .then_some(())
        });
    }

    /// Stops the clients and returns all requests, ordered by due time.
    ///
    /// # Panics
    /// If a client has panicked.
    #[must_use]
    pub fn stop(self) -> Vec<Request> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all: Vec<Request> = self
            .threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("a client of the load"))
            .collect();
        all.sort_by_key(|request| request.due);
        all
    }
}

fn work(
    stop: &AtomicBool,
    finished: &AtomicU64,
    client: Client,
    mount: &str,
    number: u32,
    first: Instant,
    interval: Duration,
) -> Vec<Request> {
    let mut session = Session::new(client.clone());
    let mut requests = Vec::new();
    let mut due = first;
    let path = format!("/v1/{mount}/client-{number}");

    for round in 0u64.. {
        let wait = due.saturating_duration_since(Instant::now());
        thread::sleep(wait);
        if stop.load(Ordering::Relaxed) {
            break;
        }

        let write = round.is_multiple_of(2);
        let sent = Instant::now();
        let answer = if write {
            session.request("PUT", &path, Some(&json!({ "value": round })))
        } else {
            session.request("GET", &path, None)
        };
        let failed = match &answer {
            Ok(answer) if answer.status == if write { 204 } else { 200 } => None,
            Ok(answer) => Some(format!("{} {}", answer.status, answer.text().trim())),
            Err(error) => Some(error.to_string()),
        };
        if answer.is_err() {
            session = Session::new(client.clone());
        }

        requests.push(Request {
            to: client.addr(),
            write,
            due,
            sent,
            ended: Instant::now(),
            failed,
        });
        finished.fetch_add(1, Ordering::Relaxed);
        due += interval;
    }
    requests
}

/// The time from `event` to the first acknowledgment of a write that was sent after it.
#[must_use]
pub fn gap(requests: &[Request], event: Instant) -> Option<Duration> {
    let after =
        |request: &&Request| request.write && request.failed.is_none() && request.sent >= event;
    let first = requests
        .iter()
        .filter(after)
        .map(|request| request.ended)
        .min()?;
    Some(first - event)
}
