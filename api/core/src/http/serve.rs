//! One API request: admit it, read its body, and choose the node that executes it.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, StatusCode};
use strongroom_kit::{Placement, cpu_pool::run_in_place_limited};

use super::{
    ApiConnection, HttpServer, RequestBody,
    admit::AdmittedRequest,
    head::RequestHead,
    limits::TOO_MANY_UNAUTHENTICATED,
    read::{vault_index_header, wait_for_consistency},
    request,
    timeouts::leader_wait_deadline,
};
use crate::{
    dispatch::{self, ApiRequest, DispatchMode, EndpointFacts, failover, secondary},
    message::{
        error::{ApiError, is_unauthenticated},
        headers::{CLIENT_CHOSEN_ID, CONSISTENCY, VAULT_INDEX},
        hsm_outage,
        response::HttpResponse,
    },
    state::{core::Core, namespaces},
    sys::{
        self,
        diagnostics::{metrics, monitor},
    },
};

/// Bytes of a body whose parsing would hold up other requests.
const LARGE_BODY_BYTES: usize = 32 << 10;

fn is_replication_status(path: &str) -> bool {
    path.starts_with("sys/replication/") && path.trim_end_matches('/').ends_with("/status")
}

impl HttpServer {
    /// Leaves `body` where it is unless it is needed.
    pub(super) async fn serve<B: RequestBody>(
        &self,
        head: RequestHead,
        body: &mut Option<B>,
        connection: &ApiConnection,
    ) -> Result<HttpResponse, ApiError> {
        let mut facts = head.endpoint_facts(self.node.core().as_deref());
        let is_head = head.label.method == Method::HEAD;
        if is_head && !facts.supports_head {
            return Err(ApiError::MethodNotAllowed);
        }
        if head.path == metrics::PATH && !self.from_follower && !head.wants_help {
            return Box::pin(self.serve_metrics(head)).await;
        }
        if self.settings.hides_replication_status && is_replication_status(&head.path) {
            return Err(sys::unsupported_path_error());
        }
        if head.path == monitor::PATH && !head.wants_help {
            return Box::pin(self.serve_monitor(head, connection)).await;
        }
        let admitted = self.admit(
            head.admission_request(facts, connection),
            leader_wait_deadline(head.deadline),
        );
        let AdmittedRequest {
            core,
            cached_token,
            mut permit,
            has_waited,
        } = match admitted.await {
            Ok(admitted) => admitted,
            Err(error) => return Box::pin(self.reject(head, facts, error)).await,
        };
        // Vault's clients send the nonce of a rekey in the body of the DELETE that cancels it.
        let has_body = head.operation.has_body()
            || (head.operation == strongroom_kit::Operation::Delete
                && head.query.is_empty()
                && sys::seal::shares::is_share_endpoint(&head.path));
        let body = match body.take_if(|_| has_body) {
            Some(body) => permit.read_body(self, body).await?,
            None => Bytes::new(),
        };
        if has_waited {
            // Of a client that goes away nothing is heard while its body has not been read. Now its connection is looked at once more:
            // what it has given up must not be carried out later.
            tokio::task::yield_now().await;
            // The node may have learnt of the mount meanwhile.
            facts = head.endpoint_facts(core.as_deref());
        }
        let fields = if facts.takes_raw_body {
            serde_json::Map::new()
        } else if has_body {
            let parse = || permit.parse_fields(self, &head.headers, &body);
            run_in_place_limited(body.len() > LARGE_BODY_BYTES, parse).await?
        } else {
            request::query_fields(&head.query)
        };
        permit.protect_from_eviction(core.as_deref(), &head.path)?;
        let (id, has_client_request_id) = self.request_id(core.as_deref(), &head, &body, facts)?;
        let mut api = head.into_request(id, fields.into());
        api.cached_token = cached_token;
        api.has_client_request_id = has_client_request_id;
        api.is_retry = has_client_request_id
            && self.from_follower
            && api
                .headers
                .get(&CLIENT_CHOSEN_ID)
                .is_some_and(|attempt| attempt == "retry");
        // Wrapped help would give any token a wrapping token whose creation path is any path.
        api.wrap_ttl = request::wrap_ttl(&api.headers)?.filter(|_| !api.wants_help);
        if facts.takes_raw_body {
            api.body = body.clone();
        }
        if facts.placement == Placement::ThisNode {
            return Box::pin(dispatch::serve_node_local(&self.node, &api)).await;
        }
        let core = &core.ok_or(ApiError::Sealed)?;
        if !self.from_follower {
            dispatch::enforce_rate_limit(&self.node, core, &api, facts).await?;
        }
        let deadline = api.deadline;
        let mut consistency = request::read_consistency(&api.headers)?;
        if api.cached_token.is_none() {
            // Unauthenticated clients do not wait for what they say they have seen.
            consistency.seen_index = None;
        }
        if sys::seal::shares::is_share_endpoint(&api.path)
            || !(api.operation.is_write() || facts.read_only)
        {
            // Only the leader knows, or can.
            consistency.stale = false;
        }
        // What the leader should answer is answered here for who takes what this node knows: there may be no leader.
        let is_local_read = facts.read_only && facts.placement == Placement::AnyNode;
        // The token has ended with an earlier copy of the request: this one is for its answer.
        let is_replay_only = self.from_follower && api.cached_token.is_none() && api.token.is_some()
            // A secondary admits every request without a caller.
            && !core.storage().barrier().dr_role().is_secondary();
        let serves_locally =
            !is_replay_only && (is_local_read || (consistency.stale && !api.operation.is_write()));
        let leader_response = if serves_locally
            && !consistency.stale
            && !self.from_follower
            && self.node.falls_behind()
            && !failover::is_node_local(api.operation, &api.path, &api.headers)
        {
            Box::pin(self.read_at_leader(&api, &body)).await
        } else {
            // Was not asked.
            Err(ApiError::NotLeader)
        };
        let mut response = if let Ok(response) = leader_response {
            response
        } else if serves_locally {
            let mut maybe_applied = matches!(leader_response, Err(ApiError::OutcomeUnknown));
            let freshness =
                wait_for_consistency(core, &consistency, leader_wait_deadline(deadline)).await?;
            match self.execute(core, &api, DispatchMode::Execute).await {
                // What looks like a read writes something (uses of a token, a wrapped answer), and could not: on its way as a write it
                // goes on. So does a read that needs this node's lost HSM.
                Err(
                    error @ (ApiError::NotLeader
                    | ApiError::NoLeader
                    | ApiError::Overtaken
                    | ApiError::OutcomeUnknown),
                ) if is_local_read || api.wrap_ttl.is_some() || hsm_outage::was_rerouted() => {
                    maybe_applied |=
                        matches!(error, ApiError::OutcomeUnknown) || api.request_id.take_changed();
                    if matches!(error, ApiError::Overtaken) {
                        api.request_id = api.request_id.derive_retry();
                    }
                    // A write is never stale.
                    api.headers.remove(&CONSISTENCY);
                    Box::pin(self.execute_write(core, api, body, facts, maybe_applied)).await?
                }
                outcome => freshness.add_headers(outcome?),
            }
        } else if consistency.stale {
            return Err(ApiError::BadRequest(
                "stale consistency applies only to reads: omit X-Strongroom-Consistency from writes".to_owned(),
            ));
        } else {
            // Boxed, or every read would carry its size around.
            Box::pin(self.execute_write(core, api, body, facts, false)).await?
        };
        if let Some(value) = vault_index_header(core, core.storage().applied()) {
            response.headers.entry(&VAULT_INDEX).or_insert(value);
        }
        if is_head && response.status == StatusCode::NO_CONTENT {
            // Of a HEAD nobody expects content.
            response.status = StatusCode::OK;
        }
        Ok(response)
    }

