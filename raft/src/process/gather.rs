//! Lets a batch grow by what other tasks are about to send. No timer is waited for.

use std::time::Duration;

use tokio::{sync::mpsc::Receiver, task::yield_now};

use super::runtime::Instant;

/// After this time nobody more is let ahead.
const MAX_GATHER_TIME: Duration = Duration::from_millis(2);
/// So many share what a batch costs well enough.
const TARGET_BATCH_SIZE: usize = 128;

/// Yields to tasks that are ready and adds what they send to `batch`, up to `most` in all; again as long as that brings more. Who is alone
/// waits for one yield.
pub(crate) async fn gather<T>(receiver: &mut Receiver<T>, batch: &mut Vec<T>, max_items: usize) {
    gather_for(receiver, batch, max_items, MAX_GATHER_TIME).await;
}

async fn gather_for<T>(
    receiver: &mut Receiver<T>,
    batch: &mut Vec<T>,
    max_items: usize,
    max_time: Duration,
) {
    let (started_at, mut previous_len) = (Instant::now(), 1);
    loop {
        yield_now().await;
        while batch.len() < max_items
            && let Ok(item) = receiver.try_recv()
        {
            batch.push(item);
        }
        if batch.len() <= previous_len
            || batch.len() >= TARGET_BATCH_SIZE
            || started_at.elapsed() >= max_time
        {
            return;
        }
        previous_len = batch.len();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tokio::sync::mpsc::channel;

    use super::*;

    /// The size of a batch of one, to which so many come during each yield. A yield too many fails.
    fn gathered(arrivals: &[usize], max_items: usize, longest: Duration) -> usize {
        let (to, mut receiver) = channel(1024);
        let mut batch = vec![()];
        {
            let mut gathering = pin!(gather_for(&mut receiver, &mut batch, max_items, longest));
            let mut arrivals = arrivals.iter();
            while gathering.as_mut().now_or_never().is_none() {
                for _ in 0..*arrivals.next().unwrap() {
                    to.try_send(()).unwrap();
                }
            }
        }
        batch.len()
    }

    #[tokio::test]
    async fn a_batch_grows_while_more_come_and_within_bounds() {
        for (arrivals, max_items, longest, size) in [
            (&[0][..], 1000, Duration::MAX, 1),
            (&[2, 3, 0], 1000, Duration::MAX, 6),
            (
                &[50, TARGET_BATCH_SIZE],
                1000,
                Duration::MAX,
                51 + TARGET_BATCH_SIZE,
            ),
            (&[2], 1000, Duration::ZERO, 3),
            (&[9, 9], 4, Duration::MAX, 4),
        ] {
            assert_eq!(gathered(arrivals, max_items, longest), size, "{arrivals:?}");
        }
    }
}
