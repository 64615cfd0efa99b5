//! Sends a request once, compares the response with what is expected, and counts the outcome.
//!
//! Invariants
//! - No request is retried.
//! - A request is excused only if it was in flight during a `kill -9` and ended without a response
//!   or with a 5xx status.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use serde_json::Value;

use crate::client::{Client, RequestError, Response, Session};

/// Longer than a node holds a request after its start, and than an election on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Failures beyond this number are counted but not printed.
const PRINTED: u64 = 20;

/// A request and the response that it must get.
#[derive(Clone, Debug)]
pub(super) struct Request {
    method: &'static str,
    path: String,
    body: Option<Value>,
    /// The token to send; `None` selects the root token.
    token: Option<String>,
    headers: Vec<(&'static str, String)>,
    statuses: Vec<u16>,
    /// JSON pointers into the response, each with a value and whether it must be equal to that or
    /// differ.
    fields: Vec<(&'static str, Value, bool)>,
}

impl Request {
    fn new(method: &'static str, path: &str, body: Option<Value>) -> Self {
        Self {
            method,
            path: format!("/v1/{path}"),
            body,
            token: None,
            headers: Vec::new(),
            statuses: vec![200, 204],
            fields: Vec::new(),
        }
    }

    pub(super) fn get(path: &str) -> Self {
        Self::new("GET", path, None)
    }

    pub(super) fn post(path: &str, body: Value) -> Self {
        Self::new("POST", path, Some(body))
    }

    pub(super) fn delete(path: &str) -> Self {
        Self::new("DELETE", path, None)
    }

    /// Sends `token` instead of the root token, or no token if it is empty.
    pub(super) fn token(mut self, token: &str) -> Self {
        self.token = Some(token.to_owned());
        self
    }

    pub(super) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    /// Expects `status` instead of 200 or 204.
    pub(super) fn status(mut self, status: u16) -> Self {
        self.statuses = vec![status];
        self
    }

    /// Expects `value` at `pointer` in the response.
    pub(super) fn field(mut self, pointer: &'static str, value: impl Into<Value>) -> Self {
        self.fields.push((pointer, value.into(), true));
        self
    }

    /// Expects something other than `value` at `pointer` in the response.
    pub(super) fn field_other_than(
        mut self,
        pointer: &'static str,
        value: impl Into<Value>,
    ) -> Self {
        self.fields.push((pointer, value.into(), false));
        self
    }

    fn mismatch(&self, response: &Response) -> Option<String> {
        if !self.statuses.contains(&response.status) {
            return Some(format!(
                "status {} instead of {:?}: {}",
                response.status,
                self.statuses,
                response.text().trim()
            ));
        }
        let body = response.json();
        self.fields
            .iter()
            .find_map(|(pointer, value, is_equal)| match body.pointer(pointer) {
                None => Some(format!("{pointer} is missing")),
                Some(found) if (found == value) == *is_equal => None,
                Some(found) if *is_equal => {
                    Some(format!("{pointer} is {found} instead of {value}"))
                }
                Some(found) => Some(format!("{pointer} is still {found}")),
            })
    }
}

/// A request did not get the expected response. The [`Tally`] has already counted it, and its
/// effect is unknown.
#[derive(Debug)]
pub(super) struct Unexpected;

/// Request counts.
#[derive(Clone, Debug, Default)]
pub(super) struct Counts {
    /// All requests, by kind.
    pub(super) sent: BTreeMap<&'static str, u64>,
    pub(super) failed: u64,
    /// Requests that a `kill -9` interrupted.
    pub(super) interrupted: u64,
}

impl Counts {
    pub(super) fn total(&self) -> u64 {
        self.sent.values().sum()
    }
}

/// The request counts and kill state that all callers of a run share.
#[derive(Debug, Default)]
pub(super) struct Tally {
    counts: Mutex<Counts>,
    /// Incremented before and after each `kill -9`, so it is odd during one.
    kills: AtomicU64,
}

impl Tally {
    pub(super) fn counts(&self) -> Counts {
        self.counts.lock().unwrap().clone()
    }

    /// Runs `kill`, excusing the requests that it interrupts.
    pub(super) fn during_kill(&self, kill: impl FnOnce()) {
        self.kills.fetch_add(1, Ordering::SeqCst);
        kill();
        self.kills.fetch_add(1, Ordering::SeqCst);
    }

    fn record(&self, kind: &'static str, problem: Option<&str>, is_excused: bool) {
        let mut counts = self.counts.lock().unwrap();
        *counts.sent.entry(kind).or_default() += 1;
        let Some(problem) = problem else { return };
        if is_excused {
            counts.interrupted += 1;
            println!("    interrupted by kill -9: {problem}");
        } else {
            counts.failed += 1;
            if counts.failed <= PRINTED {
                println!("    FAILED: {problem}");
            }
        }
    }
}

/// One connection to a node or to the load balancer.
#[derive(Debug)]
pub(super) struct Caller {
    name: String,
    anonymous: Client,
    root_token: String,
    session: Session,
    tally: Arc<Tally>,
}

impl Caller {
    /// Wraps `anonymous`, a client without a token. `name` identifies its target in messages.
    pub(super) fn new(name: &str, anonymous: Client, root_token: &str, tally: &Arc<Tally>) -> Self {
        let anonymous = anonymous.with_timeout(TIMEOUT);
        Self {
            name: name.to_owned(),
            session: Session::new(anonymous.clone()),
            anonymous,
            root_token: root_token.to_owned(),
            tally: Arc::clone(tally),
        }
    }

    /// Sends `request`, counted under `kind`, and returns the response's body.
    pub(super) fn send(
        &mut self,
        kind: &'static str,
        request: &Request,
    ) -> Result<Value, Unexpected> {
        let kills = self.tally.kills.load(Ordering::SeqCst);
        let outcome = self.exchange(request);
        let met_kill = kills % 2 == 1 || kills != self.tally.kills.load(Ordering::SeqCst);
        let (problem, is_cut_off) = match &outcome {
            Ok(response) => (request.mismatch(response), response.status >= 500),
            Err(error) => (Some(error.to_string()), true),
        };
        let Request { method, path, .. } = request;
        let problem = problem.map(|why| format!("{method} {path} at {}: {why}", self.name));
        self.tally
            .record(kind, problem.as_deref(), met_kill && is_cut_off);
        match (outcome, problem) {
            (Ok(response), None) => Ok(response.json()),
            _ => Err(Unexpected),
        }
    }

    fn exchange(&mut self, request: &Request) -> Result<Response, RequestError> {
        let mut client = self.anonymous.clone();
        let token = request.token.as_ref().unwrap_or(&self.root_token);
        if !token.is_empty() {
            client = client.with_token(token);
        }
        for (name, value) in &request.headers {
            client = client.with_header(name, value);
        }
        self.session.act_as(client);
        self.session
            .request(request.method, &request.path, request.body.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_must_have_the_status_and_every_field() {
        let request = Request::get("kv/a").field("/data/value", 7);
        for (status, body, matches) in [
            (200, r#"{"data":{"value":7}}"#, true),
            (200, r#"{"data":{"value":8}}"#, false),
            (200, r#"{"data":{}}"#, false),
            (204, "", false),
            (503, r#"{"data":{"value":7}}"#, false),
        ] {
            let response = Response {
                status,
                headers: Vec::new(),
                body: body.into(),
            };
            let mismatch = request.mismatch(&response);
            assert_eq!(mismatch.is_none(), matches, "{status} {body}");
        }
    }
}
