//! The leader's background work: revocations and periodic tasks of each mount, and deletion of namespaces.
//!
//! Invariants
//! - Each mount has its own task for its work, and each other system one for what is to be revoked there: one that hangs or fails holds up
//!   no other. There are at most [`MOST`] at a time, and [`MOST_OF_TENANT`] of each kind for a top-level namespace.
//! - What is to be done stands in storage. The tasks end with the leadership, and the next leader begins them anew.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use metrics::gauge;
use tokio::task::{Id, JoinSet};

use super::{namespace_removal, poll::Poll};
use crate::{
    message::error::ApiError,
    ports::RequestId,
    state::{
        core::Core,
        errand::{Errand, run},
        leases::{Clock, DEBTS, due_queues},
        namespaces::Namespace,
        revocation::{Settled, settle_due},
    },
    storage::MAX_LISTED,
};

/// The metric of what has ended and is still to be revoked.
const LEFT: &str = "strongroom.leases_to_take_back";
const COUNT_EVERY: Duration = Duration::from_secs(10);
/// Tasks at a time.
const MOST: usize = 64;
/// Tasks of one kind for a top-level namespace and all below it.
const MOST_OF_TENANT: usize = 8;
/// Pause after a system has answered nobody; then twice as long each time, up to [`LONGEST`].
const FIRST: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(60);
/// For one round of a mount's regular work.
const REGULAR: Duration = Duration::from_secs(600);
/// Between two rounds of deleting a namespace.
const REMOVAL: Duration = Duration::from_secs(2);
/// Times that it is decided anew because something of the mount has changed.
const ATTEMPTS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Work {
    TakeBack,
    Regular,
    /// Of a namespace that is being deleted.
    Removal,
}

/// How a mount's work stands.
#[derive(Default)]
struct State {
    task: Option<Id>,
    /// Not before.
    next: Option<Instant>,
    pause: Duration,
}

/// See the module's description. Dropping it ends all tasks.
#[derive(Default)]
pub(crate) struct Workers {
    tasks: JoinSet<Result<Settled, ApiError>>,
    /// By the mount's UUID, the queue, or the namespace's id.
    states: HashMap<(Work, String), State>,
    /// Kind and tenant of the tasks that are not the root's.
    of_tenants: HashMap<Id, (Work, String)>,
    /// When it was last counted what is left.
    counted: Option<Instant>,
    /// Of the queues in which a revocation is due.
    due_poll: Poll,
}

/// Another node counts from now on.
impl Drop for Workers {
    fn drop(&mut self) {
        if self.counted.is_some() {
            gauge!(LEFT).set(0);
        }
    }
}

impl Workers {
    /// Begins what is to be done now, and takes note of what has ended.
    pub(crate) async fn attend(&mut self, core: &Arc<Core>, now_ms: u64) -> Result<(), ApiError> {
        while let Some(ended) = self.tasks.try_join_next_with_id() {
            self.note(ended);
        }
        let now = Instant::now();
        let clock = Clock::new(now_ms, None);
        let table = core.mounts().current(core.storage()).await?;
        let is_paused = table.import.1.is_paused();
        // Both in another order each time, so that it is not always the same who find no place.
        let mounts: HashMap<_, _> = table
            .periodic()
            .filter(|_| !is_paused)
            .map(|mount| (mount.uuid.as_str(), mount))
            .collect();
        let (storage, mut queues) = (core.storage(), HashSet::new());
        let is_scanned = !is_paused && self.due_poll.begin(storage.applied());
        if is_scanned {
            queues.extend(self.due_poll.read(due_queues(storage)).await?);
            self.due_poll.end(queues.is_empty());
        }
        for queue in queues {
            let uuid = queue.split_once('/').map(|(uuid, _)| uuid);
            let mount = uuid.and_then(|uuid| table.with_uuid(uuid));
            let tenant = mount.and_then(|mount| mount.namespace.tenant());
            self.begin((Work::TakeBack, queue.clone()), tenant, now, |state| {
                let (core, tries) = (Arc::clone(core), !state.pause.is_zero());
                async move { settle_due(&core, &queue, clock, tries).await }
            });
        }
        if self
            .counted
            .is_none_or(|counted| counted.elapsed() > COUNT_EVERY)
        {
            self.counted = Some(now);
            let left = storage.count(DEBTS, MAX_LISTED).await?;
            gauge!(LEFT).set(u32::try_from(left).unwrap_or(u32::MAX));
        }
        for mount in mounts.values().filter(|mount| !mount.tainted) {
            let Some(engine) = mount.engine() else {
                continue;
            };
            let Some(every) = engine.every() else {
                continue;
            };
            let key = (Work::Regular, mount.uuid.clone());
            self.begin(key, mount.namespace.tenant(), now, |state| {
                state.next = Some(now + every);
                regular(Arc::clone(core), mount.uuid.clone(), clock)
            });
        }
        for system in table
            .namespaces
            .values()
            .filter(|system| system.state.tainted)
        {
            let key = (Work::Removal, system.namespace.id().to_owned());
            let tenant = system.namespace.tenant();
            let is_last = self.places(Work::Removal, tenant) == 1;
            self.begin(key, tenant, now, |state| {
                // It may wait for days for a database, and leaves its place to others meanwhile.
                state.next = Some(now + REMOVAL);
                removal(Arc::clone(core), system.namespace.clone(), clock, is_last)
            });
        }
        // Mounts that are gone, and systems that are well.
        self.states.retain(|(work, _), state| {
            !state.is_ready(now) || (*work == Work::TakeBack && !is_scanned)
        });
        Ok(())
    }

