//! Reads and writes whole KMIP messages.
//!
//! Invariants
//! - A buffer grows with the bytes that arrive, not with the length that a header declares, and no
//!   copy of a message is left in freed memory.
//! - Large messages share a listener's [`MessageMemory`]. Small ones do not depend on it, so a client
//!   that uses it up delays no ordinary request.

use std::{io, time::Duration};

use strongroom_kit::ZeroizingVec;
use strongroom_kmip::{exchange::message_len, ttlv::HEADER_LEN};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};
use zeroize::Zeroizing;

/// The time for a request to arrive, from its first byte, and for the client to read a response.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for most requests.
const INITIAL_BUFFER_BYTES: usize = 4 << 10;
/// A message up to this size is bounded by the number of connections alone.
const SMALL_MESSAGE_BYTES: usize = 64 << 10;
const LARGE_MESSAGES_MEMORY_BYTES: usize = 128 << 20;

/// The memory that is left for large messages, one permit per byte.
pub(super) struct MessageMemory(Semaphore);

impl Default for MessageMemory {
    fn default() -> Self {
        Self(Semaphore::new(LARGE_MESSAGES_MEMORY_BYTES))
    }
}

/// A request, with its share of the memory.
pub(super) struct RequestMessage<'m> {
    pub(super) bytes: ZeroizingVec,
    _memory: Option<SemaphorePermit<'m>>,
}

/// Why a connection cannot continue.
#[derive(Debug, thiserror::Error)]
pub(super) enum FramingError {
    /// The end of the message is unknown, or too far. This has the response for the client.
    #[error("the client sent something other than a request, or one that is too large")]
    InvalidHeader(ErrorResponse),
    #[error("the client was too slow to send a request or to read a response")]
    Timeout,
    #[error("too many large responses are waiting for their clients")]
    OutOfMemory,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An encoded KMIP error, which holds no secret.
#[derive(Debug)]
pub(super) struct ErrorResponse(pub(super) Vec<u8>);

/// Reads the request that begins with `first_byte`, and nothing after it. `now` is in seconds since
/// the Unix epoch.
pub(super) async fn read_request<'m>(
    stream: &mut (impl AsyncRead + Unpin),
    first_byte: u8,
    memory: &'m MessageMemory,
    now: u64,
) -> Result<RequestMessage<'m>, FramingError> {
    let reading = async {
        let mut header = [first_byte; HEADER_LEN];
        let [_, rest @ ..] = &mut header;
        stream.read_exact(rest).await?;
        let len = message_len(header, now)
            .map_err(|response| FramingError::InvalidHeader(ErrorResponse(response.to_vec())))?;

        let mut bytes = Zeroizing::new(header.to_vec());
        let mut permit = None;
        while bytes.len() < len {
            let filled = bytes.len();
            let size = len.min(INITIAL_BUFFER_BYTES.max(filled * 2));
            if size > SMALL_MESSAGE_BYTES && permit.is_none() {
                let acquired = memory.0.acquire_many(permits_for(len)).await;
                permit = Some(acquired.map_err(|_| FramingError::OutOfMemory)?);
            }
            let mut grown = Zeroizing::new(Vec::with_capacity(size));
            grown.extend_from_slice(&bytes);
            grown.resize(size, 0);
            bytes = grown;
            stream.read_exact(bytes.split_at_mut(filled).1).await?;
        }
        Ok(RequestMessage {
            bytes,
            _memory: permit,
        })
    };
    let outcome = timeout(TRANSFER_TIMEOUT, reading).await;
    outcome.unwrap_or(Err(FramingError::Timeout))
}

/// Sends `response`. A large one does not wait for memory, because it already occupies it.
pub(super) async fn write_response(
    stream: &mut (impl AsyncWrite + Unpin),
    response: &[u8],
    memory: &MessageMemory,
) -> Result<(), FramingError> {
    let _permit = if response.len() > SMALL_MESSAGE_BYTES {
        let acquired = memory.0.try_acquire_many(permits_for(response.len()));
        Some(acquired.map_err(|_| FramingError::OutOfMemory)?)
    } else {
        None
    };
    let writing = async {
        stream.write_all(response).await?;
        stream.flush().await
    };
    let outcome = timeout(TRANSFER_TIMEOUT, writing).await;
    Ok(outcome.map_err(|_| FramingError::Timeout)??)
}

