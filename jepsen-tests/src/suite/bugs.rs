//! The bugs that can be planted: in the server's surroundings, or between a client and the cluster.

use std::collections::HashMap;

use serde_json::json;

use super::request::Request;
use crate::{RequestError, Response};

/// What makes the real server wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerBug {
    /// Its syncs do nothing. `kill -9` cannot find that: the kernel writes what a dead process has left.
    NoSyncs,
    /// It reads without asking the leader, as it does for clients that allow it.
    LocalReads,
}

/// What happens to every second operation of one kind.
#[derive(Clone, Copy, Debug)]
pub(super) enum Bug {
    /// Acknowledged, and not carried out.
    Dropped,
    /// Answered as the same request was before.
    Cached,
    /// Carried out twice.
    Repeated,
    /// Carried out, and said to be refused.
    Denied,
    /// Carried out whatever its check-and-set says.
    Unconditional,
    /// Carried out with another key.
    Misrouted,
    /// Its lease does not end when it should.
    Immortal,
}

/// Stands between a client and the cluster.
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
