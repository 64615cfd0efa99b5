//! Reads and parses a request's body, within the limits of its [permit](AdmissionPermit) and the
//! node's [memory].

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use serde_json::{Map, Value};

use super::{
    HttpServer,
    admit::AdmissionPermit,
    head::RequestHead,
    limits::TOO_MANY_UNAUTHENTICATED,
    request::{self, BodyBounds},
    timeouts::{leader_wait_deadline, usable_time},
};
use crate::{
    message::{
        error::ApiError,
        memory::{self, BODY_COPIES, MAX_UNCOUNTED_BYTES, RequestMemory, Turn},
    },
    ports::BodyStream,
};

/// Largest body of a request without a valid token. It must fit the certificates of a join request,
/// or the PGP keys of `sys/init`.
const MAX_UNAUTHENTICATED_BODY_BYTES: usize = 256 << 10;
/// Timeout for reading the whole body of a request without a valid token.
const UNAUTHENTICATED_BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// This much of a declared length is allocated before the bytes arrive.
const MAX_PREALLOCATED_BYTES: usize = 256 << 10;
/// Random, so that the retries of a flood do not arrive together.
const REFUSAL_DELAY_MS: Range<u64> = 1000..3000;
/// The copies of a smaller body are not counted. Requests without a valid token are few, so for
/// them that holds up to [`MAX_UNCOUNTED_BYTES`], which covers ordinary logins.
const MAX_SMALL_BODY_BYTES: usize = 1 << 10;

impl AdmissionPermit<'_> {
    /// Starts counting the request's memory. The KMIP listener has its own limits.
    pub(super) fn count_memory(&self, server: &HttpServer, head: &RequestHead) {
        let limits = &server.settings.limits;
        let memory = match (self, &head.token) {
            _ if head.client.is_kmip() => return,
            (Self::NodeStatus, _) => return,
            (Self::Authenticated(_), Some(token)) => limits.request_memory(token),
            _ => limits.unauthenticated_memory(head.client.ip()),
        };
        head.shared.memory.get_or_init(|| memory);
    }

    /// Reads the whole body, within the limits that apply to this kind of permit.
    pub(super) async fn read_body(
        &self,
        server: &HttpServer,
        body: &mut BodyStream,
        memory: Option<&RequestMemory>,
    ) -> Result<Bytes, ApiError> {
        let max_bytes = server.settings.max_request_size;
        match self {
            Self::Authenticated(_) => {
                let declared_len = declared_len(body).min(max_bytes);
                if let Some(memory) = memory.filter(|_| declared_len > MAX_PREALLOCATED_BYTES) {
                    memory.reserve_declared_body(declared_len)?;
                }
                let reserve = |bytes| memory.map_or(Ok(()), |memory| memory.reserve_body(bytes));
                read_to_limit(body, max_bytes, reserve).await
            }
            Self::Unauthenticated(slot) => {
                // Not counted: the number of slots and the small limit bound this memory.
                let max_bytes = max_bytes.min(MAX_UNAUTHENTICATED_BODY_BYTES);
                let read = read_to_limit(body, max_bytes, |_| Ok(()));
                let timed_read = tokio::time::timeout(UNAUTHENTICATED_BODY_TIMEOUT, read);
                let read = Box::pin(slot.run_until_evicted(timed_read)).await;
                let read = read.map_err(|_| TOO_MANY_UNAUTHENTICATED)?;
                read.unwrap_or(Err(ApiError::Overloaded(
                    "timed out reading the request body; try again",
                )))
            }
            // Status endpoints ignore a body.
            Self::NodeStatus => Ok(Bytes::new()),
        }
    }

    /// The turn that a request with a body of `len` bytes must wait for, if any.
    pub(super) fn turn(&self, head: &RequestHead, len: usize) -> Option<Turn> {
        let memory = head.shared.memory.get()?;
        match self {
            Self::Authenticated(_) if len > MAX_SMALL_BODY_BYTES => Some(Turn::Body(len)),
            Self::Authenticated(_) => memory.is_busy_reading().then_some(Turn::Read),
            // Small ones never wait, because many clients may share an address.
            Self::Unauthenticated(_) | Self::NodeStatus => {
                (len > MAX_UNCOUNTED_BYTES).then_some(Turn::Body(len))
            }
        }
    }

    /// Waits for the client's earlier requests, and reserves the copies of the body.
    pub(super) async fn wait_for(
        &self,
        turn: Turn,
        server: &HttpServer,
        head: &RequestHead,
    ) -> Result<(), ApiError> {
        let Some(memory) = head.shared.memory.get() else {
            return Ok(());
        };
        let waiting = memory.wait_for(turn, server.from_follower);
        let waiting = tokio::time::timeout_at(leader_wait_deadline(head.deadline).into(), waiting);
        let waited = match self {
            Self::Unauthenticated(slot) => {
                let waited = slot.run_until_evicted(waiting).await;
                waited.map_err(|_| TOO_MANY_UNAUTHENTICATED)?
            }
            Self::Authenticated(_) | Self::NodeStatus => waiting.await,
        };
        waited.map_err(|_elapsed| memory::refused())?;
        match turn {
            Turn::Body(len) => memory.reserve_body_copies(len * BODY_COPIES),
            Turn::Read => Ok(()),
        }
    }

    /// Parses `body`, and reserves the memory that its fields take.
    pub(super) fn parse_fields(
        &self,
        server: &HttpServer,
        head: &RequestHead,
        body: &Bytes,
    ) -> Result<Map<String, Value>, ApiError> {
        let has_token = matches!(self, Self::Authenticated(_));
        // A request without a valid token has few fields.
        let memory = head.shared.memory.get().filter(|_| has_token);
        let bounds = BodyBounds {
            limits: &server.settings.json,
            has_token,
            reserve_memory: |kib: usize| {
                memory.map_or(Ok(()), |it| it.reserve_body_copies(kib << 10))
            },
        };
        request::parse_body(&head.headers, body, bounds)
    }
}

