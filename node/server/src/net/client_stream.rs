//! A client's byte stream, shared between hyper and the request that watches for the client to
//! disconnect.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use parking_lot::Mutex;
use tokio::io::{AsyncBufRead as _, AsyncRead, AsyncWrite, BufReader, ReadBuf};

use super::{activity::ConnectionActivity, connection_memory::ConnectionMemory};

/// hyper doubles its buffer, up to 400 KiB, whenever a read fills it, and an idle connection keeps
/// that buffer. Reads of this size fill none.
const MAX_READ_BYTES: usize = (8 << 10) - 1;

/// Reports its reads and writes to a [`ConnectionActivity`] and a [`ConnectionMemory`]. Clones share
/// the same stream.
pub(super) struct ClientStream<S> {
    /// The buffer holds the one byte that [`ClientStream::poll_end`] may read ahead.
    stream: Arc<Mutex<BufReader<S>>>,
    activity: Arc<ConnectionActivity>,
    memory: Arc<ConnectionMemory>,
}

/// How a client has stopped sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamEnd {
    /// The client has closed the connection, or only its sending side: TCP does not distinguish the
    /// two.
    Eof,
    /// The connection is broken.
    Reset,
}

impl<S> Clone for ClientStream<S> {
    fn clone(&self) -> Self {
        Self {
            stream: Arc::clone(&self.stream),
            activity: Arc::clone(&self.activity),
            memory: Arc::clone(&self.memory),
        }
    }
}

impl<S> ClientStream<S> {
    fn record_write(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.activity.on_write();
        } else {
            self.activity.on_blocked();
            self.memory.set_blocked(true);
        }
        written
    }
}

impl<S: AsyncRead + Unpin> ClientStream<S> {
    pub(super) fn new(
        stream: S,
        activity: Arc<ConnectionActivity>,
        memory: Arc<ConnectionMemory>,
    ) -> Self {
        Self {
            stream: Arc::new(Mutex::new(BufReader::with_capacity(1, stream))),
            activity,
            memory,
        }
    }

    /// Ready once everything that the client will send has been read. Call it only from the task
    /// that reads the stream, because it replaces that task's waker.
    pub(super) fn poll_end(&self, context: &mut Context<'_>) -> Poll<StreamEnd> {
        let mut stream = self.stream.lock();
        match Pin::new(&mut *stream).poll_fill_buf(context) {
            Poll::Ready(Ok([])) => Poll::Ready(StreamEnd::Eof),
            // TLS without `close_notify`.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(StreamEnd::Eof)
            }
            Poll::Ready(Err(_)) => Poll::Ready(StreamEnd::Reset),
            Poll::Ready(Ok(_)) | Poll::Pending => Poll::Pending,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let len = buffer.remaining().min(MAX_READ_BYTES);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(len));
        let mut stream = self.stream.lock();
        let has_read_ahead = !stream.buffer().is_empty();
        ready!(Pin::new(&mut *stream).poll_read(context, &mut part))?;
        if has_read_ahead && part.remaining() > 0 {
            // Read again, or a body would arrive byte by byte. After a failure here, the next read
            // ends the stream.
            let _ = Pin::new(&mut *stream).poll_read(context, &mut part);
        }
        let len = part.filled().len();
        buffer.advance(len);
        self.activity.on_read();
        self.memory.on_decrypted(len);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut *self.stream.lock()).poll_write(context, bytes);
        self.record_write(written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut *self.stream.lock()).poll_write_vectored(context, bytes);
        self.record_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.lock().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut *self.stream.lock()).poll_flush(context);
        if flushed.is_ready() {
            self.activity.on_flush();
        } else {
            self.activity.on_blocked();
        }
        self.memory.set_blocked(flushed.is_pending());
        flushed
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.lock()).poll_shutdown(context)
    }
}
