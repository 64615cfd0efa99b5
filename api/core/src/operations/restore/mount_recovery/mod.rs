//! `sys/storage/raft/snapshot-recover-mount`: copies one secrets engine from a backup into the live
//! data, as a new mount. The upload of a backup is streamed, as for a restore.
//!
//! One request starts the recovery, and others poll it.

mod copy;
mod report;
mod search;
mod task;

use std::{sync::Arc, time::Duration};

use http_body_util::BodyExt as _;
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Endpoint, Failure, Feature, Operation, Placement, Response, write};
use strongroom_responses::recovery::{MountRecoveryResponse, MountRecoveryStatus};
use uuid::Uuid;

use self::{
    search::RecoverySource,
    task::{RecoveryTask, mount_uuid},
};
use crate::{
    ports::BodyStream,
    state::mount_recoveries::{RecoveryProgress, RecoveryRequest},
    sys::{
        Sys, SysContext,
        mounts::mount_fields::{is_reserved, validate_mount_path},
        policy_warnings::MountPathChange,
        snapshot_paths::{RECOVER_MOUNT_PATH, SNAPSHOT_PATH},
    },
};

/// How long a request waits for a recovery to end, before it reports the progress.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write(RECOVER_MOUNT_PATH, recover_mount, "Copies a secrets engine with all its data from the backups, or from the snapshot in the request body, to a new mount")
            .runs_on(Placement::Leader).sudo().requires_feature(Feature::MountRecovery).response_schema::<MountRecoveryResponse>()
            .vault_equivalents("storage/raft/snapshot-", &[(Operation::Write, SNAPSHOT_PATH)]),
    ]
}

/// The query parameters for recovering a mount.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct RecoverMountRequest {
    /// Query parameter: the path that the mount had, including its namespace. Required.
    path: String,
    /// Query parameter: the path of the new mount, including its namespace. Defaults to `path`.
    to: Option<String>,
    /// Query parameter: ignore the states after this time, in milliseconds since the Unix epoch.
    until: Option<u64>,
    /// Query parameter: what the request body holds. A `snapshot` is used as it is, and a backup
    /// `chain` is searched. Without this parameter, the leader searches the cluster's own backups.
    upload: Option<UploadKind>,
    /// Query parameter: wait for the recovery with this `recovery_id`, instead of starting one. `path`
    /// and `to` must be those that started it.
    resume: Option<String>,
}

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum UploadKind {
    Snapshot,
    Chain,
}

async fn recover_mount(
    cx: SysContext<'_>,
    params: RecoverMountRequest,
) -> Result<Response, Failure> {
    let request = RecoveryRequest {
        source: parse_path(cx, &params.path, report::refusal_of_built_in).await?,
        target: parse_path(cx, params.to.as_ref().unwrap_or(&params.path), |path| {
            Failure::BadRequest(format!("cannot mount \"{path}\": the path is reserved"))
        })
        .await?,
        until: params.until,
        is_uploaded: params.upload.is_some(),
    };
    let storage = cx.engine.core()?.storage();
    let term = storage.leading_term().ok_or(Failure::NoLeader)?;
    if let Some(id) = &params.resume {
        let id = id.parse();
        let id = id.map_err(|_| Failure::bad_request("resume must be a UUID"))?;
        return Box::pin(poll(cx, &request, id, term)).await;
    }
    // The ID is returned at once, so that the client has it if this leader fails.
    let id = Box::pin(start(cx, request, params.upload, term)).await?;
    Response::from_data(&MountRecoveryResponse {
        recovery_id: id.to_string(),
        ..MountRecoveryResponse::default()
    })
}

/// Validates the full path of a secrets engine, and returns it with a trailing slash.
async fn parse_path(
    cx: SysContext<'_>,
    path: &str,
    refusal_of_reserved: fn(&str) -> Failure,
) -> Result<String, Failure> {
    if path.is_empty() {
        return Err(Failure::bad_request(
            "the query parameter `path` is required, and `to` must not be empty",
        ));
    }
    let path = format!("{}/", path.trim_matches('/'));
    let table = cx.engine.mounts().await?;
    match table.namespace_of(&path).local_path(&path) {
        "" => Err(Failure::BadRequest(format!(
            "\"{path}\" is a namespace; give the path of one of its mounts"
        ))),
        local_path if is_reserved(local_path) => Err(refusal_of_reserved(&path)),
        local_path => validate_mount_path(local_path).map(|_| path.clone()),
    }
}

