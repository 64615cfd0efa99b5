//! A stream that replays the bytes that were read to detect its protocol.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use zeroize::Zeroizing;

/// Enough for a usual ClientHello or request head, which then reaches its parser in one piece.
const PREFIX_CAPACITY: usize = 2048;

/// A stream that yields `prefix` before it reads from the underlying stream.
pub(crate) struct PrefixedStream<S> {
    /// May hold the first request, with its token.
    pub(super) prefix: Zeroizing<Vec<u8>>,
    consumed: usize,
    stream: S,
}

impl<S> PrefixedStream<S> {
    /// `prefix` holds the bytes that were already read from `stream`.
    pub(crate) fn new(prefix: Vec<u8>, stream: S) -> Self {
        Self {
            prefix: Zeroizing::new(prefix),
            consumed: 0,
            stream,
        }
    }
}

impl<S: AsyncRead + Unpin> PrefixedStream<S> {
    /// Extends the prefix until `is_enough` accepts it. It may grow beyond what is needed.
    pub(super) async fn peek_until(&mut self, is_enough: fn(&[u8]) -> bool) -> io::Result<()> {
        self.prefix.reserve(PREFIX_CAPACITY);
        while !is_enough(&self.prefix) {
            if self.stream.read_buf(&mut *self.prefix).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PrefixedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let unread = this.prefix.get(this.consumed..).unwrap_or_default();
        let Some(chunk) = unread
            .get(..unread.len().min(buffer.remaining()))
            .filter(|chunk| !chunk.is_empty())
        else {
            return Pin::new(&mut this.stream).poll_read(context, buffer);
        };
        buffer.put_slice(chunk);
        this.consumed += chunk.len();
        if this.consumed == this.prefix.len() {
            this.prefix = Zeroizing::default();
            this.consumed = 0;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PrefixedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match bytes {
            // Nearly every response is a single buffer. Unlike `writev`, `send` bypasses the
            // kernel's file layer.
            [single] => Pin::new(&mut self.stream).poll_write(context, single),
            _ => Pin::new(&mut self.stream).poll_write_vectored(context, bytes),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
