//! Who gets in: the token is looked up before anything of a body is read, and decides how much the request may take.
//!
//! Invariants
//! - Without a valid token a request gets little: a small body, a short time for it, few places of which one may be taken away again
//!   ([`Places`](crate::places::Places)); and the end of it is 403, unless the endpoint needs no token.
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
use strongroom_kit::{Operation, Where, Who};
use zeroize::Zeroizing;

use super::{
    RequestBody, Server,
    client::Connection,
    limits::{Seat, TOO_MANY_UNAUTHENTICATED},
    places::Place,
    request::{self, Bounds},
};
use crate::{
    dispatch::{self, Facts, failover},
    message::{
        client::ClientAddr,
        error::{ApiError, invalid_token},
        hsm_outage,
    },
    ports::Stream,
    state::{core::Core, mounts::AUTH, namespaces, token::Remembered},
};

/// Largest body of a request without a valid token, bytes: a certificate for a join, keys for an init.
const UNAUTHENTICATED_BODY: usize = 256 << 10;
/// For the whole of it.
const UNAUTHENTICATED_TIME: Duration = Duration::from_secs(10);
/// Most room that is made for a body before it arrives, bytes.
const RESERVED_BODY: usize = 32 << 10;
/// What is still taken of the body of a restore that is refused: a client that is cut off while it sends does not see
/// the answer.
const DRAIN_BYTES: usize = 32 << 20;
const DRAIN_TIME: Duration = Duration::from_secs(3);

/// A request that may go on.
pub(super) struct Admitted<'s> {
    /// What there is on an unsealed node. `None` only for endpoints about the node itself.
    pub(super) core: Option<Arc<Core>>,
    /// Whose token it shows.
    pub(super) caller: Option<Remembered>,
    pub(super) room: Room<'s>,
    /// Whether it was held: its client may have gone away meanwhile.
    pub(super) held: bool,
}

/// What a request may take.
pub(super) enum Room<'s> {
    /// It has shown a valid token.
    Known(Seat<'s>),
    Unauthenticated(Place),
    /// It asks how the node is, which must get through, or an overloaded node is taken for a dead one.
    Local,
}

/// A request's head, as far as it matters here.
pub(super) struct Asks<'a> {
    pub(super) operation: Operation,
    /// The full path.
    pub(super) path: &'a str,
    /// Of its endpoint, as far as this node knew the mounts when it came.
    pub(super) facts: Facts,
    pub(super) token: Option<&'a Zeroizing<String>>,
    pub(super) headers: &'a HeaderMap,
    pub(super) client: ClientAddr,
    pub(super) connection: &'a Connection,
}

impl Asks<'_> {
    /// Whether the endpoint needs no token from who shows what this request does.
    fn are_open(&self, facts: Facts) -> bool {
        match facts.who {
            Who::Anybody | Who::Either => true,
            Who::Visitor => self.token.is_none(),
            Who::Holder | Who::Capable | Who::Sudo => false,
        }
    }
}

