//! Who gets in: the token is looked up before anything of a body is read, and decides how much the request may take.
//!
//! Invariants
//! - Without a valid token a request gets little: a small body, a short time for it, few places of which one may be taken away again
//!   ([`FairSlotPool`](crate::slots::FairSlotPool)); and the end of it is 403, unless the endpoint needs no token.
//! - A valid token is never refused because this node lags: who is not known here is looked for again after a linearizable barrier.
//! - Nor because this node has lost its HSM: the request is admitted, and the node that executes it decides.
//! - This opens no door: the node that carries the request out looks the token up again at that moment.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Version, header, request::Parts};
use http_body_util::BodyExt as _;
use serde_json::{Map, Value};
use strongroom_kit::{AuthRequirement, Operation, Placement};
use zeroize::Zeroizing;

use super::{
    HttpServer, RequestBody,
    client::ApiConnection,
    limits::{RequestPermit, TOO_MANY_UNAUTHENTICATED},
    request::{self, BodyBounds},
    slots::FairSlot,
};
use crate::{
    dispatch::{self, EndpointFacts, failover},
    message::{
        client::ClientAddr,
        error::{ApiError, invalid_token},
        hsm_outage,
    },
    ports::BodyStream,
    state::{core::Core, mounts::AUTH_PREFIX, namespaces, token::CachedToken},
};

/// Largest body of a request without a valid token, bytes: a certificate for a join, keys for an init.
const MAX_UNAUTHENTICATED_BODY_BYTES: usize = 256 << 10;
/// For the whole of it.
const UNAUTHENTICATED_BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Most room that is made for a body before it arrives, bytes.
const MAX_PREALLOCATED_BODY_BYTES: usize = 32 << 10;
/// What is still taken of the body of a restore that is refused: a client that is cut off while it sends does not see
/// the answer.
const MAX_DRAIN_BYTES: usize = 32 << 20;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// A request that may go on.
pub(super) struct AdmittedRequest<'s> {
    /// What there is on an unsealed node. `None` only for endpoints about the node itself.
    pub(super) core: Option<Arc<Core>>,
    /// Whose token it shows.
    pub(super) cached_token: Option<CachedToken>,
    pub(super) permit: AdmissionPermit<'s>,
    /// Whether it was held: its client may have gone away meanwhile.
    pub(super) has_waited: bool,
}

/// What a request may take.
pub(super) enum AdmissionPermit<'s> {
    /// It has shown a valid token.
    Authenticated(RequestPermit<'s>),
    Unauthenticated(FairSlot),
    /// It asks how the node is, which must get through, or an overloaded node is taken for a dead one.
    NodeStatus,
}

/// A request's head, as far as it matters here.
pub(super) struct AdmissionRequest<'a> {
    pub(super) operation: Operation,
    /// The full path.
    pub(super) path: &'a str,
    /// Of its endpoint, as far as this node knew the mounts when it came.
    pub(super) facts: EndpointFacts,
    pub(super) token: Option<&'a Zeroizing<String>>,
    pub(super) headers: &'a HeaderMap,
    pub(super) client: ClientAddr,
    pub(super) connection: &'a ApiConnection,
}

impl AdmissionRequest<'_> {
    /// Whether the endpoint needs no token from who shows what this request does.
    fn needs_no_token(&self, facts: EndpointFacts) -> bool {
        match facts.auth {
            AuthRequirement::None | AuthRequirement::Optional => true,
            AuthRequirement::ValidIfPresent => self.token.is_none(),
            AuthRequirement::AnyToken | AuthRequirement::Capability | AuthRequirement::Sudo => {
                false
            }
        }
    }
}

