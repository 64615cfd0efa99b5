//! Serves one API request: admits it, reads its body, and chooses the node that executes it.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::Limited;
use serde_json::{Map, Value};
use strongroom_kit::{
    Feature, Operation, Placement, cpu_pool::offload_if_heavy_throttled, future::box_in_place,
};

use super::{
    ApiConnection, HttpServer,
    admit::AdmittedRequest,
    head::RequestHead,
    held_response,
    limits::{SlotLifetime, TOO_MANY_UNAUTHENTICATED},
    read::{vault_index_header, wait_for_consistency},
    request::{self, ReadConsistency},
    timeouts::leader_wait_deadline,
};
use crate::{
    audit::AuditError,
    dispatch::{self, ApiRequest, DispatchMode, EndpointProperties, failover, secondary},
    message::{
        error::{ApiError, is_unauthenticated},
        headers::{CLIENT_CHOSEN_ID, CONSISTENCY, VAULT_INDEX},
        hsm_outage,
        memory::{self, Refusal, ResponseSize},
        response::{HttpResponse, collect_zeroizing},
    },
    ports::{BodyStream, NodeRole},
    state::{core::Core, namespaces},
    sys::{self, metrics, monitor, snapshot_paths},
};

/// Size of a body above which parsing would hold up other requests.
const LARGE_BODY_BYTES: usize = 32 << 10;

/// What remains to be done for a request after [`HttpServer::try_serve_as_read`].
enum ReadOutcome {
    /// This node or the leader has served it.
    Served(HttpResponse),
    /// It must go through [`HttpServer::execute_write`].
    NeedsWrite {
        /// An attempt to serve it as a read may have written something.
        maybe_applied: bool,
    },
}

impl HttpServer {
    /// Serves a request whose body is not streamed. `body` is taken only if it is needed, so that
    /// the caller can drain it otherwise.
    pub(super) async fn serve(
        &self,
        head: RequestHead,
        body: &mut Option<BodyStream>,
        connection: &ApiConnection,
    ) -> Result<HttpResponse, ApiError> {
        let mut endpoint = head.endpoint_properties(self.node.core().as_deref());
        let is_head = head.shared.method == Method::HEAD;
        if is_head && !endpoint.supports_head {
            return Err(ApiError::MethodNotAllowed);
        }

        // 1. Endpoints that have their own admission, or that this listener hides.
        if head.path == metrics::PATH && !self.from_follower && !head.wants_help {
            return Box::pin(self.serve_metrics(head)).await;
        }
        if self.settings.hides_replication_status && is_replication_status(&head.path) {
            return Err(sys::unsupported_path_error());
        }
        if head.path == monitor::PATH && !head.wants_help {
            return Box::pin(self.serve_monitor(head, connection)).await;
        }

        // 2. Admit the request, before any of its body is read.
        let admission = self.admit(
            head.admission_request(endpoint, connection),
            leader_wait_deadline(head.deadline),
        );
        let admitted = match admission.await {
            Ok(admitted) => admitted,
            Err(error) => return Box::pin(self.reject(head, endpoint, error)).await,
        };

        // 3. Read and decode the body. The permit is held until the response is ready.
        admitted.permit.count_memory(self, &head);
        let (body, fields) = self
            .read_body_and_fields(&head, body, &admitted, &mut endpoint)
            .await?;
        let core = admitted.core;
        admitted
            .permit
            .protect_from_eviction(core.as_deref(), &head.path)?;
        let mut request = self.build_request(core.as_deref(), head, &body, fields, endpoint)?;
        request.cached_token = admitted.cached_token;

        // 4. Endpoints about this node work while it is sealed, and bypass the pipeline.
        if endpoint.placement == Placement::ThisNode {
            return Box::pin(dispatch::serve_node_local(&self.node, &request)).await;
        }
        let core = &core.ok_or(ApiError::Sealed)?;
        if request.snapshot.is_some() {
            // Checked before forwarding: a leader of version 0.1.0 would use the live data.
            Feature::LoadedSnapshots.require(core.storage().feature_level())?;
        }

        // 5. Quotas apply on the node that has received the request from the client.
        if !self.from_follower {
            dispatch::enforce_rate_limit(&self.node, core, &request, endpoint).await?;
        }

        // 6. So does the listener's confinement to a namespace.
        if let Some(chroot) = &self.listener_options.chroot_namespace {
            let deadline = leader_wait_deadline(request.deadline);
            if Box::pin(dispatch::leaves_namespace(
                core,
                &request,
                chroot.path(),
                deadline,
            ))
            .await?
            {
                let refusal = ApiError::permission_denied();
                return self
                    .execute(core, &request, DispatchMode::Reject(&refusal))
                    .await;
            }
        }

        // 7. Execute it as a read if possible, and otherwise as a write.
        let may_add_rate_limit = request.path.starts_with("sys/quotas/rate-limit/");
        let shared = Arc::clone(&request.shared);
        let memory = shared.memory.get();
        let refusal = response_refusal(&request, endpoint);
        if let Some(memory) =
            memory.filter(|_| refusal == Refusal::Forbidden && request.token.is_some())
        {
            // A follower does not read the stored value, so it cannot decide by its size.
            let size = if endpoint.read_only || request.path.ends_with("sys/wrapping/unwrap") {
                ResponseSize::MayBeLarge
            } else {
                ResponseSize::LikelySmall
            };
            memory.require_room(size)?;
        }
        let outcome = self
            .try_serve_as_read(core, &mut request, &body, endpoint)
            .await?;
        let response = match outcome {
            ReadOutcome::Served(response) => response,
            ReadOutcome::NeedsWrite { maybe_applied } => {
                // Boxed, or the future of every read would have its size.
                box_in_place(|| self.execute_write(core, request, body, endpoint, maybe_applied))
                    .await?
            }
        };
        let mut response = held_response::hold(response, memory, refusal)?;

        if may_add_rate_limit {
            // Step 5 trusts a cached table without rate limits. The next request retries a failure.
            let _ = Box::pin(core.mount_table()).await;
        }
        if let Some(value) = vault_index_header(core, core.storage().applied()) {
            response.headers.entry(&VAULT_INDEX).or_insert(value);
        }
        if is_head && response.status == StatusCode::NO_CONTENT {
            // The response to a `HEAD` request has no content in any case.
            response.status = StatusCode::OK;
        }
        Ok(response)
    }