async fn start(
    cx: SysContext<'_>,
    request: RecoveryRequest,
    upload: Option<UploadKind>,
    term: u64,
) -> Result<Uuid, Failure> {
    let core = cx.engine.core()?;
    // These checks are repeated later, but an upload or a search may take long.
    copy::check_target(&*core.mount_table().await?, &request.target)?;
    if let Some(id) = core.mount_recoveries().find_same(&request, term)? {
        return Ok(id);
    }

    let body = cx.engine.upload.as_ref();
    let mut body = body.ok_or_else(Failure::unsupported_path)?.take();
    let snapshots = cx.engine.node.snapshots();
    let source = match upload {
        Some(UploadKind::Snapshot) if request.until.is_some() => {
            return Err(Failure::bad_request("until does not apply to a snapshot"));
        }
        Some(UploadKind::Snapshot) => {
            RecoverySource::Snapshot(snapshots.open_snapshot(body).await?)
        }
        Some(UploadKind::Chain) => {
            RecoverySource::Backups(snapshots.backup_states(Some(body), request.until).await?)
        }
        None if has_content(&mut body).await => {
            return Err(Failure::bad_request(
                "the request has a body, which needs the query parameter `upload`; all other \
                 parameters belong in the query too",
            ));
        }
        None => RecoverySource::Backups(snapshots.backup_states(None, request.until).await?),
    };

    let request = Arc::new(request);
    let task_request = Arc::clone(&request);
    core.mount_recoveries()
        .start(request, term, |id, progress| {
            let task = RecoveryTask {
                id,
                request: task_request,
                core: Arc::downgrade(core),
                node: Arc::downgrade(&cx.engine.node),
                term,
                progress,
            };
            Box::pin(run(task, source))
        })
}

/// Clients send an empty JSON object if they have no fields.
async fn has_content(body: &mut BodyStream) -> bool {
    let frame = body.frame().await.and_then(Result::ok);
    let data = frame.and_then(|frame| frame.into_data().ok());
    data.is_some_and(|data| !matches!(data.trim_ascii(), b"" | b"{}" | b"null"))
}

async fn run(task: RecoveryTask, source: RecoverySource) {
    let recovered = async {
        let found = search::find_mount(&task, source).await?;
        let copied = copy::copy_mount(&task, &found).await;
        // Closing a large unlinked file blocks while its disk space is freed.
        tokio::task::spawn_blocking(move || drop(found));
        copied
    };
    let outcome = recovered.await;
    if let Err(Failure::Internal(details)) = &outcome {
        tracing::error!(%details, "the recovery of a mount failed");
    }
    task.progress.send_modify(|progress| match outcome {
        Ok(()) => progress.report.status = MountRecoveryStatus::Complete,
        Err(failure) => progress.failure = Some(failure),
    });
}

/// Waits a while for the recovery to end, and reports its state.
async fn poll(
    cx: SysContext<'_>,
    request: &RecoveryRequest,
    id: Uuid,
    term: u64,
) -> Result<Response, Failure> {
    let core = cx.engine.core()?;
    let mut known = None;
    if let Some(mut progress) = core.mount_recoveries().progress(id, request, term)? {
        let ended = progress.wait_for(RecoveryProgress::has_ended);
        let has_panicked = matches!(tokio::time::timeout(POLL_TIMEOUT, ended).await, Ok(Err(_)));
        known = (!has_panicked).then(|| progress.borrow().clone());
    }
    let is_known = known.is_some();
    let RecoveryProgress {
        mut report,
        mut warnings,
        is_final_state,
        failure,
    } = known.unwrap_or_default();
    report.recovery_id = id.to_string();
    let is_running = failure.is_none() && report.status != MountRecoveryStatus::Complete;
    if is_known && is_running {
        return Response::from_data(&report);
    }

    // The mount may exist although its last commit has reported a failure, or its leader is gone.
    core.storage().linearize(cx.engine.deadline).await?;
    let table = core.mount_table().await?;
    let mount = table.find_by_uuid(&mount_uuid(core, id, request).to_string());
    let Some(mount) = mount.filter(|mount| !mount.tainted) else {
        return match failure {
            None if is_known => Err(Failure::bad_request(
                "the mount was recovered, but has been disabled since",
            )),
            None | Some(Failure::NotLeader | Failure::NoLeader) => {
                report.status = MountRecoveryStatus::Interrupted;
                Response::from_data(&report)
            }
            // Status 400 tells the client that the recovery has ended, and not just its poll.
            Some(failure @ Failure::OutcomeUnknown) => {
                Err(Failure::BadRequest(failure.to_string()))
            }
            Some(failure) => Err(Failure::BadRequest(format!(
                "{failure}; no mount was created"
            ))),
        };
    };

    if !is_known {
        warnings.push(report::DETAILS_LOST.to_owned());
    } else if report.values == 0 {
        warnings.push(report::EMPTY.to_owned());
    }
    warnings.extend(report::warnings(mount, &request.source, is_final_state));
    if mount.path != request.source {
        let change = MountPathChange::MovedFrom(&request.source);
        warnings.extend(change.warnings(cx.engine, mount).await);
    }
    let mut response = Response::from_data(&MountRecoveryResponse {
        status: MountRecoveryStatus::Complete,
        path: mount.path.clone(),
        r#type: mount.kind.clone(),
        ..report
    })?;
    response.warnings = warnings;
    Ok(response)
}
