//! `secrets recover`: has the leader copy a whole mount from a backup, and waits for it.

use std::{path::PathBuf, time::Duration};

use clap::{Args, builder::NonEmptyStringValueParser};
use http::Method;
use serde::Deserialize as _;
use serde_json::Value;
use strongroom_responses::recovery::{MountRecoveryResponse, MountRecoveryStatus};

use crate::{
    CliError, CommandContext,
    api::{CliClient, CliRequestError, KnownServerError, request_target},
    loaded_snapshot::{adapt_backup_flag, check_snapshot_file, in_root_namespace, refuse_listing},
    options::RunCommand,
    output::OutputFormat,
    point_in_time::PointInTime,
    response,
    wait::{WaitProgress, is_temporary, poll},
};

const RECOVER_PATH: &str = "sys/storage/raft/snapshot-recover-mount";
/// How often the recovery is started, if changes of leader interrupt it.
const MAX_ATTEMPTS: usize = 3;
/// How long the command waits for a cluster that does not respond.
const OUTAGE_LIMIT: Duration = Duration::from_secs(300);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// `secrets recover`.
#[derive(Args)]
#[command(mut_args(adapt_backup_flag))]
pub struct SecretsRecoverCommand {
    /// Use this snapshot file instead of searching the cluster's backups.
    #[arg(long = "snapshot", value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    point: PointInTime,
    /// Create the mount at this path instead. Required if PATH is in use.
    #[arg(long, value_name = "NEW_PATH", value_parser = NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// Path that the secrets engine had.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    path: String,
}

/// The requests of one command.
struct RecoveryClient {
    api: CliClient,
    /// The parameters that name the two paths.
    query: Vec<(String, String)>,
}

impl RunCommand for SecretsRecoverCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        refuse_listing(&self.point)?;
        let mut api = cx.api()?;
        let paths = [("path", Some(&self.path)), ("to", self.to.as_ref())];
        let query = paths.into_iter().filter_map(|(name, path)| {
            Some((name.to_owned(), api.full_path(path?.trim_matches('/'))))
        });
        let query = query.collect();
        api.clear_namespace();
        api.disable_wrapping();
        let mut client = RecoveryClient { api, query };

        for attempt in 1..=MAX_ATTEMPTS {
            let reason = match in_root_namespace(cx, |cx| self.attempt(cx, &mut client))? {
                Ok(response) => match report_in(&response)? {
                    report if report.status == MountRecoveryStatus::Complete => {
                        return print_result(cx, &response, &report);
                    }
                    _ => "the leader has changed, or the cluster was restored".to_owned(),
                },
                Err(error) if is_temporary(&error) && attempt < MAX_ATTEMPTS => error.summary(),
                Err(error) => return Err(explain(error)),
            };
            if attempt < MAX_ATTEMPTS {
                cx.print_stderr(&format!("The recovery is started again, because {reason}."));
            }
        }
        Err(CliError::Remote(format!(
            "Error recovering the mount: it was interrupted {MAX_ATTEMPTS} times; no mount was created"
        )))
    }
}

impl SecretsRecoverCommand {
    /// Starts one recovery, and returns its last response. The outer error is a local one.
    fn attempt(
        &self,
        cx: &mut CommandContext<'_>,
        client: &mut RecoveryClient,
    ) -> Result<Result<Value, CliRequestError>, CliError> {
        let as_snapshot = client.target("upload", "snapshot");
        if let Some(file) = &self.file {
            check_snapshot_file(file)?;
            let started = client.api.upload(&as_snapshot, file);
            return Ok(client.follow_upload(cx, started));
        }
        if self.point.from.is_none() {
            let mut query = client.query.clone();
            let until = self.point.time_in_own_backups()?;
            query.extend(until.map(|ms| ("until".to_owned(), ms.to_string())));
            let started = client
                .api
                .call_with_query(Method::POST, RECOVER_PATH, &query);
            return Ok(started.and_then(|started| client.follow(cx, started.unwrap_or_default())));
        }

        let is_absent =
            |error: &CliRequestError| error.known_error() == Some(KnownServerError::NotInBackup);
        if self.point.until.is_none() {
            let as_chain = client.target("upload", "chain");
            let follow = |cx: &mut CommandContext<'_>, started| client.follow(cx, started);
            let searched = self.point.search(cx, &as_chain, follow)?;
            // The search has found no disabled mount, but the last state may have an enabled one.
            if !searched.as_ref().is_err_and(is_absent) {
                return Ok(searched);
            }
        }
        let started = self.point.upload(cx, &as_snapshot)?;
        Ok(client.follow_upload(cx, started))
    }
}