    /// Reads the body if the operation has one, and returns it with the request's fields. Refreshes
    /// `endpoint` if admission has waited.
    async fn read_body_and_fields(
        &self,
        head: &RequestHead,
        unread: &mut Option<BodyStream>,
        admitted: &AdmittedRequest<'_>,
        endpoint: &mut EndpointProperties,
    ) -> Result<(Bytes, Map<String, Value>), ApiError> {
        let has_body = expects_body(head);
        let permit = &admitted.permit;
        let body = match unread.take_if(|_| has_body) {
            // It may hold keys. The KMIP listener has already accounted for its memory.
            Some(body) if head.client.is_kmip() => {
                let body = Limited::new(body, self.settings.max_request_size);
                let body = Box::pin(collect_zeroizing(body)).await;
                body.map_err(|_| ApiError::bad_request("failed to read the request body"))?
            }
            Some(mut body) => {
                let read = permit.read_body(self, &mut body, head.shared.memory.get());
                let read = read.await;
                if read == Err(memory::TOO_MANY_LARGE_REQUESTS) {
                    // It is drained, so that the client sees the response.
                    *unread = Some(body);
                }
                read?
            }
            None => Bytes::new(),
        };
        if let Some(turn) = permit.turn(head, body.len()) {
            Box::pin(permit.wait_for(turn, self, head)).await?;
        }

        if admitted.has_waited {
            // A disconnect goes unnoticed while the body is unread. Yielding lets the connection be
            // polled once more, so that a request that its client has abandoned is not executed
            // later.
            tokio::task::yield_now().await;
            // The node may have learned of the mount meanwhile.
            *endpoint = head.endpoint_properties(admitted.core.as_deref());
        }

        let fields = if endpoint.takes_raw_body {
            Map::new()
        } else if has_body {
            let parse = || permit.parse_fields(self, head, &body);
            offload_if_heavy_throttled(body.len() > LARGE_BODY_BYTES, parse).await?
        } else {
            request::query_fields(&head.query)
        };
        Ok((body, fields))
    }

    /// Builds the request for the pipeline, with its ID and its wrapping TTL.
    fn build_request(
        &self,
        core: Option<&Core>,
        head: RequestHead,
        body: &Bytes,
        mut fields: Map<String, Value>,
        endpoint: EndpointProperties,
    ) -> Result<ApiRequest, ApiError> {
        if let Some(access) = &head.snapshot {
            fields.extend(access.fields(head.operation));
        }
        let assigned = self.request_id(core, &head, body, endpoint)?;
        let mut request = head.into_request(assigned.id, fields.into());
        request.has_client_request_id = assigned.is_client_chosen;
        request.is_retry = assigned.is_client_chosen
            && self.from_follower
            && request
                .headers
                .get(&CLIENT_CHOSEN_ID)
                .is_some_and(|attempt| attempt == "retry");

        // Help is never wrapped: it needs no capability, so any token could otherwise get a
        // wrapping token with a creation path of its choice.
        let wrap_ttl = request::wrap_ttl(&request.headers)?;
        request.wrap_ttl = if request.wants_help { None } else { wrap_ttl };
        if endpoint.takes_raw_body {
            request.body = body.clone();
        }
        Ok(request)
    }