impl HttpServer {
    /// Finds out who asks, waiting until `until` for what is needed for that.
    pub(super) async fn admit(
        &self,
        admission: AdmissionRequest<'_>,
        deadline: Instant,
    ) -> Result<AdmittedRequest<'_>, ApiError> {
        let (facts, core) = (admission.facts, self.node.core());
        if let Some(core) = &core
            && facts.placement != Placement::ThisNode
            && core.storage().barrier().dr_role().is_secondary()
            && let Some(admitted) =
                Box::pin(self.admit_to_secondary(core, &admission, deadline)).await?
        {
            return Ok(admitted);
        }
        if !admission.needs_no_token(facts) {
            if let (Some(core), Some(token)) = (core, admission.token)
                && let Some(cached_token) =
                    self.filter_unexpired(core.tokens().peek_cached(core.storage(), token))
            {
                return self.admit_authenticated(core, cached_token, &admission, false);
            }
            return Box::pin(self.admit_after_lookup(admission, deadline)).await;
        }
        let limits = &self.settings.limits;
        if facts.placement != Placement::ThisNode {
            // Kept to the end: not among the places of those who are only looked up.
            let slot = limits.acquire_unauthenticated(admission.client.ip(), true)?;
            let core = Box::pin(slot.run_until_evicted(self.wait_for_core(deadline))).await;
            return Ok(AdmittedRequest {
                core: Some(core.map_err(|_| TOO_MANY_UNAUTHENTICATED)??),
                cached_token: None,
                permit: AdmissionPermit::Unauthenticated(slot),
                has_waited: true,
            });
        }
        let permit = if admission.operation.has_body() {
            AdmissionPermit::Unauthenticated(
                limits.acquire_unauthenticated(admission.client.ip(), true)?,
            )
        } else {
            AdmissionPermit::NodeStatus
        };
        Ok(AdmittedRequest {
            core,
            cached_token: None,
            permit,
            has_waited: false,
        })
    }

    /// Batch tokens are found for ever, wherever they come from.
    fn filter_unexpired(&self, cached_token: Option<CachedToken>) -> Option<CachedToken> {
        cached_token.filter(|cached_token| !cached_token.entry.is_expired(self.node.now_ms()))
    }

    fn admit_authenticated(
        &self,
        core: Arc<Core>,
        cached_token: CachedToken,
        admission: &AdmissionRequest<'_>,
        has_waited: bool,
    ) -> Result<AdmittedRequest<'_>, ApiError> {
        admission.connection.mark_authenticated();
        let pool = self.settings.limits.pool(self.from_follower);
        Ok(AdmittedRequest {
            core: Some(core),
            cached_token: Some(cached_token),
            permit: AdmissionPermit::Authenticated(pool.try_acquire()?),
            has_waited,
        })
    }

    /// For a token that this node does not remember. The request counts as unauthenticated until the token is found.
    async fn admit_after_lookup(
        &self,
        admission: AdmissionRequest<'_>,
        deadline: Instant,
    ) -> Result<AdmittedRequest<'_>, ApiError> {
        let limits = &self.settings.limits;
        let slot = limits.acquire_unauthenticated(admission.client.ip(), false)?;
        let mut reached_token_lookup = false;
        let lookup = slot.run_until_evicted(async {
            let core = self.wait_for_core(deadline).await?;
            let (tokens, storage) = (core.tokens(), core.storage());
            if storage.barrier().dr_role().is_secondary() {
                // The node has just been unsealed. The pipeline knows which tokens a secondary accepts.
                return Ok((core, None));
            }
            // A login with an auth method, or something public of an engine, that this node has not heard of yet.
            let is_login =
                admission.path.contains(AUTH_PREFIX) && !admission.path.starts_with("auth/token/");
            if is_login || core.mounts().cached().route(admission.path).is_none() {
                for linearize in [false, true] {
                    if linearize {
                        storage.linearize(deadline).await?;
                    }
                    core.mounts().current(storage).await?;
                    if admission.needs_no_token(dispatch::endpoint_facts(
                        Some(&core),
                        admission.operation,
                        admission.path,
                    )) {
                        return Ok((core, None));
                    }
                    if admission.token.is_some() {
                        break;
                    }
                }
            }
            let Some(token) = admission.token else {
                // Who logs in to a mistyped namespace must not doubt the password.
                let namespace = request::namespace(admission.headers)?;
                let namespace_exists = namespace.is_empty()
                    || core.mounts().cached().namespaces.contains_key(&namespace);
                return Err(if namespace_exists {
                    ApiError::Denied
                } else {
                    namespaces::not_found()
                });
            };
            reached_token_lookup = true;
            let token_entry = self.filter_unexpired(tokens.lookup(storage, token).await?);
            if token_entry.is_some() {
                return Ok((core, token_entry));
            }
            // A malformed header must not keep an invalid token from quotas and audit.
            let consistency = request::read_consistency(admission.headers).unwrap_or_default();
            if consistency.stale && consistency.seen_index.is_none() {
                // What this node knows is what was asked for.
                return Err(invalid_token());
            }
            if !consistency.stale && !self.from_follower && self.node.falls_behind() {
                // It may be long until this node knows; the leader does. Until then it is unauthenticated.
                return Ok((core, None));
            }
            storage.linearize(deadline).await?;
            let token_entry = tokens.lookup(storage, token).await?;
            if self.from_follower
                && token_entry
                    .as_ref()
                    .is_some_and(|cached| cached.entry.is_used_up())
            {
                // This may be a retry of the request that has its last use.
                return Ok((core, None));
            }
            if self.from_follower
                && let Some(id) =
                    request::forwarded_request_id(admission.headers, storage.committed())
                && storage.idempotency_record(&id).await?.is_some()
            {
                // The token has ended with the request, or since: it has been carried out, and this copy is for its answer.
                return Ok((core, None));
            }
            match self.filter_unexpired(token_entry) {
                None => Err(invalid_token()),
                token_entry => Ok((core, token_entry)),
            }
        });
        let lookup = lookup.await.map_err(|_| TOO_MANY_UNAUTHENTICATED)?;
        let lookup = match lookup {
            Err(error)
                if hsm_outage::take_retryable(&error)
                    && !failover::is_node_local(
                        admission.operation,
                        admission.path,
                        admission.headers,
                    ) =>
            {
                let core = self.node.core().ok_or(error)?;
                if reached_token_lookup {
                    // Only a stored entry is decrypted, so the token was issued by this cluster.
                    return Ok(AdmittedRequest {
                        core: Some(core),
                        cached_token: None,
                        permit: AdmissionPermit::Authenticated(
                            limits.pool(self.from_follower).try_acquire()?,
                        ),
                        has_waited: true,
                    });
                }
                (core, None)
            }
            lookup => lookup?,
        };
        match lookup {
            (core, Some(cached_token)) => {
                self.admit_authenticated(core, cached_token, &admission, true)
            }
            (core, None) => Ok(AdmittedRequest {
                core: Some(core),
                cached_token: None,
                permit: AdmissionPermit::Unauthenticated(
                    limits.acquire_unauthenticated(admission.client.ip(), true)?,
                ),
                has_waited: true,
            }),
        }
    }

    /// The node's core, waited for while there will be one in a moment.
    pub(super) async fn wait_for_core(&self, deadline: Instant) -> Result<Arc<Core>, ApiError> {
        if let Some(core) = self.node.core() {
            return Ok(core);
        }
        self.node.core_soon(deadline).await.ok_or_else(|| {
            if self.from_follower {
                // The follower is not sealed: its client is served by whoever leads next.
                ApiError::NotLeader
            } else if self.node.seal_status().removed_from_cluster {
                ApiError::Removed
            } else {
                ApiError::Sealed
            }
        })
    }

    /// Discards a bounded part of a body that is not needed, so that its client sees the answer and keeps the connection.
    pub(super) async fn drain_body<B: RequestBody>(&self, client: ClientAddr, body: B) {
        if body.is_end_stream() {
            return;
        }
        if let Ok(slot) = self
            .settings
            .limits
            .acquire_unauthenticated(client.ip(), false)
        {
            let mut body = BodyStream::new(body);
            // Who loses its place does not see it.
            let _ = slot.run_until_evicted(drain(&mut body)).await;
        }
    }
}

