//! Reuses the blocking thread that became idle last.
//!
//! Tokio uses its idle blocking threads in rotation. Under a steady load none of them times out, so
//! their number stays at that of the largest burst so far. Here the others get no work, and end.

use std::{
    sync::{Arc, mpsc},
    thread::{self, ThreadId},
    time::Duration,
};

use parking_lot::Mutex;

use crate::process::{IS_SIMULATED, runtime::spawn_blocking};

type BlockingWork = Box<dyn FnOnce() + Send>;

/// Idle blocking threads, the most recently used one last.
pub(super) struct IdleThreadStack {
    idle: Mutex<Vec<(ThreadId, mpsc::SyncSender<BlockingWork>)>>,
    /// How long a thread waits for work before it returns to the runtime.
    linger: Duration,
}

impl IdleThreadStack {
    pub(super) fn new(linger: Duration) -> Arc<Self> {
        Arc::new(Self {
            idle: Mutex::default(),
            linger,
        })
    }

    /// Runs `work` on an idle thread, or else on one of the runtime's.
    pub(super) fn spawn(self: &Arc<Self>, work: impl FnOnce() + Send + 'static) {
        let newest = self.idle.lock().pop();
        if let Some((_, sender)) = newest {
            // This neither blocks nor fails: the thread waits for as long as its sender exists.
            drop(sender.send(Box::new(work)));
            return;
        }
        let stack = Arc::clone(self);
        spawn_blocking(move || {
            work();
            while let Some(work) = stack.wait_for_work() {
                work();
            }
        });
    }

    fn wait_for_work(&self) -> Option<BlockingWork> {
        // The simulation has no thread that could wait.
        if IS_SIMULATED {
            return None;
        }
        let own_id = thread::current().id();
        let (sender, receiver) = mpsc::sync_channel(1);
        self.idle.lock().push((own_id, sender));
        if let Ok(work) = receiver.recv_timeout(self.linger) {
            return Some(work);
        }
        self.idle.lock().retain(|(id, _)| *id != own_id);
        // Fails at once, unless `spawn` has just taken the sender.
        receiver.recv().ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    fn next_thread(stack: &Arc<IdleThreadStack>) -> ThreadId {
        let (sender, receiver) = mpsc::channel();
        stack.spawn(move || sender.send(thread::current().id()).unwrap());
        receiver.recv().unwrap()
    }

    fn wait_until_idle(stack: &IdleThreadStack, count: usize) {
        while stack.idle.lock().len() != count {
            thread::yield_now();
        }
    }

    #[tokio::test]
    async fn after_a_burst_one_thread_gets_all_work() {
        let stack = IdleThreadStack::new(Duration::from_secs(600));
        let burst = Arc::new(Barrier::new(4));
        for _ in 0..4 {
            let burst = Arc::clone(&burst);
            stack.spawn(move || {
                burst.wait();
            });
        }
        wait_until_idle(&stack, 4);
        let mut used = Vec::new();
        for _ in 0..8 {
            used.push(next_thread(&stack));
            wait_until_idle(&stack, 4);
        }
        stack.idle.lock().clear();
        used.dedup();
        assert_eq!(used.len(), 1);
    }

    #[tokio::test]
    async fn no_work_is_lost_to_a_thread_that_times_out() {
        let stack = IdleThreadStack::new(Duration::ZERO);
        for _ in 0..500 {
            next_thread(&stack);
        }
        wait_until_idle(&stack, 0);
    }
}