    /// Serves the request if it is a read: on the leader if this node lags, and otherwise here,
    /// once the state is recent enough.
    async fn try_serve_as_read(
        &self,
        core: &Arc<Core>,
        request: &mut ApiRequest,
        body: &Bytes,
        endpoint: EndpointProperties,
    ) -> Result<ReadOutcome, ApiError> {
        let consistency = effective_consistency(request, endpoint)?;
        let mut maybe_applied = false;
        if !self.can_serve_as_read(core, request, endpoint, &consistency) {
            if consistency.stale {
                return Err(ApiError::bad_request(
                    "stale consistency applies only to reads: omit X-Strongroom-Consistency \
                     from writes",
                ));
            }
            return Ok(ReadOutcome::NeedsWrite { maybe_applied });
        }

        // If the leader does not serve it, this node catches up and serves it.
        if self.should_read_at_leader(request, &consistency) {
            match Box::pin(self.read_at_leader(core, request, body)).await {
                Ok(response) => return Ok(ReadOutcome::Served(response)),
                Err(error) if error == ApiError::from(AuditError) => return Err(error),
                Err(error) => maybe_applied = matches!(error, ApiError::OutcomeUnknown),
            }
        }

        let freshness =
            wait_for_consistency(core, &consistency, leader_wait_deadline(request.deadline))
                .await?;
        match self.execute(core, request, DispatchMode::Execute).await {
            Ok(response) => Ok(ReadOutcome::Served(freshness.add_headers(response))),
            Err(error) if must_retry_as_write(&error, request, endpoint) => {
                Ok(convert_to_write(request, &error, maybe_applied))
            }
            Err(error) => Err(error),
        }
    }

    /// Whether this node can execute the request as a read.
    fn can_serve_as_read(
        &self,
        core: &Core,
        request: &ApiRequest,
        endpoint: EndpointProperties,
        consistency: &ReadConsistency,
    ) -> bool {
        if self.node_options.disable_standby_reads
            && !consistency.stale
            && self.node.role() != NodeRole::Leader
            && !failover::is_node_local(request.operation, &request.path, &request.headers)
        {
            return false;
        }
        // The token was used up or revoked by an earlier attempt of the request, so this attempt
        // only fetches the stored response, as a write does. A DR secondary is exempt, because its
        // admission sets `cached_token` for no request.
        let is_replay_only = self.from_follower
            && request.cached_token.is_none()
            && request.token.is_some()
            && !core.storage().barrier().dr_role().is_secondary();
        // A read whose endpoint normally runs on the leader is served here if the client accepts
        // stale data: there may be no leader.
        let is_stale_read = consistency.stale && !request.operation.is_write();
        !is_replay_only && (is_read_for_any_node(endpoint) || is_stale_read)
    }

    /// Whether a linearizable read is better forwarded, because this node would have to catch up
    /// first.
    fn should_read_at_leader(&self, request: &ApiRequest, consistency: &ReadConsistency) -> bool {
        !consistency.stale
            && !self.from_follower
            && self.node.falls_behind()
            && !failover::is_node_local(request.operation, &request.path, &request.headers)
    }

    /// Ends a request that was not admitted. One without a valid token, or for an unknown
    /// namespace, counts against rate limit quotas and is audited. One that a DR secondary does not
    /// serve is only audited: refused clients must not use up the quota that a promotion needs.
    /// Other errors are not audited.
    pub(super) async fn reject(
        &self,
        head: RequestHead,
        endpoint: EndpointProperties,
        error: ApiError,
    ) -> Result<HttpResponse, ApiError> {
        let lacks_valid_token_or_namespace =
            is_unauthenticated(&error) || error == namespaces::not_found();
        let is_audited = lacks_valid_token_or_namespace || error == secondary::disabled_error();
        let core = match self.node.core() {
            Some(core) if is_audited => core,
            Some(_) | None => return Err(error),
        };

        let limits = &self.settings.limits;
        let slot = limits.acquire_unauthenticated(head.client.ip(), SlotLifetime::Brief)?;
        let request = self.request_without_body(head, Some(&core));
        let rejected = slot.run_until_evicted(async {
            if lacks_valid_token_or_namespace && !self.from_follower {
                dispatch::enforce_rate_limit(&self.node, &core, &request, endpoint).await?;
            }
            self.execute(&core, &request, DispatchMode::Reject(&error))
                .await
        });
        rejected.await.unwrap_or(Err(TOO_MANY_UNAUTHENTICATED))
    }

