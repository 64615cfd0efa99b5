//! One API request: admit it, read its body, and choose the node that executes it.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, StatusCode};
use strongroom_kit::{Where, aside::in_turn};

use super::{
    Connection, RequestBody, Server,
    admit::Admitted,
    head::Head,
    limits::TOO_MANY_UNAUTHENTICATED,
    read::{read, vault_index},
    request,
    timeouts::hold,
};
use crate::{
    dispatch::{self, ApiRequest, Facts, Mode, failover, secondary},
    message::{
        error::{ApiError, is_unauthenticated},
        headers::{CONSISTENCY, OWN_ID, VAULT_INDEX},
        hsm_outage,
        response::Answer,
    },
    state::{core::Core, namespaces},
    sys::{
        self,
        diagnostics::{metrics, monitor},
    },
};

/// Bytes of a body whose parsing would hold up other requests.
const LARGE_BODY: usize = 32 << 10;

fn is_replication_status(path: &str) -> bool {
    path.starts_with("sys/replication/") && path.trim_end_matches('/').ends_with("/status")
}

impl Server {
    /// Leaves `body` where it is unless it is needed.
    pub(super) async fn serve<B: RequestBody>(
        &self,
        head: Head,
        body: &mut Option<B>,
        connection: &Connection,
    ) -> Result<Answer, ApiError> {
        let mut facts = head.facts(self.node.core().as_deref());
        let is_head = head.label.method == Method::HEAD;
        if is_head && !facts.answers_head {
            return Err(ApiError::MethodNotAllowed);
        }
        if head.path == metrics::PATH && !self.from_follower && !head.wants_help {
            return Box::pin(self.metrics(head)).await;
        }
        if self.settings.hides_replication_status && is_replication_status(&head.path) {
            return Err(sys::unsupported());
        }
        if head.path == monitor::PATH && !head.wants_help {
            return Box::pin(self.monitor(head, connection)).await;
        }
        let admitted = self.admit(head.asks(facts, connection), hold(head.deadline));
        let Admitted {
            core,
            caller,
            mut room,
            held,
        } = match admitted.await {
            Ok(admitted) => admitted,
            Err(error) => return Box::pin(self.reject(head, facts, error)).await,
        };
        // Vault's clients send the nonce of a rekey in the body of the DELETE that cancels it.
        let has_body = head.operation.has_body()
            || (head.operation == strongroom_kit::Operation::Delete
                && head.query.is_empty()
                && sys::seal::shares::is_about(&head.path));
        let body = match body.take_if(|_| has_body) {
            Some(body) => room.body(self, body).await?,
            None => Bytes::new(),
        };
        if held {
            // Of a client that goes away nothing is heard while its body has not been read. Now its connection is looked at once more:
            // what it has given up must not be carried out later.
            tokio::task::yield_now().await;
            // The node may have learnt of the mount meanwhile.
            facts = head.facts(core.as_deref());
        }
        let fields = if facts.takes_bytes {
            serde_json::Map::new()
        } else if has_body {
            let parse = || room.fields(self, &head.headers, &body);
            in_turn(body.len() > LARGE_BODY, parse).await?
        } else {
            request::query_fields(&head.query)
        };
        room.keep(core.as_deref(), &head.path)?;
        let (id, has_own_id) = self.request_id(core.as_deref(), &head, &body, facts)?;
        let mut api = head.into_request(id, fields.into());
        api.caller = caller;
        api.has_own_id = has_own_id;
        api.is_retry = has_own_id
            && self.from_follower
            && api.headers.get(&OWN_ID).is_some_and(|it| it == "retry");
        // Wrapped help would give any token a wrapping token whose creation path is any path.
        api.wrap_ttl = request::wrap_ttl(&api.headers)?.filter(|_| !api.wants_help);
        if facts.takes_bytes {
            api.body = body.clone();
        }
        if facts.runs == Where::Here {
            return Box::pin(dispatch::for_itself(&self.node, &api)).await;
        }
        let core = &core.ok_or(ApiError::Sealed)?;
        if !self.from_follower {
            dispatch::limit(&self.node, core, &api, facts).await?;
        }
        let deadline = api.deadline;
        let mut wanted = request::wanted(&api.headers)?;
        if api.caller.is_none() {
            // Unauthenticated clients do not wait for what they say they have seen.
            wanted.index = None;
        }
        if sys::seal::shares::is_about(&api.path) || !(api.operation.is_write() || facts.only_reads)
        {
            // Only the leader knows, or can.
            wanted.stale = false;
        }
        // What the leader should answer is answered here for who takes what this node knows: there may be no leader.
        let only_reads = facts.only_reads && facts.runs == Where::Anywhere;
        // The token has ended with an earlier copy of the request: this one is for its answer.
        let is_over = self.from_follower && api.caller.is_none() && api.token.is_some()
            // A secondary admits every request without a caller.
            && !core.storage().barrier().dr_role().is_secondary();
        let here = !is_over && (only_reads || (wanted.stale && !api.operation.is_write()));
        let leaders = if here
            && !wanted.stale
            && !self.from_follower
            && self.node.falls_behind()
            && !failover::is_node_local(api.operation, &api.path, &api.headers)
        {
            Box::pin(self.read_at_leader(&api, &body)).await
        } else {
            // Was not asked.
            Err(ApiError::NotLeader)
        };
        let mut answer = if let Ok(answer) = leaders {
            answer
        } else if here {
            let mut perhaps_applied = matches!(leaders, Err(ApiError::OutcomeUnknown));
            let fresh = read(core, &wanted, hold(deadline)).await?;
            match self.execute(core, &api, Mode::Execute).await {
                // What looks like a read writes something (uses of a token, a wrapped answer), and could not: on its way as a write it
                // goes on. So does a read that needs this node's lost HSM.
                Err(
                    error @ (ApiError::NotLeader
                    | ApiError::NoLeader
                    | ApiError::Overtaken
                    | ApiError::OutcomeUnknown),
                ) if only_reads || api.wrap_ttl.is_some() || hsm_outage::was_rerouted() => {
                    perhaps_applied |=
                        matches!(error, ApiError::OutcomeUnknown) || api.request_id.take_changed();
                    if matches!(error, ApiError::Overtaken) {
                        api.request_id = api.request_id.again();
                    }
                    // A write is never stale.
                    api.headers.remove(&CONSISTENCY);
                    Box::pin(self.write(core, api, body, facts, perhaps_applied)).await?
                }
                outcome => fresh.mark(outcome?),
            }
        } else if wanted.stale {
            return Err(ApiError::BadRequest(
                "stale consistency applies only to reads: omit X-Strongroom-Consistency from writes".to_owned(),
            ));
        } else {
            // Boxed, or every read would carry its size around.
            Box::pin(self.write(core, api, body, facts, false)).await?
        };
        if let Some(value) = vault_index(core, core.storage().applied()) {
            answer.headers.entry(&VAULT_INDEX).or_insert(value);
        }
        if is_head && answer.status == StatusCode::NO_CONTENT {
            // Of a HEAD nobody expects content.
            answer.status = StatusCode::OK;
        }
        Ok(answer)
    }

