//! Rules about the continuous backup and the snapshot schedules. A backup is *verified* once the
//! leader has read it back.

use std::{fs, io, os::unix::fs::MetadataExt as _};

use serde::Deserialize;
use strongroom_kit::time;
use strongroom_responses::recovery::{BackupStatus, SnapshotScheduleStatusResponse};
use tokio::sync::Semaphore;

use super::fixes::CLUSTER;
use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        node_facts::access_files,
        rule::{Findings, operand, quoted},
    },
    state::namespaces::ROOT,
};

const CONTINUOUS: &str = "sys/storage/raft/backup";
const SCHEDULES: &str = "sys/storage/raft/snapshot-auto";
/// A daily schedule, and time for its snapshot.
const MAX_SNAPSHOT_AGE_MS: u64 = 26 * 3_600_000;
/// The same as in the alert `StrongroomBackupBehind`.
const MAX_LAG_SECONDS: u64 = 300;

pub(super) struct BackupStatuses {
    pub(super) continuous: Option<BackupStatus>,
    pub(super) schedules: Vec<(String, SnapshotScheduleStatusResponse)>,
    pub(super) now_ms: u64,
}

#[derive(PartialEq)]
enum BackupVerdict {
    Verified,
    /// The leader has yet to write or read it.
    Pending,
    Failing(String),
}

async fn schedule_names(cluster: &Inspector<'_>) -> Result<Vec<String>, NotChecked> {
    cluster.list_in(&ROOT, &format!("{SCHEDULES}/config")).await
}

pub(super) async fn load(
    cluster: &Inspector<'_>,
    _: &mut Findings,
) -> Result<BackupStatuses, NotChecked> {
    let continuous = cluster
        .optional_status(&format!("{CONTINUOUS}/status"))
        .await?;
    let mut schedules = Vec::new();
    for name in schedule_names(cluster).await? {
        let status = cluster
            .status(&format!("{SCHEDULES}/status/{name}"))
            .await?;
        schedules.push((name, status));
    }
    Ok(BackupStatuses {
        continuous,
        schedules,
        now_ms: cluster.now_ms(),
    })
}

fn judge_continuous(status: &BackupStatus) -> BackupVerdict {
    let cause = match status.age_seconds {
        _ if status.paused => "the cluster is paused".to_owned(),
        _ if status.failing && !status.last_error.is_empty() => status.last_error.clone(),
        _ if status.failing => "its chain is damaged, or a clock was wrong".to_owned(),
        Some(age) if age > MAX_LAG_SECONDS => format!("it is {age} seconds behind"),
        Some(_) if status.config_applied && status.verified_index > 0 => {
            return BackupVerdict::Verified;
        }
        _ => return BackupVerdict::Pending,
    };
    BackupVerdict::Failing(cause)
}

fn judge_schedule(status: &SnapshotScheduleStatusResponse) -> BackupVerdict {
    if status.paused {
        BackupVerdict::Failing("the cluster is paused".to_owned())
    } else if status.consecutive_errors > 0 {
        BackupVerdict::Failing(status.last_snapshot_error.clone())
    } else if status.healthy == Some(true) {
        BackupVerdict::Verified
    } else {
        BackupVerdict::Pending
    }
}

fn is_recent(status: &SnapshotScheduleStatusResponse, now_ms: u64) -> bool {
    let end_ms = status.last_snapshot_end.as_deref().and_then(time::parse_ms);
    let end_ms = end_ms.and_then(|ms| u64::try_from(ms).ok());
    end_ms.is_some_and(|ms| now_ms.saturating_sub(ms) <= MAX_SNAPSHOT_AGE_MS)
}

fn configure_continuous() -> String {
    format!(
        "strongroom write {CONTINUOUS}/config storage_type=local path_prefix=SHARED_DIRECTORY base_interval=6h retain=4"
    )
}

fn await_continuous() -> String {
    format!("strongroom read -wait {CONTINUOUS}/status  # after you correct its failure")
}

pub(super) fn missing(backups: &BackupStatuses, findings: &mut Findings) {
    let mut verdicts: Vec<_> = backups.continuous.iter().map(judge_continuous).collect();
    for (_, status) in &backups.schedules {
        let verdict = judge_schedule(status);
        if verdict != BackupVerdict::Verified || is_recent(status, backups.now_ms) {
            verdicts.push(verdict);
        }
    }
    if verdicts.contains(&BackupVerdict::Verified) {
        return;
    }
    if verdicts.contains(&BackupVerdict::Pending) {
        return findings.not_checked("the leader has not verified a backup yet");
    }
    let fix = match backups.continuous {
        Some(_) => await_continuous(),
        None => configure_continuous(),
    };
    let risk =
        "There is no recent verified backup, so a mistake or the loss of the nodes loses data.";
    findings.add(CLUSTER, risk, fix);
}

pub(super) fn failing(backups: &BackupStatuses, findings: &mut Findings) {
    let mut report = |subject: String, verdict: BackupVerdict, fix: String| match verdict {
        BackupVerdict::Verified => {}
        BackupVerdict::Pending => {
            findings.not_checked(&format!("the leader has not verified {subject} yet"))
        }
        BackupVerdict::Failing(cause) => {
            findings.add(
                subject,
                format!("This backup cannot restore the latest data: {cause}."),
                fix,
            );
        }
    };
    if let Some(status) = &backups.continuous {
        report(
            format!("{CONTINUOUS}/config"),
            judge_continuous(status),
            await_continuous(),
        );
    }
    for (name, status) in &backups.schedules {
        let run = quoted(&format!("{SCHEDULES}/run/{name}"));
        let fix = format!("strongroom write -f -wait {run}  # after you correct its failure");
        report(
            format!("{SCHEDULES}/config/{name}"),
            judge_schedule(status),
            fix,
        );
    }
}

#[derive(Deserialize)]
struct ConfiguredDestination {
    storage_type: String,
    #[serde(default)]
    path_prefix: String,
}

pub(super) async fn on_data_disk(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    let mut paths = vec![format!("{CONTINUOUS}/config")];
    for name in schedule_names(cluster).await? {
        paths.push(format!("{SCHEDULES}/config/{name}"));
    }
    for path in paths {
        let destination = cluster.read_in::<ConfiguredDestination>(&ROOT, &path).await;
        let destination = findings.checked(destination).flatten();
        let Some(destination) = destination.filter(|it| it.storage_type == "local") else {
            continue;
        };
        let directory = operand(&destination.path_prefix);
        if findings.checked(is_on_data_disk(cluster, destination.path_prefix).await) == Some(true) {
            findings.add(
                path,
                "The backup is on the same file system as the leader's data, so both are lost together.",
                format!("mount SHARED_FILE_SYSTEM {directory}  # on every node, after you copy the directory's contents there"),
            );
        }
    }
    Ok(())
}

async fn is_on_data_disk(cluster: &Inspector<'_>, directory: String) -> Result<bool, NotChecked> {
    static GATE: Semaphore = Semaphore::const_new(1);
    let configuration = cluster.sys()?.node.diagnostics().configuration();
    let data = configuration
        .get("storage")
        .and_then(|storage| storage.get("path")?.as_str());
    let data = data.unwrap_or_default().to_owned();
    let compared = access_files(&GATE, move || {
        share_file_system(&data, &directory)
            .map_err(|error| NotChecked::Other(format!("cannot examine {directory}: {error}")))
    });
    compared.await?
}

pub(super) fn share_file_system(left: &str, right: &str) -> io::Result<bool> {
    Ok(fs::metadata(left)?.dev() == fs::metadata(right)?.dev())
}