/// Whether a body that is not needed must be taken all the same: HTTP/1 would close the connection without notice, while the client
/// sends this request or its next.
pub(super) fn must_drain_body(head: &Parts) -> bool {
    head.version < Version::HTTP_2 && !head.headers.contains_key(header::EXPECT)
}

impl AdmissionPermit<'_> {
    /// The whole body, up to `most` bytes if the request has shown a valid token.
    pub(super) async fn read_body<B: RequestBody>(
        &mut self,
        server: &HttpServer,
        body: B,
    ) -> Result<Bytes, ApiError> {
        match self {
            Self::Authenticated(permit) => {
                let max_bytes = server.settings.max_request_size;
                read_to_limit(body, max_bytes, |kib| permit.reserve_memory(kib)).await
            }
            Self::Unauthenticated(slot) => {
                let max_bytes = server
                    .settings
                    .max_request_size
                    .min(MAX_UNAUTHENTICATED_BODY_BYTES);
                let read = read_to_limit(body, max_bytes, |_| Ok(()));
                let timed_read = tokio::time::timeout(UNAUTHENTICATED_BODY_TIMEOUT, read);
                let read = Box::pin(slot.run_until_evicted(timed_read)).await;
                let read = read.map_err(|_| TOO_MANY_UNAUTHENTICATED)?;
                read.unwrap_or(Err(ApiError::Overloaded(
                    "timed out reading the request body; try again",
                )))
            }
            // There is none that means anything.
            Self::NodeStatus => Ok(Bytes::new()),
        }
    }

    /// The fields of `body`.
    pub(super) fn parse_fields(
        &mut self,
        server: &HttpServer,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Result<Map<String, Value>, ApiError> {
        let has_token = matches!(self, Self::Authenticated(_));
        let take_memory = |kib| match self {
            Self::Authenticated(permit) => permit.reserve_memory(kib),
            // Bounded by the number of places.
            Self::Unauthenticated(_) | Self::NodeStatus => Ok(()),
        };
        request::parse_body(
            headers,
            body,
            BodyBounds {
                limits: &server.settings.json,
                has_token,
                reserve_memory: take_memory,
            },
        )
    }

    /// The request is carried out from now on: its place is not taken away any more.
    /// Unauthenticated requests' places are shared among tenants and the root's mounts: a login can wait long for another system.
    pub(super) fn protect_from_eviction(
        &self,
        core: Option<&Core>,
        path: &str,
    ) -> Result<(), ApiError> {
        let Self::Unauthenticated(slot) = self else {
            return Ok(());
        };
        let mounts = core.map(|core| core.mounts().cached());
        let route = mounts.as_ref().and_then(|mounts| mounts.route(path));
        let group = route.map_or("", |(mount, _)| {
            mount.namespace.tenant().unwrap_or(&mount.path)
        });
        slot.protect_in_group(group)
            .map_err(|_| TOO_MANY_UNAUTHENTICATED)
    }
}

