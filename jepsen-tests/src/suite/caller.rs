//! A client that records each request with its times and its outcome.
//!
//! Invariants
//! - An operation has *failed* only if it cannot have taken effect: it was not sent, or it was
//!   rejected with a 4xx.
//! - All times come from one monotonic clock, read before the first byte is sent and after the last
//!   byte is received.

use std::{
    fmt,
    sync::{Mutex, MutexGuard},
    time::Instant,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;

use super::{bugs::Saboteur, request::Request};
use crate::client::{Client, RequestError, Response, Session};

/// The outcome of an operation, as far as the client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The operation got a response that the workload understands.
    Ok,
    Failed,
    /// The operation may take effect at any later time, or never.
    Unknown,
}

/// One operation.
#[derive(Clone, Debug)]
pub(super) struct Event {
    /// The node that received the request; 0 is the load balancer.
    pub(super) node: usize,
    /// The operation's name, such as "read" or "revoke". Jepsen calls it the function.
    pub(super) f: &'static str,
    /// Operations on different keys are checked independently.
    pub(super) key: u64,
    pub(super) input: u64,
    /// The result, in a format that each workload defines. Empty unless the outcome is `Ok`.
    pub(super) output: Vec<u64>,
    /// Nanoseconds from the start of the run.
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) outcome: Outcome,
    pub(super) error: String,
}

impl Event {
    pub(super) fn is_ok(&self, f: &str) -> bool {
        self.f == f && self.outcome == Outcome::Ok
    }

    /// Whether this operation ended before `other` began.
    pub(super) fn precedes(&self, other: &Self) -> bool {
        self.end < other.start
    }

    /// Whether `other` may have observed the effect of this operation.
    pub(super) fn may_affect(&self, other: &Self) -> bool {
        self.outcome != Outcome::Failed && !other.precedes(self)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            node,
            f,
            key,
            input,
            output,
            outcome,
            error,
            ..
        } = self;
        let start = seconds(self.start);
        let end = seconds(self.end);
        write!(
            to,
            "{start:.4} to {end:.4} s, node {node}, key {key}: {f}({input}) {outcome:?} {output:?} {error}"
        )
    }
}

pub(super) fn seconds(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e9
}

/// The history of one workload, in the order in which operations ended.
pub(super) struct Journal {
    began: Instant,
    events: Mutex<Vec<Event>>,
}

impl Journal {
    pub(super) fn new() -> Self {
        Self {
            began: Instant::now(),
            events: Mutex::default(),
        }
    }

    /// Creates an empty journal with the same clock.
    pub(super) fn sibling(&self) -> Self {
        Self {
            began: self.began,
            ..Self::new()
        }
    }

    pub(super) fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    pub(super) fn events(&self) -> MutexGuard<'_, Vec<Event>> {
        self.events.lock().unwrap()
    }

    /// The number of successful operations that began after `since`.
    pub(super) fn served(&self, since: u64) -> usize {
        let events = self.events();
        let recent = events.iter().rev().take_while(|event| event.end > since);
        recent
            .filter(|event| event.start > since && event.outcome == Outcome::Ok)
            .count()
    }
}

/// A client of one node, with one request in flight at a time.
pub(super) struct Caller<'a> {
    pub(super) journal: &'a Journal,
    pub(super) node: usize,
    pub(super) random: StdRng,
    pub(super) saboteur: Option<Saboteur>,
    client: Client,
    session: Session,
}

impl<'a> Caller<'a> {
    pub(super) fn new(journal: &'a Journal, node: usize, client: Client, seed: u64) -> Self {
        Self {
            journal,
            node,
            random: StdRng::seed_from_u64(seed),
            saboteur: None,
            session: Session::new(client.clone()),
            client,
        }
    }

    /// A random number below `limit`.
    pub(super) fn below(&mut self, limit: u64) -> u64 {
        self.random.random_range(0..limit)
    }

    /// Sends `request` once and records it. `output` parses the status and body. If it returns
    /// `Some`, the operation succeeded and the body is returned.
    pub(super) fn call(
        &mut self,
        (f, key, input): (&'static str, u64, u64),
        request: Request,
        output: impl FnOnce(u16, &Value) -> Option<Vec<u64>>,
    ) -> Option<Value> {
        let start = self.journal.now();
        let answer = self.send(f, request);

        let body = answer.as_ref().map_or(Value::Null, Response::json);
        let output = answer
            .as_ref()
            .ok()
            .and_then(|answer| output(answer.status, &body));
        let (outcome, error) = match answer {
            Ok(_) if output.is_some() => (Outcome::Ok, String::new()),
            Ok(answer) => {
                let refused = (400..500).contains(&answer.status);
                let outcome = if refused {
                    Outcome::Failed
                } else {
                    Outcome::Unknown
                };
                (
                    outcome,
                    format!("{} {}", answer.status, answer.errors().join("; ")),
                )
            }
            Err(error @ RequestError::NotSent(_)) => (Outcome::Failed, error.to_string()),
            Err(error @ RequestError::Unknown(_)) => (Outcome::Unknown, error.to_string()),
        };

        let node = self.node;
        let output = output.unwrap_or_default();
        let mut events = self.journal.events();
        events.push(Event {
            node,
            f,
            key,
            input,
            output,
            start,
            end: self.journal.now(),
            outcome,
            error,
        });
        (outcome == Outcome::Ok).then_some(body)
    }

    /// Records an observation that was made outside the cluster.
    pub(super) fn note(&self, f: &'static str, key: u64, output: u64) {
        let mut events = self.journal.events();
        let now = self.journal.now();
        events.push(Event {
            node: self.node,
            f,
            key,
            input: 0,
            output: vec![output],
            start: now,
            end: now,
            outcome: Outcome::Ok,
            error: String::new(),
        });
    }

    fn send(&mut self, f: &str, request: Request) -> Result<Response, RequestError> {
        let mut send = |request: &Request| {
            let mut client = self.client.clone();
            if let Some(token) = &request.token {
                client = client.with_token(token);
            }
            if let Some((name, value)) = request.header {
                client = client.with_header(name, value);
            }
            self.session.act_as(client);
            self.session.request(
                request.method,
                &format!("/v1/{}", request.path),
                request.body.as_ref(),
            )
        };
        match &mut self.saboteur {
            Some(saboteur) => saboteur.pass_on(f, request, send),
            None => send(&request),
        }
    }
}

/// An `output` for [`Caller::call`] that accepts 200 and 204 and records no values.
pub(super) fn done(status: u16, _: &Value) -> Option<Vec<u64>> {
    matches!(status, 200 | 204).then(Vec::new)
}

/// Whether the error in `body` contains `text`.
pub(super) fn says(body: &Value, text: &str) -> bool {
    body["errors"][0]
        .as_str()
        .is_some_and(|error| error.contains(text))
}
