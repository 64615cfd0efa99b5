//! The queue for chunks of direct seal wrap, which all other jobs overtake.
//!
//! Invariant: neither kind of job starves. While chunks wait, at least one job in
//! [`CHUNK_TURN`] is a chunk.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
};

use async_channel::{Receiver, Sender};
use futures_util::future::{Either, select};

/// One job in this many is a chunk, if one waits.
const CHUNK_TURN: usize = 4;

pub(crate) struct ChunkQueue<T> {
    pub(crate) sender: Sender<T>,
    receiver: Receiver<T>,
    /// The number of other jobs that were started since the last chunk.
    overtaken: AtomicUsize,
}

impl<T> ChunkQueue<T> {
    pub(crate) fn new(capacity: usize) -> Self {
        let (sender, receiver) = async_channel::bounded(capacity);
        Self {
            sender,
            receiver,
            overtaken: AtomicUsize::new(0),
        }
    }

    /// Blocks until `others` or this queue has a job. Returns `None` once `others` is closed and
    /// both are empty.
    pub(crate) fn next_job(&self, others: &Receiver<T>) -> Option<T> {
        if self.overtaken.load(Ordering::Relaxed) + 1 >= CHUNK_TURN {
            self.overtaken.store(0, Ordering::Relaxed);
            if let Ok(chunk) = self.receiver.try_recv() {
                return Some(chunk);
            }
        }

        let other = pin!(async {
            let job = others.recv().await;
            self.overtaken.fetch_add(1, Ordering::Relaxed);
            job
        });
        let chunk = pin!(async {
            let job = self.receiver.recv().await;
            self.overtaken.store(0, Ordering::Relaxed);
            job
        });
        // `select` polls its first future first.
        let job = match block_on(select(other, chunk)) {
            Either::Left((job, _)) | Either::Right((job, _)) => job,
        };
        job.ok().or_else(|| {
            self.receiver.close();
            others.try_recv().or_else(|_| self.receiver.try_recv()).ok()
        })
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn block_on<F: Future>(future: F) -> F::Output {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_jobs_overtake_chunks_without_starving_them() {
        let chunks = ChunkQueue::new(8);
        let (sender, others) = async_channel::bounded(8);
        "ABC"
            .chars()
            .for_each(|job| chunks.sender.try_send(job).unwrap());
        "abcde"
            .chars()
            .for_each(|job| sender.try_send(job).unwrap());
        sender.close();
        let order: String = std::iter::from_fn(|| chunks.next_job(&others)).collect();
        assert_eq!(order, "abcAdeBC");
        assert!(chunks.sender.is_closed());
    }
}
