//! The priority of the threads of the *CPU pool*, which runs CPU-intensive work for requests.
//!
//! They run at a higher nice value than the rest of the server. If the process is allowed to leave
//! `SCHED_IDLE` again, they also run under that policy, the only one that a waking `SCHED_BATCH`
//! thread preempts. A *watchdog* thread keeps them from starving there. `node/DESIGN.md` gives the
//! reasons.
//!
//! Invariant: only the watchdog moves a thread into `SCHED_IDLE`, and it moves a starved thread out
//! again. It does not allocate to do so, because a starved thread may hold a lock of the memory
//! allocator.
//!
//! Source: sched(7), proc_pid_stat(5).

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    sync::{LazyLock, mpsc},
    time::Duration,
};

use rustix::process::{getpriority_process, setpriority_process};
use thread_priority::{
    NormalThreadSchedulePolicy::{Batch, Idle, Other},
    ThreadId, ThreadPriority, ThreadSchedulePolicy, set_thread_priority_and_policy,
    thread_native_id, thread_schedule_policy,
};

use super::scheduling::priority_for_nice;

/// Added to the nice value: against one busy thread of the server, a pool thread gets a quarter of
/// a processor.
const NICE_INCREMENT: i32 = 5;
const MAX_NICE: i32 = 19;
/// A runnable thread that gains no clock tick (10 ms) of CPU time in this period is starved.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// For this many polls, a thread that was starved stays out of `SCHED_IDLE`.
const POLLS_OUTSIDE_IDLE: u32 = 20;

/// Starts the watchdog, which inherits its priority from the first thread that accesses this
/// static.
static WATCHDOG: LazyLock<io::Result<mpsc::Sender<WatchedThread>>> = LazyLock::new(|| {
    let (sender, threads) = mpsc::channel();
    let thread = std::thread::Builder::new().name("cpu-watchdog".to_owned());
    thread.spawn(move || run_watchdog(&threads)).map(|_| sender)
});

/// The number of processors, all of which the pool may use because requests have a higher priority.
/// `None` under a CPU quota: once the pool had used that up, requests would be throttled too.
pub(crate) fn processors_without_quota() -> Option<usize> {
    let processors = rustix::thread::sched_getaffinity(None).ok()?.count() as usize;
    (std::thread::available_parallelism().ok()?.get() >= processors).then_some(processors)
}

/// Lowers the priority of the calling thread, which must never exit.
pub(crate) fn lower_thread_priority() {
    if let Err(reason) = try_lower_thread_priority() {
        static LOGGED: std::sync::Once = std::sync::Once::new();
        LOGGED.call_once(|| tracing::info!(%reason, "the CPU pool does not use SCHED_IDLE"));
    }
}

fn try_lower_thread_priority() -> io::Result<()> {
    let watchdog = WATCHDOG.as_ref();
    let nice = (getpriority_process(None)? + NICE_INCREMENT).min(MAX_NICE);
    // Raise the nice value one too far, then lower it again: lowering it needs the same permission
    // as leaving `SCHED_IDLE`.
    setpriority_process(None, (nice + 1).min(MAX_NICE))?;
    if nice == MAX_NICE || setpriority_process(None, nice).is_err() {
        return Err(io::Error::other(format!(
            "its threads could not leave it again: that needs a nice limit (RLIMIT_NICE) that \
             allows {nice}"
        )));
    }
    let Ok(policy @ ThreadSchedulePolicy::Normal(Batch | Other)) = thread_schedule_policy() else {
        return Err(io::Error::other("another scheduling policy is set"));
    };
    let thread = WatchedThread {
        id: thread_native_id(),
        policy,
        stat: File::open("/proc/thread-self/stat")?,
        starvation: StarvationTracker::default(),
    };
    let watchdog = watchdog.map_err(|error| io::Error::other(error.to_string()))?;
    let sent = watchdog.send(thread);
    sent.map_err(|_| io::Error::other("the watchdog has ended"))
}

struct WatchedThread {
    id: ThreadId,
    /// Its policy outside `SCHED_IDLE`.
    policy: ThreadSchedulePolicy,
    stat: File,
    starvation: StarvationTracker,
}

/// A change of a thread's scheduling policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PolicyChange {
    EnterIdle,
    LeaveIdle,
}

