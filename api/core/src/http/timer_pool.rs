//! Reusable timers for time-outs that nearly every request sets and that rarely fire.
//!
//! A timer that is created and dropped enters and leaves the runtime's timer wheel, under its lock.
//! One that is only reset to a later time does neither, so finished timers are pooled and reset.
//! One [`TimerPool`] for each task works best: its timer then wakes the same task every time, and
//! no other thread touches it.
//!
//! Invariants
//! - All timers of one [`TimerPool`] have about the same timeout, or resetting one is no cheaper
//!   than creating one.
//! - No more than [`MAX_POOLED_TIMERS`] are pooled. A pooled timer may fire and wake a task that no
//!   longer waits for it.

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
    time::Instant,
};

use tokio::time::{Sleep, sleep_until};

/// Maximum number of idle timers: about the usual number of requests in flight.
const MAX_POOLED_TIMERS: usize = 256;

/// A pool of reusable timers, for one runtime only. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct TimerPool(Arc<Mutex<Vec<Pin<Box<Sleep>>>>>);

/// The deadline has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

impl TimerPool {
    /// Returns a timer that fires at `deadline`.
    #[must_use]
    pub fn sleep_until(&self, deadline: Instant) -> PooledTimer {
        let pooled = self.lock().pop();
        let sleep = match pooled {
            Some(mut sleep) => {
                sleep.as_mut().reset(deadline.into());
                sleep
            }
            None => Box::pin(sleep_until(deadline.into())),
        };
        PooledTimer {
            sleep: Some(sleep),
            pool: self.clone(),
        }
    }

    /// Runs `future` until `deadline`. No timer is set if it is ready at once.
    ///
    /// # Errors
    /// [`Elapsed`] if it does not finish in time; the future is then dropped.
    pub async fn timeout_at<F: Future>(
        &self,
        deadline: Instant,
        future: F,
    ) -> Result<F::Output, Elapsed> {
        let mut future = pin!(future);
        let mut timer = None;
        poll_fn(|context| {
            if let Poll::Ready(output) = future.as_mut().poll(context) {
                return Poll::Ready(Ok(output));
            }
            let timer = timer.get_or_insert_with(|| self.sleep_until(deadline));
            // Exempt from the task's cooperative budget: a future that uses it up would otherwise
            // never time out.
            pin!(tokio::task::coop::unconstrained(timer))
                .poll(context)
                .map(|()| Err(Elapsed))
        })
        .await
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Pin<Box<Sleep>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A future that is ready at its deadline. Its timer returns to the pool when it is dropped.
#[derive(Debug)]
pub struct PooledTimer {
    /// Taken only on drop.
    sleep: Option<Pin<Box<Sleep>>>,
    pool: TimerPool,
}

impl Future for PooledTimer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.sleep {
            Some(sleep) => sleep.as_mut().poll(context),
            None => Poll::Ready(()),
        }
    }
}

impl Drop for PooledTimer {
    fn drop(&mut self) {
        let Some(sleep) = self.sleep.take() else {
            return;
        };
        let mut pooled = self.pool.lock();
        if pooled.len() < MAX_POOLED_TIMERS {
            pooled.push(sleep);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SOON: Duration = Duration::from_millis(20);
    const LATE: Duration = Duration::from_secs(3600);

    /// The time on the paused clock.
    fn clock() -> Instant {
        tokio::time::Instant::now().into_std()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_future_that_misses_its_deadline_times_out() {
        let timers = TimerPool::default();
        let now = clock();
        assert_eq!(timers.timeout_at(now, async { 1 }).await, Ok(1));
        assert!(timers.lock().is_empty(), "a ready future needs no timer");
        let waits = tokio::task::yield_now();
        assert_eq!(timers.timeout_at(now + LATE, waits).await, Ok(()));
        assert_eq!(timers.lock().len(), 1);
        let never = std::future::pending::<()>();
        assert_eq!(timers.timeout_at(now + SOON, never).await, Err(Elapsed));
        assert!(clock() >= now + SOON);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reused_timer_fires_at_its_new_deadline() {
        let timers = TimerPool::default();
        let (now, later, still_later) = (clock(), SOON * 20, SOON * 21);
        // The timer is reset to a later time while pending, reset after it has fired, and reset to
        // an earlier time.
        for (first, second) in [(later, still_later), (Duration::ZERO, SOON), (LATE, SOON)] {
            let mut timer = timers.sleep_until(now + first);
            let waits = futures_util::poll!(&mut timer).is_pending();
            assert_eq!(waits, !first.is_zero());
            drop(timer);
            let (began, again) = (clock(), timers.sleep_until(clock() + second));
            again.await;
            assert!((second..second + SOON).contains(&(clock() - began)));
            assert_eq!(timers.lock().len(), 1);
        }
    }

    #[tokio::test]
    async fn the_pool_is_bounded() {
        let timers = TimerPool::default();
        let late = Instant::now() + LATE;
        let many: Vec<_> = (0..MAX_POOLED_TIMERS + 9)
            .map(|_| timers.sleep_until(late))
            .collect();
        drop(many);
        assert_eq!(timers.lock().len(), MAX_POOLED_TIMERS);
    }
}
