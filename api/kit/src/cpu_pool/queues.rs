//! The pool's queues, and the scheduler that selects the next job.

use std::{
    any::TypeId,
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

/// A queue counts as full once its oldest job has waited this long: a new job's request would time
/// out before the job starts.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(30);

pub(super) type CpuJob = Box<dyn FnOnce() + Send>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CpuJobClass {
    Short,
    Long,
    /// Long, and never rejected.
    Background,
}

/// Identifies a queue by the call site's closure type and the job class.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct CpuQueueId {
    pub(super) closure: TypeId,
    pub(super) class: CpuJobClass,
}

struct CpuJobQueue {
    id: CpuQueueId,
    /// Waiting jobs with the time at which they were queued. Keyed by job ID, so the oldest is
    /// first.
    jobs: BTreeMap<u64, (Instant, CpuJob)>,
    running: usize,
}

impl CpuJobQueue {
    fn is_full(&self, max_queued_jobs: usize, now: Instant) -> bool {
        let oldest = self.jobs.values().next();
        let has_overdue_job =
            oldest.is_some_and(|(queued_at, _)| now.duration_since(*queued_at) >= MAX_WAIT);
        self.id.class != CpuJobClass::Background
            && (has_overdue_job || self.jobs.len() >= max_queued_jobs)
    }
}

pub(super) struct CpuScheduler {
    /// In round-robin order: the queue that has waited longest is first. The number of call sites
    /// that submit work bounds the length.
    queues: VecDeque<CpuJobQueue>,
    /// Concurrency limit for the jobs of one queue, and for the long jobs of all queues together.
    threads_per_queue: usize,
    /// Maximum number of waiting jobs per queue.
    max_queued_jobs: usize,
    running_long: usize,
    last_job_id: u64,
}

impl CpuScheduler {
    pub(super) fn new(threads_per_queue: usize, max_queued_jobs: usize) -> Self {
        Self {
            queues: VecDeque::new(),
            threads_per_queue,
            max_queued_jobs,
            running_long: 0,
            last_job_id: 0,
        }
    }

    fn queue(&mut self, queue_id: CpuQueueId) -> Option<&mut CpuJobQueue> {
        self.queues.iter_mut().find(|queue| queue.id == queue_id)
    }

    /// Queues a job and returns its ID, or returns the job if its queue is full.
    pub(super) fn push(
        &mut self,
        queue_id: CpuQueueId,
        job: CpuJob,
        now: Instant,
    ) -> Result<u64, CpuJob> {
        self.last_job_id += 1;
        let job_id = self.last_job_id;
        let max_queued_jobs = self.max_queued_jobs;
        match self.queue(queue_id) {
            Some(queue) if queue.is_full(max_queued_jobs, now) => {
                return Err(job);
            }
            Some(queue) => {
                queue.jobs.insert(job_id, (now, job));
            }
            None => self.queues.push_front(CpuJobQueue {
                id: queue_id,
                jobs: BTreeMap::from([(job_id, (now, job))]),
                running: 0,
            }),
        }
        Ok(job_id)
    }

    /// Removes a job, unless it has started.
    pub(super) fn cancel(&mut self, queue_id: CpuQueueId, job_id: u64) -> Option<CpuJob> {
        self.queue(queue_id)?
            .jobs
            .remove(&job_id)
            .map(|(_, job)| job)
    }

    fn next_queue(&self) -> Option<usize> {
        self.queues.iter().position(|queue| {
            !queue.jobs.is_empty()
                && queue.running < self.threads_per_queue
                && (queue.id.class == CpuJobClass::Short
                    || self.running_long < self.threads_per_queue)
        })
    }

    /// Whether [`Self::start_next`] would return a job.
    pub(super) fn can_start(&self) -> bool {
        self.next_queue().is_some()
    }

    /// Dequeues the next job. It counts as running until [`Self::finish`].
    pub(super) fn start_next(&mut self) -> Option<(CpuQueueId, CpuJob)> {
        let mut queue = self.queues.remove(self.next_queue()?)?;
        let queue_id = queue.id;
        let (_job_id, (_queued_at, job)) = queue.jobs.pop_first()?;
        queue.running += 1;
        self.running_long += usize::from(queue_id.class != CpuJobClass::Short);
        self.queues.push_back(queue);
        Some((queue_id, job))
    }

    pub(super) fn finish(&mut self, queue_id: CpuQueueId) {
        self.running_long -= usize::from(queue_id.class != CpuJobClass::Short);
        if let Some(queue) = self.queue(queue_id) {
            queue.running -= 1;
        }
    }
}