impl RecoveryClient {
    fn target(&self, name: &str, value: &str) -> String {
        request_target(RECOVER_PATH, &self.query_with(name, value))
    }

    fn query_with(&self, name: &str, value: &str) -> Vec<(String, String)> {
        [&self.query[..], &[(name.to_owned(), value.to_owned())]].concat()
    }

    fn follow_upload(
        &mut self,
        cx: &mut CommandContext<'_>,
        started: Result<http::Response<bytes::Bytes>, CliRequestError>,
    ) -> Result<Value, CliRequestError> {
        let started = serde_json::from_slice(started?.body()).unwrap_or_default();
        self.follow(cx, started)
    }

    /// Polls the recovery that `response` describes, until it is complete or interrupted. The
    /// server holds each request for a while, and limits the duration of the search.
    fn follow(
        &mut self,
        cx: &mut CommandContext<'_>,
        mut response: Value,
    ) -> Result<Value, CliRequestError> {
        let mut progress = WaitProgress::default();
        let mut is_first = true;
        while let Ok(report) = report_in(&response) {
            let state = match report.status {
                MountRecoveryStatus::Searching => "the leader is searching the backups".to_owned(),
                MountRecoveryStatus::Copying => {
                    format!("the leader has copied {} values", report.values)
                }
                MountRecoveryStatus::Complete | MountRecoveryStatus::Interrupted => break,
            };
            if !std::mem::take(&mut is_first) {
                progress.report(cx.err, &state);
            }
            let query = self.query_with("resume", &report.recovery_id);
            let send = || {
                let polled = self.api.call_with_query(Method::POST, RECOVER_PATH, &query);
                if let Some(error) = polled.as_ref().err().filter(|error| is_temporary(error)) {
                    progress.report(cx.err, &error.summary());
                }
                polled
            };
            response = match poll(OUTAGE_LIMIT, MAX_PAUSE, |error| !is_temporary(error), send) {
                Err(error) if !is_outcome(&error) => {
                    return Err(CliRequestError::Unfinished(format!(
                        "the recovery has started and may continue, but its outcome could not be \
                         read. If `secrets list` shows the mount, it is complete. The cause: {}",
                        error.summary()
                    )));
                }
                polled => polled?.unwrap_or_default(),
            };
        }
        Ok(response)
    }
}

/// Whether the error of a poll is that of the recovery. Otherwise only the poll has failed, for
/// example because the token has expired.
fn is_outcome(error: &CliRequestError) -> bool {
    error.status() == Some(http::StatusCode::BAD_REQUEST)
        && error.known_error() != Some(KnownServerError::DisabledOnSecondary)
}

fn report_in(response: &Value) -> Result<MountRecoveryResponse, CliError> {
    let report = response.get("data").map(MountRecoveryResponse::deserialize);
    let report = report.and_then(Result::ok);
    report
        .filter(|report| !report.recovery_id.is_empty())
        .ok_or_else(|| CliError::Remote("The server returned no recovery ID.".to_owned()))
}

fn explain(error: CliRequestError) -> CliError {
    // An older version applies its size limit for JSON to the upload, and then fails to parse it.
    if matches!(error.status().map(u16::from), Some(404 | 405 | 413))
        || error.known_error() == Some(KnownServerError::BodyNotJson)
    {
        return error.with_context("Error recovering the mount (all nodes need version 0.5.0)");
    }
    error.with_context("Error recovering the mount")
}

fn print_result(
    cx: &mut CommandContext<'_>,
    response: &Value,
    report: &MountRecoveryResponse,
) -> Result<(), CliError> {
    if cx.format != OutputFormat::Table {
        return response::print(cx, response);
    }
    if !report.snapshot_time.is_empty() {
        let noun = if report.values == 1 {
            "value"
        } else {
            "values"
        };
        cx.print_stderr(&format!(
            "Copied {} {noun} from the data of {}, log index {}.",
            report.values, report.snapshot_time, report.snapshot_index
        ));
    }
    response::print_warnings(cx, response);
    cx.print(&format!(
        "Success! Recovered the {} secrets engine at: {}\n",
        report.r#type, report.path
    ))
}