pub(super) fn may_be_large(body: &BodyStream) -> bool {
    let max_len = body.size_hint().upper();
    max_len.is_none_or(|len| len > MAX_UNCOUNTED_BYTES as u64)
}

/// Delays the 503 for a large body that found no memory. A flood that retries at once would
/// otherwise keep the node busy discarding bodies, and delay other clients.
pub(super) async fn delay_refusal(deadline: Instant) {
    let delay = Duration::from_millis(rand::random_range(REFUSAL_DELAY_MS));
    tokio::time::sleep(delay.min(usable_time(Instant::now(), deadline) / 2)).await;
}

fn declared_len(body: &BodyStream) -> usize {
    usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX)
}

/// Reads all of `body`, up to `max_bytes`. `reserve` is called with the buffer's size before that
/// is allocated, and may refuse it.
async fn read_to_limit(
    body: &mut BodyStream,
    max_bytes: usize,
    mut reserve: impl FnMut(usize) -> Result<(), ApiError>,
) -> Result<Bytes, ApiError> {
    let declared_len = declared_len(body);
    let capacity = declared_len.min(max_bytes).min(MAX_PREALLOCATED_BYTES);
    reserve(capacity)?;
    let mut buffer = Vec::with_capacity(capacity);

    while let Some(frame) = body.frame().await {
        let frame = frame
            .map_err(|_| ApiError::BadRequest("failed to read the request body".to_owned()))?;
        // Trailers are ignored.
        let Ok(data) = frame.into_data() else {
            continue;
        };
        let len = buffer.len() + data.len();
        if len > max_bytes {
            return Err(ApiError::BodyTooLarge);
        }
        if len > buffer.capacity() {
            let final_len = if len <= declared_len {
                declared_len
            } else {
                max_bytes
            };
            let capacity = len.max(2 * buffer.capacity()).min(final_len).min(max_bytes);
            reserve(capacity)?;
            buffer.reserve_exact(capacity - buffer.len());
        }
        buffer.extend_from_slice(&data);
    }
    Ok(buffer.into())
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use http_body_util::Full;

    use super::*;

    #[tokio::test]
    async fn a_declared_length_alone_allocates_little() {
        let mut reservations = Vec::new();
        let mut body = BodyStream::new(Full::new(Bytes::from(vec![7; 3 << 20])));
        let read = read_to_limit(&mut body, usize::MAX, |bytes| {
            reservations.push(bytes);
            Ok(())
        });
        read.await.unwrap();
        assert_eq!(reservations, [MAX_PREALLOCATED_BYTES, 3 << 20]);
    }

    #[tokio::test]
    async fn a_buffer_is_reserved_before_it_is_allocated() {
        let chunk = Bytes::from(vec![7; 1000]);
        let declared = BodyStream::new(Full::new(Bytes::from(vec![7; 5000])));
        let chunked = BodyStream::from_stream(stream::iter(vec![Ok::<_, !>(chunk); 5]));
        for (mut body, expected) in [
            (declared, &[5000][..]),
            (chunked, &[0, 1000, 2000, 4000, 6000]),
        ] {
            let mut reservations = Vec::new();
            let read = read_to_limit(&mut body, 6000, |bytes| {
                reservations.push(bytes);
                Ok(())
            });
            assert_eq!(read.await.unwrap().len(), 5000);
            assert_eq!(reservations, expected);
        }
    }
}
