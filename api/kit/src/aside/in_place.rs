//! Heavy work on borrowed data, which cannot move to the pool: parsing and auditing large requests.
//!
//! The work stays on its thread, at normal priority, and the runtime continues its other tasks on another thread.

use std::sync::LazyLock;

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
};

static TURNS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(super::pool().width()));

/// Runs `work` now. If it `is_heavy`, other tasks do not wait for it. For the later stages of a request, which [`in_turn`] has paced.
pub fn in_place<T>(is_heavy: bool, work: impl FnOnce() -> T) -> T {
    let has_threads = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if is_heavy && Handle::try_current().is_ok_and(has_threads) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// As [`in_place`], but no more heavy work runs at a time than of one kind in the pool. The limits on requests bound those that wait.
pub async fn in_turn<T>(is_heavy: bool, work: impl FnOnce() -> T) -> T {
    let _turn = if is_heavy {
        Box::pin(TURNS.acquire()).await.ok()
    } else {
        None
    };
    in_place(is_heavy, work)
}