    /// Ends a request that was not admitted. One without a valid token counts against rate limit quotas and is audited.
    /// One that a DR secondary does not serve is only audited: refused clients must not use up the quota that a promotion needs.
    pub(super) async fn reject(
        &self,
        head: Head,
        facts: Facts,
        error: ApiError,
    ) -> Result<Answer, ApiError> {
        let has_no_token = is_unauthenticated(&error) || error == namespaces::not_found();
        let is_audited = has_no_token || error == secondary::disabled();
        let Some(core) = self.node.core().filter(|_| is_audited) else {
            return Err(error);
        };
        let limits = &self.settings.limits;
        let place = limits.unauthenticated(head.client.ip(), false)?;
        let api = self.without_body(head, Some(&core));
        let rejected = place.hold(async {
            if has_no_token && !self.from_follower {
                dispatch::limit(&self.node, &core, &api, facts).await?;
            }
            self.execute(&core, &api, Mode::Reject(&error)).await
        });
        rejected.await.unwrap_or(Err(TOO_MANY_UNAUTHENTICATED))
    }

    /// Takes the request through the pipeline on this node.
    pub(super) async fn execute(
        &self,
        core: &Arc<Core>,
        api: &ApiRequest,
        mode: Mode<'_>,
    ) -> Result<Answer, ApiError> {
        match Box::pin(dispatch::execute(&self.node, core, api, mode)).await {
            Ok(done) => Ok(done.answer),
            Err(error) if matches!(mode, Mode::Reject(_)) => Err(error),
            // The stages before the handler use the HSM too: for a root token, or for new keys.
            Err(error) => Err(failover::after(&*self.node, api, error).await),
        }
    }
}