    /// Ends a request that was not admitted. One without a valid token counts against rate limit quotas and is audited.
    /// One that a DR secondary does not serve is only audited: refused clients must not use up the quota that a promotion needs.
    pub(super) async fn reject(
        &self,
        head: RequestHead,
        facts: EndpointFacts,
        error: ApiError,
    ) -> Result<HttpResponse, ApiError> {
        let has_no_token = is_unauthenticated(&error) || error == namespaces::not_found();
        let is_audited = has_no_token || error == secondary::disabled_error();
        let Some(core) = self.node.core().filter(|_| is_audited) else {
            return Err(error);
        };
        let limits = &self.settings.limits;
        let slot = limits.acquire_unauthenticated(head.client.ip(), false)?;
        let api = self.request_without_body(head, Some(&core));
        let rejected = slot.run_until_evicted(async {
            if has_no_token && !self.from_follower {
                dispatch::enforce_rate_limit(&self.node, &core, &api, facts).await?;
            }
            self.execute(&core, &api, DispatchMode::Reject(&error))
                .await
        });
        rejected.await.unwrap_or(Err(TOO_MANY_UNAUTHENTICATED))
    }

    /// Takes the request through the pipeline on this node.
    pub(super) async fn execute(
        &self,
        core: &Arc<Core>,
        api: &ApiRequest,
        mode: DispatchMode<'_>,
    ) -> Result<HttpResponse, ApiError> {
        match Box::pin(dispatch::execute(&self.node, core, api, mode)).await {
            Ok(finished) => Ok(finished.response),
            Err(error) if matches!(mode, DispatchMode::Reject(_)) => Err(error),
            // The stages before the handler use the HSM too: for a root token, or for new keys.
            Err(error) => Err(failover::reroute_on_hsm_error(&*self.node, api, error).await),
        }
    }
}
