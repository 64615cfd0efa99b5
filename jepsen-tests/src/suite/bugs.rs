//! The bugs that can be planted, either in the server's environment or between a client and the
//! cluster.

use std::collections::HashMap;

use serde_json::json;

use super::request::Request;
use crate::{RequestError, Response};

/// A change of the environment that makes the real server misbehave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerBug {
    /// Syncs do nothing. `kill -9` cannot reveal that, because the kernel still writes a dead
    /// process's data.
    NoSyncs,
    /// Nodes serve reads without contacting the leader, as they do for clients that allow stale
    /// reads.
    LocalReads,
}

/// A bug that affects every second operation of one kind.
#[derive(Clone, Copy, Debug)]
pub(super) enum Bug {
    /// The request is acknowledged but not executed.
    Dropped,
    /// The request gets the response of an earlier identical request.
    Cached,
    /// The request is executed twice.
    Repeated,
    /// The request is executed but reported as rejected.
    Denied,
    /// The request is executed regardless of its check-and-set version.
    Unconditional,
    /// The request is executed with another key.
    Misrouted,
    /// The request's lease does not expire when it should.
    Immortal,
}

/// Intercepts a client's requests to simulate a [`Bug`].
pub(super) struct Saboteur {
    f: &'static str,
    bug: Bug,
    strikes: bool,
    cache: HashMap<String, Response>,
}

impl Saboteur {
    /// Plants `bug` in the operations named `f`.
    pub(super) fn new(f: &'static str, bug: Bug) -> Self {
        Self {
            f,
            bug,
            strikes: false,
            cache: HashMap::new(),
        }
    }

    pub(super) fn pass_on(
        &mut self,
        f: &str,
        mut request: Request,
        mut send: impl FnMut(&Request) -> Result<Response, RequestError>,
    ) -> Result<Response, RequestError> {
        self.strikes ^= f == self.f;
        if f != self.f || !self.strikes {
            return send(&request);
        }

        let empty = |status| Response {
            status,
            headers: Vec::new(),
            body: Vec::new(),
        };
        match self.bug {
            Bug::Dropped => Ok(empty(204)),
            Bug::Cached => Ok(self
                .cache
                .entry(format!("{request:?}"))
                .or_insert(send(&request)?)
                .clone()),
            Bug::Repeated => send(&request).and_then(|_| send(&request)),
            Bug::Denied => send(&request).map(|_| empty(400)),
            Bug::Unconditional => {
                request.body.as_mut().unwrap()["options"] = json!({});
                send(&request)
            }
            Bug::Misrouted => {
                request.path.push('0');
                send(&request)
            }
            Bug::Immortal => {
                let answer = send(&request)?;
                let renewal = json!({"lease_id": answer.json()["lease_id"], "increment": "100h"});
                send(&Request::put("sys/leases/renew", renewal))?;
                Ok(answer)
            }
        }
    }
}