impl Server {
    /// Finds out who asks, waiting until `until` for what is needed for that.
    pub(super) async fn admit(
        &self,
        asks: Asks<'_>,
        until: Instant,
    ) -> Result<Admitted<'_>, ApiError> {
        let (facts, core) = (asks.facts, self.node.core());
        if let Some(core) = &core
            && facts.runs != Where::Here
            && core.storage().barrier().dr_role().is_secondary()
            && let Some(admitted) = Box::pin(self.admit_to_secondary(core, &asks, until)).await?
        {
            return Ok(admitted);
        }
        if !asks.are_open(facts) {
            if let (Some(core), Some(token)) = (core, asks.token)
                && let Some(caller) = self.living(core.tokens().recall(core.storage(), token))
            {
                return self.known(core, caller, &asks, false);
            }
            return Box::pin(self.look_up(asks, until)).await;
        }
        let limits = &self.settings.limits;
        if facts.runs != Where::Here {
            // Kept to the end: not among the places of those who are only looked up.
            let place = limits.unauthenticated(asks.client.ip(), true)?;
            let core = Box::pin(place.hold(self.core_in_time(until))).await;
            return Ok(Admitted {
                core: Some(core.map_err(|_| TOO_MANY_UNAUTHENTICATED)??),
                caller: None,
                room: Room::Unauthenticated(place),
                held: true,
            });
        }
        let room = if asks.operation.has_body() {
            Room::Unauthenticated(limits.unauthenticated(asks.client.ip(), true)?)
        } else {
            Room::Local
        };
        Ok(Admitted {
            core,
            caller: None,
            room,
            held: false,
        })
    }

    /// Batch tokens are found for ever, wherever they come from.
    fn living(&self, found: Option<Remembered>) -> Option<Remembered> {
        found.filter(|found| !found.entry.is_expired(self.node.now_ms()))
    }

    fn known(
        &self,
        core: Arc<Core>,
        caller: Remembered,
        asks: &Asks<'_>,
        held: bool,
    ) -> Result<Admitted<'_>, ApiError> {
        asks.connection.is_trusted();
        let pool = self.settings.limits.pool(self.from_follower);
        Ok(Admitted {
            core: Some(core),
            caller: Some(caller),
            room: Room::Known(pool.enter()?),
            held,
        })
    }

    /// For a token that this node does not remember. The request counts as unauthenticated until the token is found.
    async fn look_up(&self, asks: Asks<'_>, until: Instant) -> Result<Admitted<'_>, ApiError> {
        let limits = &self.settings.limits;
        let place = limits.unauthenticated(asks.client.ip(), false)?;
        let mut is_at_token = false;
        let looked = place.hold(async {
            let core = self.core_in_time(until).await?;
            let (tokens, storage) = (core.tokens(), core.storage());
            if storage.barrier().dr_role().is_secondary() {
                // The node has just been unsealed. The pipeline knows which tokens a secondary accepts.
                return Ok((core, None));
            }
            // A login with an auth method, or something public of an engine, that this node has not heard of yet.
            let is_login = asks.path.contains(AUTH) && !asks.path.starts_with("auth/token/");
            if is_login || core.mounts().known().route(asks.path).is_none() {
                for is_newest in [false, true] {
                    if is_newest {
                        storage.linearize(until).await?;
                    }
                    core.mounts().current(storage).await?;
                    if asks.are_open(dispatch::facts(Some(&core), asks.operation, asks.path)) {
                        return Ok((core, None));
                    }
                    if asks.token.is_some() {
                        break;
                    }
                }
            }
            let Some(token) = asks.token else {
                // Who logs in to a mistyped namespace must not doubt the password.
                let named = request::namespace(asks.headers)?;
                let is_there =
                    named.is_empty() || core.mounts().known().namespaces.contains_key(&named);
                return Err(if is_there {
                    ApiError::Denied
                } else {
                    namespaces::not_found()
                });
            };
            is_at_token = true;
            let found = self.living(tokens.lookup(storage, token).await?);
            if found.is_some() {
                return Ok((core, found));
            }
            // A malformed header must not keep an invalid token from quotas and audit.
            let wanted = request::wanted(asks.headers).unwrap_or_default();
            if wanted.stale && wanted.index.is_none() {
                // What this node knows is what was asked for.
                return Err(invalid_token());
            }
            if !wanted.stale && !self.from_follower && self.node.falls_behind() {
                // It may be long until this node knows; the leader does. Until then it is unauthenticated.
                return Ok((core, None));
            }
            storage.linearize(until).await?;
            let found = tokens.lookup(storage, token).await?;
            if self.from_follower && found.as_ref().is_some_and(|it| it.entry.is_used_up()) {
                // This may be a retry of the request that has its last use.
                return Ok((core, None));
            }
            if self.from_follower
                && let Some(id) = request::passed_on_id(asks.headers, storage.committed())
                && storage.outcome(&id).await?.is_some()
            {
                // The token has ended with the request, or since: it has been carried out, and this copy is for its answer.
                return Ok((core, None));
            }
            match self.living(found) {
                None => Err(invalid_token()),
                found => Ok((core, found)),
            }
        });
        let looked = looked.await.map_err(|_| TOO_MANY_UNAUTHENTICATED)?;
        let looked = match looked {
            Err(error)
                if hsm_outage::take_retryable(&error)
                    && !failover::is_node_local(asks.operation, asks.path, asks.headers) =>
            {
                let core = self.node.core().ok_or(error)?;
                if is_at_token {
                    // Only a stored entry is decrypted, so the token was issued by this cluster.
                    return Ok(Admitted {
                        core: Some(core),
                        caller: None,
                        room: Room::Known(limits.pool(self.from_follower).enter()?),
                        held: true,
                    });
                }
                (core, None)
            }
            looked => looked?,
        };
        match looked {
            (core, Some(caller)) => self.known(core, caller, &asks, true),
            (core, None) => Ok(Admitted {
                core: Some(core),
                caller: None,
                room: Room::Unauthenticated(limits.unauthenticated(asks.client.ip(), true)?),
                held: true,
            }),
        }
    }

    /// The node's core, waited for while there will be one in a moment.
    pub(super) async fn core_in_time(&self, until: Instant) -> Result<Arc<Core>, ApiError> {
        if let Some(core) = self.node.core() {
            return Ok(core);
        }
        self.node.core_soon(until).await.ok_or_else(|| {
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
    pub(super) async fn hear_out<B: RequestBody>(&self, client: ClientAddr, body: B) {
        if body.is_end_stream() {
            return;
        }
        if let Ok(place) = self.settings.limits.unauthenticated(client.ip(), false) {
            let mut body = Stream::new(body);
            // Who loses its place does not see it.
            let _ = place.hold(drain(&mut body)).await;
        }
    }
}

/// Whether a body that is not needed must be taken all the same: HTTP/1 would close the connection without notice, while the client
/// sends this request or its next.
pub(super) fn must_be_heard_out(head: &Parts) -> bool {
    head.version < Version::HTTP_2 && !head.headers.contains_key(header::EXPECT)
}

impl Room<'_> {
    /// The whole body, up to `most` bytes if the request has shown a valid token.
    pub(super) async fn body<B: RequestBody>(
        &mut self,
        server: &Server,
        body: B,
    ) -> Result<Bytes, ApiError> {
        match self {
            Self::Known(seat) => {
                let most = server.settings.max_request_size;
                whole(body, most, |kib| seat.take_memory(kib)).await
            }
            Self::Unauthenticated(place) => {
                let most = server.settings.max_request_size.min(UNAUTHENTICATED_BODY);
                let read = whole(body, most, |_| Ok(()));
                let in_time = tokio::time::timeout(UNAUTHENTICATED_TIME, read);
                let read = Box::pin(place.hold(in_time)).await;
                let read = read.map_err(|_| TOO_MANY_UNAUTHENTICATED)?;
                read.unwrap_or(Err(ApiError::Overloaded(
                    "timed out reading the request body; try again",
                )))
            }
            // There is none that means anything.
            Self::Local => Ok(Bytes::new()),
        }
    }

    /// The fields of `body`.
    pub(super) fn fields(
        &mut self,
        server: &Server,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Result<Map<String, Value>, ApiError> {
        let has_token = matches!(self, Self::Known(_));
        let take_memory = |kib| match self {
            Self::Known(seat) => seat.take_memory(kib),
            // Bounded by the number of places.
            Self::Unauthenticated(_) | Self::Local => Ok(()),
        };
        request::fields(
            headers,
            body,
            Bounds {
                limits: &server.settings.json,
                has_token,
                take_memory,
            },
        )
    }

    /// The request is carried out from now on: its place is not taken away any more.
    /// Unauthenticated requests' places are shared among tenants and the root's mounts: a login can wait long for another system.
    pub(super) fn keep(&self, core: Option<&Core>, path: &str) -> Result<(), ApiError> {
        let Self::Unauthenticated(place) = self else {
            return Ok(());
        };
        let mounts = core.map(|core| core.mounts().known());
        let routed = mounts.as_ref().and_then(|mounts| mounts.route(path));
        let purpose = routed.map_or("", |(mount, _)| {
            mount.namespace.tenant().unwrap_or(&mount.path)
        });
        place
            .keep_for(purpose)
            .map_err(|_| TOO_MANY_UNAUTHENTICATED)
    }
}

/// Reads all of `body`, bounded by `most` bytes and by what `take_memory` has left, which is told of every further KiB.
async fn whole<B: RequestBody>(
    body: B,
    most: usize,
    mut take_memory: impl FnMut(usize) -> Result<(), ApiError>,
) -> Result<Bytes, ApiError> {
    let mut body = pin!(body);
    // What is only announced gets little room.
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let reserved = announced.min(most).min(RESERVED_BODY);
    let mut held = reserved.div_ceil(1024);
    take_memory(held)?;
    let mut whole = BytesMut::with_capacity(reserved);
    while let Some(frame) = body.frame().await {
        let frame = frame
            .map_err(|_| ApiError::BadRequest("failed to read the request body".to_owned()))?;
        // Trailers mean nothing here.
        let Ok(data) = frame.into_data() else {
            continue;
        };
        if whole.len() + data.len() > most {
            return Err(ApiError::BodyTooLarge);
        }
        whole.extend_from_slice(&data);
        // A client may send its body byte by byte.
        let more = whole.len().div_ceil(1024).saturating_sub(held);
        take_memory(more)?;
        held += more;
    }
    Ok(whole.freeze())
}

/// Takes a bounded part of the body of a restore that nobody wants, so that its sender comes to read the answer.
pub async fn drain(body: &mut Stream) {
    let drain = async {
        let mut taken = 0;
        while let Some(Ok(frame)) = body.frame().await {
            taken += frame.data_ref().map_or(0, bytes::Bytes::len);
            if taken > DRAIN_BYTES {
                return;
            }
        }
    };
    // A slow client does not see the answer.
    let _ = tokio::time::timeout(DRAIN_TIME, drain).await;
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
            let read = whole(body, usize::MAX, |kib| {
                told.push(kib);
                Ok(())
            });
            assert_eq!(read.await.unwrap().len(), len);
            assert_eq!(told, taken);
        }
    }
}
