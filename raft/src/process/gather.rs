//! Grows a batch with the items that other ready tasks are about to send, without waiting for a
//! timer.

use std::time::Duration;

use tokio::{sync::mpsc::Receiver, task::yield_now};

use super::runtime::Instant;

/// Gathering stops after this time.
const MAX_GATHER_TIME: Duration = Duration::from_millis(2);
/// Gathering stops at this size, which amortizes the cost of a batch well enough.
const TARGET_BATCH_SIZE: usize = 128;

/// Yields to ready tasks and adds the items that they send to `batch`, up to `max_items` in total.
/// Repeats while the batch grows, so a lone item waits for only one yield.
pub(crate) async fn gather<T>(receiver: &mut Receiver<T>, batch: &mut Vec<T>, max_items: usize) {
    gather_with_time_limit(receiver, batch, max_items, MAX_GATHER_TIME).await;
}

async fn gather_with_time_limit<T>(
    receiver: &mut Receiver<T>,
    batch: &mut Vec<T>,
    max_items: usize,
    max_time: Duration,
) {
    let started_at = Instant::now();
    let mut previous_len = 1;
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

    /// The final size of a batch of one item, if `arrivals` gives the number of items sent during
    /// each yield. Panics on an extra yield.
    fn gathered(arrivals: &[usize], max_items: usize, max_time: Duration) -> usize {
        let (to, mut receiver) = channel(1024);
        let mut batch = vec![()];
        {
            let mut gathering = pin!(gather_with_time_limit(
                &mut receiver,
                &mut batch,
                max_items,
                max_time
            ));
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
    async fn a_batch_grows_while_items_arrive_up_to_its_size_and_time_limits() {
        for (arrivals, max_items, max_time, size) in [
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
            assert_eq!(
                gathered(arrivals, max_items, max_time),
                size,
                "{arrivals:?}"
            );
        }
    }
}
