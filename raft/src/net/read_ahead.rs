//! A buffer between a socket and TLS: rustls reads 4 KiB at a time, which costs five system calls
//! for one record.
//!
//! Invariants
//! - The buffer is allocated only while it holds bytes, so an idle connection uses no memory for
//!   it.
//! - Short messages are not copied: nothing is read ahead before a read has filled the reader's
//!   buffer.

use std::{
    io::{self, IoSlice},
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BufMut as _, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

/// Bytes read at once: almost two TLS records of the maximum size.
const READ_AHEAD_BYTES: usize = 32 << 10;

/// A stream that is read in chunks of up to 32 KiB during bulk transfers. Writes pass through.
#[derive(Debug)]
pub struct ReadAhead<S> {
    stream: S,
    buffered: Bytes,
    /// The last read filled its buffer, so more data is probably waiting.
    expects_more: bool,
}

impl<S> ReadAhead<S> {
    /// Wraps `stream` without reading from it.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            buffered: Bytes::new(),
            expects_more: false,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.buffered.is_empty() {
            if !this.expects_more {
                ready!(Pin::new(&mut this.stream).poll_read(context, out))?;
                this.expects_more = out.remaining() == 0;
                return Poll::Ready(Ok(()));
            }
            let mut chunk = Vec::with_capacity(READ_AHEAD_BYTES);
            let length = ready!(pin!(this.stream.read_buf(&mut chunk)).poll(context))?;
            this.expects_more = length == READ_AHEAD_BYTES;
            this.buffered = chunk.into();
        }
        out.put((&mut this.buffered).take(out.remaining()));
        if this.buffered.is_empty() {
            this.buffered = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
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
        Pin::new(&mut self.stream).poll_write_vectored(context, bytes)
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

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, task::Waker};

    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// A socket that delivers data in bursts; an empty burst is a pause.
    struct Socket {
        bursts: VecDeque<Bytes>,
        reads: usize,
    }

    impl AsyncRead for Socket {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            out: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            match self.bursts.pop_front() {
                Some(pause) if pause.is_empty() => return Poll::Pending,
                Some(mut burst) => {
                    self.reads += 1;
                    out.put_slice(&burst.split_to(burst.len().min(out.remaining())));
                    if !burst.is_empty() {
                        self.bursts.push_front(burst);
                    }
                }
                None => {}
            }
            Poll::Ready(Ok(()))
        }
    }

    /// Reads bursts of these lengths, `step` bytes at a time, and returns how often the socket was
    /// read.
    fn reads(lengths: &[usize], step: usize) -> usize {
        let mut bytes = (0..251).cycle();
        let burst = |length: &usize| bytes.by_ref().take(*length).collect();
        let bursts: VecDeque<Bytes> = lengths.iter().map(burst).collect();
        let sent: Vec<u8> = bursts.iter().flatten().copied().collect();
        let mut stream = ReadAhead::new(Socket { bursts, reads: 0 });
        let mut received = Vec::new();
        let mut buffer = vec![0; step];
        loop {
            let mut into = ReadBuf::new(&mut buffer);
            let context = &mut Context::from_waker(Waker::noop());
            match Pin::new(&mut stream).poll_read(context, &mut into) {
                Poll::Pending => assert!(stream.buffered.is_empty() && into.filled().is_empty()),
                Poll::Ready(_) if into.filled().is_empty() => break,
                Poll::Ready(_) => received.extend_from_slice(into.filled()),
            }
        }
        assert!(received == sent);
        stream.stream.reads
    }

    #[test]
    fn a_long_message_takes_few_reads() {
        for (lengths, want) in [
            (&[300, 0, 300][..], 2),
            (&[17_000], 2),
            (&[17_000, 0, 17_000], 4),
            (&[4096 + 3 * READ_AHEAD_BYTES], 4),
        ] {
            assert_eq!(reads(lengths, 4096), want, "{lengths:?}");
        }
    }

    proptest! {
        #[test]
        fn bytes_are_read_unchanged_and_in_order(
            lengths in vec(prop_oneof![Just(0), Just(READ_AHEAD_BYTES), 1..2 * READ_AHEAD_BYTES], 0..6),
            step in prop_oneof![Just(READ_AHEAD_BYTES), 100..2 * READ_AHEAD_BYTES],
        ) {
            reads(&lengths, step);
        }
    }
}