    /// Takes the request through the pipeline on this node.
    pub(super) async fn execute(
        &self,
        core: &Arc<Core>,
        request: &ApiRequest,
        mode: DispatchMode<'_>,
    ) -> Result<HttpResponse, ApiError> {
        match box_in_place(|| dispatch::execute(&self.node, core, request, mode)).await {
            Ok(final_response) => Ok(final_response.response),
            Err(error) if matches!(mode, DispatchMode::Reject(_)) => Err(error),
            // The stages before the handler use the HSM too: to decrypt the stored entry of a root
            // token, or a keyring that has changed since this node last decrypted it.
            Err(error) => Err(failover::reroute_on_hsm_error(&*self.node, request, error).await),
        }
    }
}

/// A response for which there is no memory may be replaced by an error only if the request has no
/// effect, not even a use of its token.
fn response_refusal(request: &ApiRequest, endpoint: EndpointProperties) -> Refusal {
    let may_use_token = match &request.cached_token {
        Some(token) => token.entry.num_uses != 0,
        None => request.token.is_some(),
    };
    if endpoint.read_only && endpoint.is_idempotent && !may_use_token && request.wrap_ttl.is_none()
    {
        Refusal::Allowed
    } else {
        Refusal::Forbidden
    }
}

fn is_replication_status(path: &str) -> bool {
    path.starts_with("sys/replication/") && path.trim_end_matches('/').ends_with("/status")
}

/// Whether the request's fields are in its body instead of its query.
fn expects_body(head: &RequestHead) -> bool {
    // Vault's clients send the nonce of a rekey in the body of the DELETE that cancels it.
    head.operation.has_body()
        || (head.operation == Operation::Delete
            && head.query.is_empty()
            && sys::seal::shares::is_share_endpoint(&head.path))
}

/// The consistency that the client requests, without the options that are not allowed for this
/// client or this endpoint.
fn effective_consistency(
    request: &ApiRequest,
    endpoint: EndpointProperties,
) -> Result<ReadConsistency, ApiError> {
    let mut consistency = request::read_consistency(&request.headers)?;
    if request.cached_token.is_none() {
        // An unauthenticated client cannot make the node wait for an index.
        consistency.seen_index = None;
    }
    if consistency.stale
        && (needs_leader_memory(request) || !(request.operation.is_write() || endpoint.read_only))
    {
        // Only the leader has that state in memory, or can execute a read whose handler writes.
        consistency.stale = false;
    }
    Ok(consistency)
}

/// Whether the request needs state that is only in the leader's memory: an operation that collects
/// recovery shares, or a loaded snapshot.
fn needs_leader_memory(request: &ApiRequest) -> bool {
    let sys_path = request.path.strip_prefix("sys/");
    request.snapshot.is_some()
        || sys_path.is_some_and(|path| path.starts_with(snapshot_paths::LOAD_PATH))
        || sys::seal::shares::is_share_endpoint(&request.path)
}

fn is_read_for_any_node(endpoint: EndpointProperties) -> bool {
    endpoint.read_only && endpoint.placement == Placement::AnyNode
}

/// Whether a read has failed because it writes something (a use of its token, a wrapped response)
/// that could not be committed here, or because it needs this node's HSM, which is unavailable.
fn must_retry_as_write(
    error: &ApiError,
    request: &ApiRequest,
    endpoint: EndpointProperties,
) -> bool {
    let is_commit_error = matches!(
        error,
        ApiError::NotLeader | ApiError::NoLeader | ApiError::Overtaken | ApiError::OutcomeUnknown
    );
    is_commit_error
        && (is_read_for_any_node(endpoint)
            || request.wrap_ttl.is_some()
            || hsm_outage::was_rerouted())
}

/// Prepares a read that has failed with `error` for its retry as a write.
fn convert_to_write(
    request: &mut ApiRequest,
    error: &ApiError,
    mut maybe_applied: bool,
) -> ReadOutcome {
    maybe_applied |=
        matches!(error, ApiError::OutcomeUnknown) || request.request_id.take_state_changed_flag();
    if matches!(error, ApiError::Overtaken) {
        request.request_id = request.request_id.derive_retry();
    }
    // A write is never stale.
    request.headers.remove(&CONSISTENCY);
    ReadOutcome::NeedsWrite { maybe_applied }
}