    /// How many more tasks of this kind and tenant may run.
    fn places(&self, work: Work, tenant: Option<&str>) -> usize {
        let own = self
            .of_tenants
            .values()
            .filter(|(kind, whose)| *kind == work && Some(whose.as_str()) == tenant);
        let of_tenant = MOST_OF_TENANT.saturating_sub(own.count());
        let of_all = MOST.saturating_sub(self.tasks.len());
        tenant.map_or(of_all, |_| of_all.min(of_tenant))
    }

    /// Begins a task, if it is time for it and there is a place.
    fn begin<F>(
        &mut self,
        key: (Work, String),
        tenant: Option<&str>,
        now: Instant,
        task: impl FnOnce(&mut State) -> F,
    ) where
        F: Future<Output = Result<Settled, ApiError>> + Send + 'static,
    {
        let work = key.0;
        let has_place = self.places(work, tenant) > 0;
        let state = self.states.entry(key).or_default();
        if state.is_ready(now) && has_place {
            let id = self.tasks.spawn(task(state)).id();
            state.task = Some(id);
            self.of_tenants
                .extend(tenant.map(|tenant| (id, (work, tenant.to_owned()))));
        }
    }

    fn note(&mut self, ended: Result<(Id, Result<Settled, ApiError>), tokio::task::JoinError>) {
        let (id, outcome) = match ended {
            Ok((id, outcome)) => (id, Some(outcome)),
            // It has panicked; the text went to standard error.
            Err(error) => (error.id(), None),
        };
        self.of_tenants.remove(&id);
        let mut states = self.states.iter_mut();
        let Some(((work, _), state)) = states.find(|(_, state)| state.task == Some(id)) else {
            return;
        };
        state.task = None;
        if *work != Work::TakeBack {
            return;
        }
        if let Some(Ok(Settled::Yes | Settled::Refused(_))) = outcome {
            (state.next, state.pause) = (None, Duration::ZERO);
        } else {
            state.pause = (state.pause * 2).clamp(FIRST, LONGEST);
            state.next = Some(Instant::now() + state.pause);
        }
    }

    /// Waits for what was begun.
    pub(crate) async fn finish(&mut self) {
        while let Some(ended) = self.tasks.join_next_with_id().await {
            self.note(ended);
        }
    }
}

impl State {
    fn is_ready(&self, now: Instant) -> bool {
        self.task.is_none() && self.next.is_none_or(|next| next <= now)
    }
}

/// One round of a mount's regular work.
async fn regular(core: Arc<Core>, uuid: String, clock: Clock) -> Result<Settled, ApiError> {
    let work = async {
        for _ in 0..ATTEMPTS {
            let mounts = core.mounts().current(core.storage()).await?;
            let Some(mount) = mounts.with_uuid(&uuid).filter(|mount| !mount.tainted) else {
                break;
            };
            let deadline = Instant::now() + REGULAR;
            let done = run(
                &core,
                (&*mounts, &**mount),
                Errand::Regular,
                clock.now_ms(),
                deadline,
            );
            let written = match done.await {
                Ok((_, batch)) if batch.changes() => {
                    let id = RequestId::random();
                    let committed = core
                        .storage()
                        .commit_maintenance(batch, &id, deadline)
                        .await;
                    committed.map(drop).map_err(ApiError::from)
                }
                Ok(_) => Ok(()),
                Err(error) => Err(error),
            };
            match written {
                Err(ApiError::Overtaken) => {}
                Err(error) => {
                    // Its text may hold names.
                    tracing::warn!(kind = %mount.kind, "a mount's periodic task failed and will be retried");
                    return Err(error);
                }
                Ok(()) => break,
            }
        }
        Ok(Settled::Yes)
    };
    match tokio::time::timeout(REGULAR, work).await {
        Ok(outcome) => outcome,
        Err(_) => Err(ApiError::Unavailable(
            "the periodic task timed out".to_owned(),
        )),
    }
}

/// One round of deleting a namespace. `is_last`: it took the last place, so others may be waiting for the next sweep.
async fn removal(
    core: Arc<Core>,
    namespace: Namespace,
    clock: Clock,
    is_last: bool,
) -> Result<Settled, ApiError> {
    let outcome = namespace_removal::remove(&core, &namespace, clock).await;
    if is_last && outcome.is_ok() {
        core.sweep_soon();
    }
    // Others pass by themselves: another leader, another change that came first.
    if let Err(ApiError::Internal(details)) = &outcome {
        tracing::warn!(id = namespace.id(), %details, "failed to delete a namespace; it will be retried");
    }
    outcome.map(|()| Settled::Yes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_tenant_whose_tasks_hang_leaves_places_for_others_and_its_removal() {
        let mut workers = Workers::default();
        for (work, tenant) in [
            (Work::TakeBack, "a"),
            (Work::Regular, "a"),
            (Work::Removal, "a"),
            (Work::TakeBack, "b"),
        ] {
            let before = workers.tasks.len();
            for number in 0..MOST {
                let key = (work, format!("{tenant}{number}"));
                workers.begin(key, Some(tenant), Instant::now(), |_| {
                    std::future::pending()
                });
            }
            assert_eq!(workers.tasks.len() - before, MOST_OF_TENANT);
        }
        workers.tasks.abort_all();
        workers.finish().await;
        assert!(workers.of_tenants.is_empty());
    }
}