fn run_watchdog(new_threads: &mpsc::Receiver<WatchedThread>) {
    // `thread_priority` sets the policy of the given thread, and then the nice value of the calling
    // one. Its result does not say which step failed, so it is ignored: a thread that could not
    // enter `SCHED_IDLE` stays as it is.
    let Some(watchdog_priority) = priority_for_nice(getpriority_process(None).unwrap_or_default())
    else {
        return;
    };
    let set_policy = |thread: &WatchedThread, change: PolicyChange| {
        let (priority, policy) = match change {
            PolicyChange::EnterIdle => (ThreadPriority::Min, ThreadSchedulePolicy::Normal(Idle)),
            PolicyChange::LeaveIdle => (watchdog_priority, thread.policy),
        };
        let _ = set_thread_priority_and_policy(thread.id, priority, policy);
    };

    // Block until the first thread arrives, instead of polling.
    let mut threads: Vec<WatchedThread> = new_threads.recv().into_iter().collect();
    for thread in &threads {
        set_policy(thread, PolicyChange::EnterIdle);
    }

    loop {
        match new_threads.recv_timeout(POLL_INTERVAL) {
            Ok(thread) => {
                set_policy(&thread, PolicyChange::EnterIdle);
                threads.push(thread);
            }
            Err(mpsc::RecvTimeoutError::Timeout) => {
                for thread in &mut threads {
                    let sample = ThreadCpuSample::read(&thread.stat);
                    if let Some(change) = thread.starvation.observe(sample) {
                        set_policy(thread, change);
                    }
                }
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => return,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ThreadCpuSample {
    is_runnable: bool,
    /// CPU time in clock ticks.
    ticks: u64,
}

impl ThreadCpuSample {
    fn read(stat: &File) -> Option<Self> {
        let mut line = [0; 512];
        let len = stat.read_at(&mut line, 0).ok()?;
        // The thread's name, in parentheses, may contain anything.
        let (_, fields) = str::from_utf8(line.get(..len)?).ok()?.rsplit_once(") ")?;
        let mut fields = fields.split(' ');
        let is_runnable = fields.next()? == "R";
        let user: u64 = fields.nth(10)?.parse().ok()?;
        let system: u64 = fields.next()?.parse().ok()?;
        Some(Self {
            is_runnable,
            ticks: user + system,
        })
    }
}

#[derive(Default)]
struct StarvationTracker {
    last_sample: ThreadCpuSample,
    /// Polls until the thread returns to `SCHED_IDLE`; 0 while it is there.
    polls_until_idle: u32,
}

impl StarvationTracker {
    /// Returns the policy change that the thread needs, if any. A thread that cannot be sampled
    /// counts as starved.
    fn observe(&mut self, sample: Option<ThreadCpuSample>) -> Option<PolicyChange> {
        let is_starved =
            sample.is_none_or(|current| current.is_runnable && current == self.last_sample);
        self.last_sample = sample.unwrap_or_default();
        if is_starved {
            self.polls_until_idle = POLLS_OUTSIDE_IDLE;
            return Some(PolicyChange::LeaveIdle);
        }
        self.polls_until_idle = self.polls_until_idle.checked_sub(1)?;
        (self.polls_until_idle == 0).then_some(PolicyChange::EnterIdle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_starved_thread_leaves_sched_idle_and_it_returns() {
        let mut tracker = StarvationTracker::default();
        let mut observe =
            |is_runnable, ticks| tracker.observe(Some(ThreadCpuSample { is_runnable, ticks }));
        for (is_runnable, ticks) in [(false, 0), (false, 0), (true, 0), (true, 9), (true, 10)] {
            assert_eq!(observe(is_runnable, ticks), None);
        }
        assert_eq!(observe(true, 10), Some(PolicyChange::LeaveIdle));
        assert!((1..POLLS_OUTSIDE_IDLE).all(|_| observe(false, 11).is_none()));
        assert_eq!(observe(false, 11), Some(PolicyChange::EnterIdle));
        assert_eq!(observe(false, 11), None);
        assert_eq!(tracker.observe(None), Some(PolicyChange::LeaveIdle));
    }

    #[test]
    fn a_sample_has_the_state_and_the_cpu_time() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "7 (a) S b) S 1 7 7 0 -1 64 90 0 3 0 20 3 500 600\n").unwrap();
        let sleeping = ThreadCpuSample {
            is_runnable: false,
            ticks: 23,
        };
        assert_eq!(ThreadCpuSample::read(file.as_file()), Some(sleeping));
        let own = File::open("/proc/thread-self/stat").unwrap();
        assert!(ThreadCpuSample::read(&own).unwrap().is_runnable);
    }

    #[test]
    fn only_the_calling_thread_is_lowered() {
        let before = getpriority_process(None).unwrap();
        let (sender, lowered) = mpsc::channel();
        std::thread::spawn(move || {
            lower_thread_priority();
            sender.send(getpriority_process(None).unwrap()).unwrap();
            loop {
                std::thread::park();
            }
        });
        assert!(lowered.recv().unwrap() >= (before + NICE_INCREMENT).min(MAX_NICE));
        assert_eq!(getpriority_process(None).unwrap(), before);
    }
}