/// Reads all of `body`, bounded by `most` bytes and by what `take_memory` has left, which is told of every further KiB.
async fn read_to_limit<B: RequestBody>(
    body: B,
    max_bytes: usize,
    mut take_memory: impl FnMut(usize) -> Result<(), ApiError>,
) -> Result<Bytes, ApiError> {
    let mut body = pin!(body);
    // What is only announced gets little room.
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let reserved = announced.min(max_bytes).min(MAX_PREALLOCATED_BODY_BYTES);
    let mut reserved_kib = reserved.div_ceil(1024);
    take_memory(reserved_kib)?;
    let mut buffer = BytesMut::with_capacity(reserved);
    while let Some(frame) = body.frame().await {
        let frame = frame
            .map_err(|_| ApiError::BadRequest("failed to read the request body".to_owned()))?;
        // Trailers mean nothing here.
        let Ok(data) = frame.into_data() else {
            continue;
        };
        if buffer.len() + data.len() > max_bytes {
            return Err(ApiError::BodyTooLarge);
        }
        buffer.extend_from_slice(&data);
        // A client may send its body byte by byte.
        let additional_kib = buffer.len().div_ceil(1024).saturating_sub(reserved_kib);
        take_memory(additional_kib)?;
        reserved_kib += additional_kib;
    }
    Ok(buffer.freeze())
}

/// Takes a bounded part of the body of a restore that nobody wants, so that its sender comes to read the answer.
pub async fn drain(body: &mut BodyStream) {
    let drain = async {
        let mut drained_bytes = 0;
        while let Some(Ok(frame)) = body.frame().await {
            drained_bytes += frame.data_ref().map_or(0, bytes::Bytes::len);
            if drained_bytes > MAX_DRAIN_BYTES {
                return;
            }
        }
    };
    // A slow client does not see the answer.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain).await;
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;

    use super::*;

    #[tokio::test]
    async fn room_for_a_body_counts_before_it_arrives_and_once() {
        for (len, taken) in [(1, [1, 0]), (5000, [5, 0]), (100 << 10, [32, 68])] {
            let mut told = Vec::new();
            let body = Full::new(Bytes::from(vec![7; len]));
            let read = read_to_limit(body, usize::MAX, |kib| {
                told.push(kib);
                Ok(())
            });
            assert_eq!(read.await.unwrap().len(), len);
            assert_eq!(told, taken);
        }
    }
}
