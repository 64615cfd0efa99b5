//! Checks resources that are valid from creation until revocation, and never again: tokens, mounts
//! and leases.
//!
//! The output of a `probe` is whether the resource is valid. Some probes are writes, such as a
//! renewal, so that they race with the revocation.

use std::time::Duration;

use serde_json::{Value, json};

use super::{Anomaly, Finding, Pool, Workload, answered};
use crate::suite::{
    caller::{Caller, Event, done, says},
    request::Request,
    testbed::Testbed,
};

/// A kind of revocable resource. An item is the value that `create` returned.
pub(super) trait Resource: Sync {
    fn create(&self, caller: &mut Caller<'_>, key: u64) -> Option<Value>;
    fn probe(&self, item: &Value, writes: bool) -> Request;
    /// Interprets the response to a probe. `None` if it is inconclusive.
    fn is_valid(&self, status: u16, body: &Value) -> Option<bool>;
    fn revoke(&self, item: &Value) -> Request;
    /// See [`Workload::audit`].
    fn audit(&self, _caller: &Caller<'_>, _items: &Pool, _patience: Duration) {}
}

pub(super) struct Revocable<R> {
    resource: R,
    items: Pool,
}

impl<R: Resource> Revocable<R> {
    pub(super) fn new(resource: R) -> Self {
        Self {
            resource,
            items: Pool::default(),
        }
    }

    fn probe(&self, caller: &mut Caller<'_>, key: u64, item: &Value, writes: bool) -> Option<()> {
        let request = self.resource.probe(item, writes);
        let answer = caller.call(("probe", key, writes.into()), request, |status, body| {
            Some(vec![self.resource.is_valid(status, body)?.into()])
        });
        answer.map(drop)
    }
}

impl<R: Resource> Workload for Revocable<R> {
    fn functions(&self) -> &'static [&'static str] {
        &["create", "probe", "revoke"]
    }

    fn step(&self, caller: &mut Caller<'_>, id: u64) {
        match (caller.below(10), self.items.recent(caller, 3)) {
            (0, _) | (_, None) => self.items.add(id, self.resource.create(caller, id)),
            (1..3, Some((key, item))) => {
                caller.call(("revoke", key, 0), self.resource.revoke(&item), done);
            }
            (choice, Some((key, item))) => {
                self.probe(caller, key, &item, choice < 5);
            }
        }
    }

    fn audit(&self, caller: &Caller<'_>, _: &mut Testbed, patience: Duration) {
        self.resource.audit(caller, &self.items, patience);
    }

    fn read_back(&self, caller: &mut Caller<'_>, key: u64, _: &[&Event]) -> Option<()> {
        self.items
            .get(key)
            .map_or(Some(()), |item| self.probe(caller, key, &item, false))
    }

    fn check(&self, history: &[&Event]) -> Result<(), Finding> {
        for probe in answered(history, &["probe", "user-exists"]) {
            if probe.output == [1] {
                if let Some(end) = history
                    .iter()
                    .find(|event| shows_end(event) && event.precedes(probe))
                {
                    return Err(Anomaly::Resurrected.shown_by("it had ended before", &[end, probe]));
                }
            } else if !history
                .iter()
                .any(|event| event.f == "revoke" && event.may_affect(probe))
            {
                return Err(Anomaly::Lost.shown_by("nobody had revoked it", &[history[0], probe]));
            }
        }
        Ok(())
    }
}

pub(super) fn shows_end(event: &Event) -> bool {
    event.is_ok("revoke") || event.output == [0]
}

/// Tokens, half of which are revoked through their parent.
pub(super) struct Tokens;

impl Tokens {
    pub(super) fn set_up(bed: &Testbed) -> Self {
        let policy = r#"path "auth/token/create" { capabilities = ["update"] }"#;
        bed.put("sys/policies/acl/parent", &json!({"policy": policy}));
        Self
    }
}

impl Resource for Tokens {
    fn create(&self, caller: &mut Caller<'_>, key: u64) -> Option<Value> {
        let request = Request::put(
            "auth/token/create",
            json!({"policies": ["parent"], "ttl": "700h"}),
        );
        let mut create = |request| {
            Some(caller.call(("create", key, 0), request, done)?["auth"]["client_token"].take())
        };
        let first = create(request.clone())?;
        let used = if key.is_multiple_of(2) {
            create(request.by(first.as_str()?))?
        } else {
            first.clone()
        };
        Some(json!({"revoked": first, "used": used}))
    }

    fn probe(&self, item: &Value, writes: bool) -> Request {
        let request = if writes {
            Request::put("auth/token/renew-self", json!({}))
        } else {
            Request::new("GET", "auth/token/lookup-self")
        };
        request.by(item["used"].as_str().unwrap_or_default())
    }

    fn is_valid(&self, status: u16, _: &Value) -> Option<bool> {
        matches!(status, 200 | 403).then_some(status == 200)
    }

    fn revoke(&self, item: &Value) -> Request {
        Request::put("auth/token/revoke", json!({"token": item["revoked"]}))
    }
}

/// KV mounts below this path. All are in one table, so every change races with every other.
pub(super) struct Mounts(pub(super) String);

impl Resource for Mounts {
    fn create(&self, caller: &mut Caller<'_>, key: u64) -> Option<Value> {
        let request = Request::put(
            format!("sys/mounts/{}/{key}", self.0),
            json!({"type": "kv"}),
        );
        caller
            .call(("create", key, 0), request, done)
            .map(|_| key.into())
    }

    fn probe(&self, item: &Value, writes: bool) -> Request {
        let path = format!("{}/{item}/secret", self.0);
        if writes {
            Request::put(path, json!({"value": item}))
        } else {
            Request::new("GET", path)
        }
    }

    fn is_valid(&self, status: u16, body: &Value) -> Option<bool> {
        matches!(status, 200 | 204 | 404).then(|| !says(body, "no handler for route"))
    }

    fn revoke(&self, item: &Value) -> Request {
        Request::new("DELETE", format!("sys/mounts/{}/{item}", self.0))
    }
}
