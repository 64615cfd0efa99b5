//! The pool's queues, and which job runs next.

use std::{
    any::TypeId,
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

/// A queue whose oldest job has waited this long is full: a new job would only end at its request's deadline.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(30);

pub(super) type Job = Box<dyn FnOnce() + Send>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    Short,
    Long,
    /// Long, and never rejected.
    Background,
}

/// Names a queue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Kind {
    pub(super) closure: TypeId,
    pub(super) class: Class,
}

struct Queue {
    kind: Kind,
    /// By ticket, so the oldest is first.
    jobs: BTreeMap<u64, (Instant, Job)>,
    running: usize,
}

impl Queue {
    fn is_full(&self, limit: usize, now: Instant) -> bool {
        let oldest = self.jobs.values().next();
        let is_slow = oldest.is_some_and(|(since, _)| now.duration_since(*since) >= MAX_WAIT);
        self.kind.class != Class::Background && (is_slow || self.jobs.len() >= limit)
    }
}

pub(super) struct Queues {
    /// The one that has waited longest for its turn is first. There are no more than places in the code that submit work.
    queues: VecDeque<Queue>,
    /// Jobs of one queue, and long jobs of all queues, that may run at a time.
    width: usize,
    /// Jobs that may wait in one queue.
    limit: usize,
    running_long: usize,
    last_ticket: u64,
}

impl Queues {
    pub(super) fn new(width: usize, limit: usize) -> Self {
        Self {
            queues: VecDeque::new(),
            width,
            limit,
            running_long: 0,
            last_ticket: 0,
        }
    }

    fn queue(&mut self, kind: Kind) -> Option<&mut Queue> {
        self.queues.iter_mut().find(|queue| queue.kind == kind)
    }

    /// Returns the job's ticket, or the job if its queue is full.
    pub(super) fn push(&mut self, kind: Kind, job: Job, now: Instant) -> Result<u64, Job> {
        self.last_ticket += 1;
        let (ticket, limit) = (self.last_ticket, self.limit);
        match self.queue(kind) {
            Some(queue) if queue.is_full(limit, now) => {
                return Err(job);
            }
            Some(queue) => {
                queue.jobs.insert(ticket, (now, job));
            }
            None => self.queues.push_front(Queue {
                kind,
                jobs: BTreeMap::from([(ticket, (now, job))]),
                running: 0,
            }),
        }
        Ok(ticket)
    }

    /// Removes a job, unless it has started.
    pub(super) fn cancel(&mut self, kind: Kind, ticket: u64) -> Option<Job> {
        self.queue(kind)?.jobs.remove(&ticket).map(|(_, job)| job)
    }

    fn next_queue(&self) -> Option<usize> {
        self.queues.iter().position(|queue| {
            !queue.jobs.is_empty()
                && queue.running < self.width
                && (queue.kind.class == Class::Short || self.running_long < self.width)
        })
    }

    /// Whether [`Self::start`] would return a job.
    pub(super) fn can_start(&self) -> bool {
        self.next_queue().is_some()
    }

    /// The next job. It counts as running until [`Self::finish`].
    pub(super) fn start(&mut self) -> Option<(Kind, Job)> {
        let mut queue = self.queues.remove(self.next_queue()?)?;
        let (kind, (_, (_, job))) = (queue.kind, queue.jobs.pop_first()?);
        queue.running += 1;
        self.running_long += usize::from(kind.class != Class::Short);
        self.queues.push_back(queue);
        Some((kind, job))
    }

    pub(super) fn finish(&mut self, kind: Kind) {
        self.running_long -= usize::from(kind.class != Class::Short);
        if let Some(queue) = self.queue(kind) {
            queue.running -= 1;
        }
    }
}