fn permits_for(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use strongroom_kmip::exchange::MAX_MESSAGE_BYTES;

    use super::*;

    /// A request of `len` bytes, whose content is not valid.
    fn request(len: usize) -> Vec<u8> {
        let mut bytes = vec![0x42, 0x00, 0x78, 0x01];
        bytes.extend(u32::try_from(len - HEADER_LEN).unwrap().to_be_bytes());
        bytes.extend((HEADER_LEN..len).map(|position| (position % 251) as u8));
        bytes
    }

    async fn read<'m>(
        stream: &mut (impl AsyncRead + Unpin),
        memory: &'m MessageMemory,
    ) -> Result<RequestMessage<'m>, FramingError> {
        let first_byte = stream.read_u8().await?;
        read_request(stream, first_byte, memory, 0).await
    }

    #[tokio::test]
    async fn pipelined_requests_of_every_size_are_read_one_by_one() {
        let memory = MessageMemory::default();
        let requests = [8, 16, 4096, 4104, MAX_MESSAGE_BYTES, 24].map(request);
        let sent = requests.concat();
        let mut stream = sent.as_slice();
        for expected in requests {
            let request = read(&mut stream, &memory).await.unwrap();
            assert!(*request.bytes == expected, "{}", expected.len());
        }
        assert_eq!(memory.0.available_permits(), LARGE_MESSAGES_MEMORY_BYTES);
    }

    #[tokio::test]
    async fn an_invalid_header_is_refused_without_reading_further() {
        let memory = MessageMemory::default();
        for sent in [request(MAX_MESSAGE_BYTES + 8), b"GET / HTTP/1.1".to_vec()] {
            let mut stream = sent.as_slice();
            let outcome = read(&mut stream, &memory).await;
            assert!(matches!(outcome, Err(FramingError::InvalidHeader(_))));
            assert_eq!(stream.len(), sent.len() - HEADER_LEN);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_request_times_out_and_has_reserved_only_for_what_arrived() {
        let memory = MessageMemory::default();
        for (sent, reserved) in [(3, 0), (60 << 10, 0), (70 << 10, MAX_MESSAGE_BYTES)] {
            let (mut client, mut server) = tokio::io::duplex(MAX_MESSAGE_BYTES);
            let bytes = request(MAX_MESSAGE_BYTES);
            client.write_all(&bytes[..sent]).await.unwrap();
            let available = async {
                tokio::time::sleep(TRANSFER_TIMEOUT / 2).await;
                memory.0.available_permits()
            };
            let (outcome, available) = tokio::join!(read(&mut server, &memory), available);
            assert!(matches!(outcome, Err(FramingError::Timeout)));
            assert_eq!(available, LARGE_MESSAGES_MEMORY_BYTES - reserved);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_times_out() {
        let (_client, mut server) = tokio::io::duplex(64);
        let outcome = write_response(&mut server, &[0; 128], &MessageMemory::default()).await;
        assert!(matches!(outcome, Err(FramingError::Timeout)));
    }

    #[tokio::test(start_paused = true)]
    async fn small_messages_pass_while_the_memory_is_used_up() {
        let memory = MessageMemory(Semaphore::new(0));
        let (small, large) = (request(SMALL_MESSAGE_BYTES), request(100 << 10));
        assert!(read(&mut small.as_slice(), &memory).await.is_ok());
        let outcome = read(&mut large.as_slice(), &memory).await;
        assert!(matches!(outcome, Err(FramingError::Timeout)));

        let mut sink = tokio::io::sink();
        assert!(write_response(&mut sink, &small, &memory).await.is_ok());
        let outcome = write_response(&mut sink, &large, &memory).await;
        assert!(matches!(outcome, Err(FramingError::OutOfMemory)));
    }
}
