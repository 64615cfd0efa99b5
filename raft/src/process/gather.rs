//! Lets a batch grow by what other tasks are about to send. No timer is waited for.

use std::time::Duration;

use tokio::{sync::mpsc::Receiver, task::yield_now};

use super::runtime::Instant;

/// After this time nobody more is let ahead.
const LONGEST: Duration = Duration::from_millis(2);
/// So many share what a batch costs well enough.
const ENOUGH: usize = 128;

/// Yields to tasks that are ready and adds what they send to `batch`, up to `most` in all; again as long as that brings more. Who is alone
/// waits for one yield.
pub(crate) async fn gather<T>(from: &mut Receiver<T>, batch: &mut Vec<T>, most: usize) {
    gather_for(from, batch, most, LONGEST).await;
}

async fn gather_for<T>(from: &mut Receiver<T>, batch: &mut Vec<T>, most: usize, longest: Duration) {
    let (began, mut before) = (Instant::now(), 1);
    loop {
        yield_now().await;
        while batch.len() < most
            && let Ok(one) = from.try_recv()
        {
            batch.push(one);
        }
        if batch.len() <= before || batch.len() >= ENOUGH || began.elapsed() >= longest {
            return;
        }
        before = batch.len();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tokio::sync::mpsc::channel;

    use super::*;

    /// The size of a batch of one, to which so many come during each yield. A yield too many fails.
    fn gathered(arrivals: &[usize], most: usize, longest: Duration) -> usize {
        let (to, mut from) = channel(1024);
        let mut batch = vec![()];
        {
            let mut gathering = pin!(gather_for(&mut from, &mut batch, most, longest));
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
        for (arrivals, most, longest, size) in [
            (&[0][..], 1000, Duration::MAX, 1),
            (&[2, 3, 0], 1000, Duration::MAX, 6),
            (&[50, ENOUGH], 1000, Duration::MAX, 51 + ENOUGH),
            (&[2], 1000, Duration::ZERO, 3),
            (&[9, 9], 4, Duration::MAX, 4),
        ] {
            assert_eq!(gathered(arrivals, most, longest), size, "{arrivals:?}");
        }
    }
}
