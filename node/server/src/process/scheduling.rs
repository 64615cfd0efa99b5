//! Requests `SCHED_BATCH`, so that a thread that wakes up does not preempt the running one.
//!
//! Under load, every request wakes a thread: a worker whose socket became readable, or the log
//! writer. By default the kernel lets the woken thread preempt the running one, which is a worker
//! of this process or its client, and most of these context switches gain nothing. `SCHED_BATCH`
//! (sched(7)) disables that preemption without changing the CPU share. On two cores this gives a
//! quarter more reads and a fifth more writes per second, at the same latency for a single client.

use rustix::process::getpriority_process;
use thread_priority::{
    NormalThreadSchedulePolicy::{Batch, Other},
    ThreadPriority, ThreadPriorityValue, ThreadSchedulePolicy, set_thread_priority_and_policy,
    thread_native_id, thread_schedule_policy,
};

/// Why the policy could not be set.
#[derive(Debug, thiserror::Error)]
enum SchedulingError {
    #[error(transparent)]
    ReadNice(#[from] rustix::io::Errno),
    #[error("the nice value {0} is out of range")]
    NiceOutOfRange(i32),
    #[error("{0:?}")]
    SetPolicy(thread_priority::Error),
}

/// Sets the policy of the calling thread and of all threads that it starts, unless the operator
/// chose another policy.
pub(crate) fn use_batch_scheduling() {
    if !matches!(
        thread_schedule_policy(),
        Ok(ThreadSchedulePolicy::Normal(Other))
    ) {
        return;
    }
    if let Err(error) = set_batch_policy() {
        // A sandbox may forbid it. The server is then slower, but still correct.
        tracing::info!(%error, "SCHED_BATCH could not be set");
    }
}

fn set_batch_policy() -> Result<(), SchedulingError> {
    let nice = getpriority_process(None)?;
    let priority = priority_for_nice(nice).ok_or(SchedulingError::NiceOutOfRange(nice))?;
    let batch = ThreadSchedulePolicy::Normal(Batch);
    set_thread_priority_and_policy(thread_native_id(), priority, batch)
        .map_err(SchedulingError::SetPolicy)
}

/// Returns the priority that preserves the nice value `nice` (-20 to 19). `thread_priority` maps
/// priorities 0 to 99 onto nice values, and always sets one together with the policy.
pub(super) fn priority_for_nice(nice: i32) -> Option<ThreadPriority> {
    // Take the middle of the priorities that map to `nice`, because the crate computes with floats.
    let from_top = ((nice + 20) * 99 + 49) / 39;
    let value = u8::try_from(99 - from_top.min(99)).ok()?;
    let value = ThreadPriorityValue::try_from(value).ok()?;
    Some(ThreadPriority::Crossplatform(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// On a new thread, adds `nice` to the nice value and calls `use_batch_scheduling`. Returns the
    /// policy and the nice value before and after that call.
    fn before_and_after(nice: i32) -> [(ThreadSchedulePolicy, i32); 2] {
        let now = || {
            let nice = getpriority_process(None).unwrap();
            (thread_schedule_policy().unwrap(), nice)
        };
        let changing = move || {
            rustix::process::nice(nice).unwrap();
            let before = now();
            use_batch_scheduling();
            let inherited = std::thread::spawn(now).join().unwrap();
            assert_eq!(now(), inherited);
            [before, inherited]
        };
        std::thread::spawn(changing).join().unwrap()
    }

    #[test]
    fn the_policy_is_set_and_the_nice_value_stays() {
        for increment in [0, 1, 5] {
            let [before, after] = before_and_after(increment);
            let policy = if before.0 == ThreadSchedulePolicy::Normal(Other) {
                ThreadSchedulePolicy::Normal(Batch)
            } else {
                before.0
            };
            assert_eq!(after, (policy, before.1));
        }
    }

    #[test]
    fn every_nice_value_has_a_priority_that_maps_back_to_it() {
        for nice in -20..=19 {
            let policy = ThreadSchedulePolicy::Normal(Batch);
            assert_eq!(
                priority_for_nice(nice).unwrap().to_posix(policy).unwrap(),
                nice
            );
        }
    }
}
