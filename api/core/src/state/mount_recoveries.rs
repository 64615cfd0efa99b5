//! The recoveries of whole mounts that the leader is running or has finished.
//!
//! A recovery can take longer than a load balancer waits, so it is a task that requests poll. It
//! continues when they stop, and lasts for one Raft term at most. Nothing here is stored: after a
//! change of leader, the mount table says whether a recovery has finished.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use strongroom_kit::Failure;
use strongroom_responses::recovery::{MountRecoveryResponse, MountRecoveryStatus};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

/// Each one holds a backup on the leader's disk.
const MAX_RUNNING: usize = 4;
/// The number of recoveries whose outcome can still be requested.
const MAX_REMEMBERED: usize = 256;

/// What a client has asked to recover. Both paths are full paths with a trailing slash.
#[derive(PartialEq, Eq)]
pub(crate) struct RecoveryRequest {
    pub(crate) source: String,
    pub(crate) target: String,
    /// Later states are ignored. In milliseconds since the Unix epoch.
    pub(crate) until: Option<u64>,
    /// Whether the client has sent the backup.
    pub(crate) is_uploaded: bool,
}

/// How far a recovery is.
#[derive(Clone, Default)]
pub(crate) struct RecoveryProgress {
    pub(crate) report: MountRecoveryResponse,
    pub(crate) warnings: Vec<String>,
    /// Whether the copied state is the one just before the mount was disabled.
    pub(crate) is_final_state: bool,
    pub(crate) failure: Option<Failure>,
}

impl RecoveryProgress {
    pub(crate) fn has_ended(&self) -> bool {
        self.failure.is_some() || self.report.status == MountRecoveryStatus::Complete
    }
}

struct Recovery {
    id: Uuid,
    term: u64,
    request: Arc<RecoveryRequest>,
    progress: watch::Receiver<RecoveryProgress>,
    task: AbortOnDropHandle<()>,
}

impl Recovery {
    fn is_running(&self) -> bool {
        !self.task.is_finished() && !self.progress.borrow().has_ended()
    }
}

/// The recoveries, from the oldest to the newest. Dropping this stops them.
#[derive(Default)]
pub(crate) struct MountRecoveries(Mutex<VecDeque<Recovery>>);

impl MountRecoveries {
    /// The ID of the running recovery that `request` repeats, if there is one.
    ///
    /// # Errors
    /// If another recovery has the same target, or too many are running.
    pub(crate) fn find_same(
        &self,
        request: &RecoveryRequest,
        term: u64,
    ) -> Result<Option<Uuid>, Failure> {
        find_same(&mut self.0.lock(), request, term)
    }

    /// Runs the result of `recover` on the node that leads in `term`, unless
    /// [`MountRecoveries::find_same`] finds a recovery or fails.
    pub(crate) fn start<F: Future<Output = ()> + Send + 'static>(
        &self,
        request: Arc<RecoveryRequest>,
        term: u64,
        recover: impl FnOnce(Uuid, watch::Sender<RecoveryProgress>) -> F,
    ) -> Result<Uuid, Failure> {
        let mut recoveries = self.0.lock();
        if let Some(id) = find_same(&mut recoveries, &request, term)? {
            return Ok(id);
        }
        if recoveries.len() >= MAX_REMEMBERED
            && let Some(oldest) = recoveries.iter().position(|it| !it.is_running())
        {
            recoveries.remove(oldest);
        }
        let id = Uuid::new_v4();
        let (sender, progress) = watch::channel(RecoveryProgress::default());
        recoveries.push_back(Recovery {
            id,
            term,
            request,
            progress,
            task: AbortOnDropHandle::new(tokio::spawn(recover(id, sender))),
        });
        Ok(id)
    }

    /// The progress of the recovery with this ID, if this node has started it in `term`.
    ///
    /// # Errors
    /// If `request` has other paths, under which the outcome would then be audited.
    pub(crate) fn progress(
        &self,
        id: Uuid,
        request: &RecoveryRequest,
        term: u64,
    ) -> Result<Option<watch::Receiver<RecoveryProgress>>, Failure> {
        let recoveries = self.0.lock();
        let Some(recovery) = recoveries.iter().find(|it| it.id == id && it.term == term) else {
            return Ok(None);
        };
        if recovery.request.source != request.source || recovery.request.target != request.target {
            return Err(Failure::bad_request(
                "this recovery has another `path` or `to`",
            ));
        }
        Ok(Some(recovery.progress.clone()))
    }
}

fn find_same(
    recoveries: &mut VecDeque<Recovery>,
    request: &RecoveryRequest,
    term: u64,
) -> Result<Option<Uuid>, Failure> {
    recoveries.retain(|recovery| recovery.term >= term);
    let running = || recoveries.iter().filter(|recovery| recovery.is_running());
    match running().find(|recovery| recovery.request.target == request.target) {
        Some(same) if *same.request == *request && !request.is_uploaded => Ok(Some(same.id)),
        Some(_) => Err(Failure::BadRequest(format!(
            "another recovery to {} is running; the mount is listed when that has finished",
            request.target
        ))),
        None if running().count() >= MAX_RUNNING => Err(Failure::BadRequest(format!(
            "{MAX_RUNNING} mounts are being recovered; try again when one of them has finished"
        ))),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_repeated_request_joins_its_recovery_and_others_are_limited() {
        let recoveries = MountRecoveries::default();
        let start = |target: &str, until, term| {
            let request = Arc::new(RecoveryRequest {
                source: "kv/".to_owned(),
                target: target.to_owned(),
                until,
                is_uploaded: false,
            });
            recoveries.start(request, term, |_, _| std::future::pending())
        };
        let first = start("kv/", None, 1).unwrap();
        assert_eq!(start("kv/", None, 1).unwrap(), first);
        start("kv/", Some(1), 1).unwrap_err();
        for number in 1..MAX_RUNNING {
            start(&format!("copy-{number}/"), None, 1).unwrap();
        }
        start("other/", None, 1).unwrap_err();

        assert_ne!(start("kv/", None, 2).unwrap(), first);
    }
}
