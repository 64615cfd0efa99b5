//! `operator raft snapshot restore`: verifies, previews and restores a snapshot or a backup.

use std::{fs::File, path::PathBuf};

use bytes::Bytes;
use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::{
    restore_report::{
        parse_report, print_findings, print_keep_command, print_next_steps, print_recovery_advice,
        render_restore_point,
    },
    save::SNAPSHOT_PATH,
    tables::{render_needed_keys, render_object_table},
};
use crate::{
    CliError, CommandContext,
    api::{CliRequestError, KnownServerError},
    options::RunCommand,
    output::OutputFormat,
    point_in_time::PointInTime,
    response,
};

const SNAPSHOT_VERIFY_PATH: &str = "sys/storage/raft/snapshot-verify";
const KEEP_UNSUPPORTED: &str =
    "The node or its leader does not support -keep, and nothing was changed";

/// `operator raft snapshot restore`.
#[derive(Args)]
pub struct SnapshotRestoreCommand {
    /// Restore even if the snapshot's checksums were not sealed with this cluster's key, a node
    /// cannot be checked for the required seal keys (it is sealed, unreachable or too old), or the
    /// continuous backup lacks the latest changes.
    ///
    /// The restore is still rejected if a node reports that it cannot use a required key.
    #[arg(long)]
    force: bool,
    /// Run all checks of a restore without changing anything. Prints the required seal keys, each
    /// node's result, and what the restore would undo.
    #[arg(long)]
    verify_only: bool,
    /// Leave the cluster paused: it does not revoke leases, rotate credentials or keys, or write or
    /// delete backups until `operator import -activate`. Use it for drills, on an empty node. A
    /// cluster that is in service requires -force.
    #[arg(long)]
    paused: bool,
    /// Keep the present state of these: mounts by their full paths (transit/, auth/approle/,
    /// NAMESPACE/pki/), audit, backup, recovery-keys, managed-keys or plugin-catalog. Separate names
    /// with commas, or repeat the flag.
    #[arg(long, value_name = "NAMES")]
    keep: Vec<String>,
    /// Do not ask for confirmation on a terminal.
    #[arg(long)]
    yes: bool,
    /// Restore even if the seal key of some values is lost; those values stay unreadable. Requires
    /// an uninitialized node.
    #[arg(long)]
    allow_data_loss: bool,
    #[command(flatten)]
    point: PointInTime,
    /// Snapshot file. Required without -from.
    #[arg(required_unless_present = "from")]
    file: Option<PathBuf>,
}

impl RunCommand for SnapshotRestoreCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match &self.file {
            Some(file) => {
                File::open(file).map_err(|error| {
                    CliError::Remote(format!("Error opening source file: {error}"))
                })?;
            }
            None if self.point.from.is_none() => {
                return Err(CliError::Local(
                    "A snapshot file or -from is required.".to_owned(),
                ));
            }
            None if self.point.list => return self.list_chains(cx),
            None => {}
        }

        if self.verify_only {
            return self.verify(cx);
        }
        if cx.can_prompt && cx.is_terminal && !self.yes && !cx.api()?.preview_only {
            self.preview(cx)?;
            confirm(cx)?;
        }
        self.restore(cx)
    }
}

impl SnapshotRestoreCommand {
    fn restore(&self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let force = if self.force { "-force" } else { "" };
        let variant = match (self.keep.is_empty(), self.paused) {
            (false, _) => "-keep",
            (true, true) => "-paused",
            (true, false) => "",
        };
        let keep = self.keep_parameters();
        let mut query: Vec<&str> = keep.iter().map(String::as_str).collect();
        if self.paused && !keep.is_empty() {
            query.push("paused=true");
        }
        if self.allow_data_loss {
            query.push("allow_data_loss=true");
        }
        if !cx.api()?.preview_only {
            query.push("report=true");
        }
        let target = format!("{SNAPSHOT_PATH}{force}{variant}?{}", query.join("&"));
        let response = self.upload(cx, target.trim_end_matches('?'))?;
        let response = response.map_err(|error| {
            // An older version applies its size limit for JSON before it parses the upload.
            let is_too_large = error.status() == Some(http::StatusCode::PAYLOAD_TOO_LARGE);
            if !keep.is_empty() && is_unknown_endpoint(&error) {
                return error.with_context(KEEP_UNSUPPORTED);
            }
            if !keep.is_empty() && is_too_large {
                return error
                    .with_context("Error installing the snapshot (-keep needs version 0.4.0)");
            }
            if self.paused && is_unknown_endpoint(&error) {
                return error.with_context("The node or its leader does not support -paused");
            }
            error.with_context("Error installing the snapshot")
        })?;

        let report = parse_report(&response);
        if self.file.is_none() && cx.format != OutputFormat::Table {
            return response::print(cx, &report);
        }
        print_findings(cx, &report);
        print_next_steps(cx, &report);
        if self.file.is_some() {
            return Ok(());
        }
        cx.print(&format!(
            "{}Success! The backup was restored.\n",
            render_restore_point(&report)
        ))
    }

    /// Shows what the restore would undo. A preview that is unavailable does not prevent the
    /// restore: the token may lack the permission, or another verification may be running.
    fn preview(&self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        const UNKNOWN: &str = "WARNING! What the restore would undo is unknown";
        if self.file.as_ref().is_some_and(|file| !file.is_file()) {
            cx.print_stderr(&format!("{UNKNOWN}: a pipe can be read only once.\n"));
            return Ok(());
        }
        match self.upload(cx, &self.verify_target())? {
            Ok(response) => {
                let report = parse_report(&response);
                self.require_keep_support(&report)?;
                print_findings(cx, &report);
                print_recovery_advice(cx, &report);
                print_keep_command(
                    cx,
                    &report,
                    "To keep these keys and safeguards, cancel and run",
                );
                cx.print_stderr(&render_restore_point(&report));
            }
            Err(error) if is_rejected_snapshot(&error) => {
                return Err(error.with_context("Error verifying the snapshot"));
            }
            Err(error) => cx.print_stderr(&format!("{UNKNOWN}: {error}\n")),
        }
        Ok(())
    }

    fn verify_target(&self) -> String {
        let mut query = self.keep_parameters();
        query.push(format!(
            "force={}&allow_data_loss={}&paused={}",
            self.force, self.allow_data_loss, self.paused
        ));
        format!("{SNAPSHOT_VERIFY_PATH}?{}", query.join("&"))
    }

    fn keep_parameters(&self) -> Vec<String> {
        let lists = self.keep.iter();
        lists
            .map(|names| format!("keep={}", utf8_percent_encode(names, NON_ALPHANUMERIC)))
            .collect()
    }

    /// An older version verifies the snapshot as if nothing were kept.
    fn require_keep_support(&self, report: &Value) -> Result<(), CliError> {
        if self.keep.is_empty() || report.pointer("/data/kept").is_some() {
            return Ok(());
        }
        Err(CliError::Remote(format!("{KEEP_UNSUPPORTED}.")))
    }

    /// Uploads the snapshot file or the point-in-time backup. The outer error is a failure to
    /// prepare the request; the inner one is the request's.
    fn upload(
        &self,
        cx: &mut CommandContext<'_>,
        target: &str,
    ) -> Result<Result<http::Response<Bytes>, CliRequestError>, CliError> {
        match &self.file {
            Some(file) => Ok(cx.api()?.upload(target, file)),
            None => self.point.upload(cx, target),
        }
    }

    fn list_chains(&self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut chains = self.point.chains()?;
        if cx.format != OutputFormat::Table {
            return response::print_structured(cx, &chains);
        }
        for chain in chains.as_array_mut().into_iter().flatten() {
            // With dashes, as `status` prints it.
            if let Some(Value::String(id)) = chain.get_mut("cluster_id")
                && let Ok(parsed) = uuid::Uuid::parse_str(id)
            {
                *id = parsed.to_string();
            }
        }
        let fields = [
            ("Cluster ID", "cluster_id"),
            ("Timeline", "timeline"),
            ("From Index", "from_index"),
            ("From Time", "from_time"),
            ("Until Index", "until_index"),
            ("Until Time", "until_time"),
            ("Gap", "gap"),
        ];
        cx.print(&render_object_table(&chains, &fields))?;
        let rows = chains.as_array().into_iter().flatten();
        let current = rows.filter(|chain| chain.get("current") == Some(&Value::Bool(true)));
        let mut timelines: Vec<_> = current
            .filter_map(|chain| chain.get("timeline")?.as_str())
            .collect();
        timelines.sort_unstable();
        timelines.dedup();
        for timeline in timelines {
            cx.print_stderr(&format!(
                "Current timeline (its cluster's newest in this backup): {timeline}"
            ));
        }
        cx.print_stderr(
            "These ranges come from file names and sizes; contents were not checked. To check a \
             point, use -verify-only.\nFor the cluster's own verification, see \
             restorable_ranges and verified_index in sys/storage/raft/backup/status.",
        );
        Ok(())
    }

    fn verify(&self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        const ERROR_CONTEXT: &str = "Error verifying the snapshot";
        let response = self.upload(cx, &self.verify_target())?;
        let response = response.map_err(|error| {
            if is_unknown_endpoint(&error) {
                return error.with_context(
                    "The node or its leader runs version 0.1.0, which cannot verify snapshots",
                );
            }
            error.with_context(ERROR_CONTEXT)
        })?;

        let response = parse_report(&response);
        let Some(nodes) = response.pointer("/data/nodes") else {
            let reason = format!("{ERROR_CONTEXT}: the server's response is not a report");
            return Err(CliError::Remote(reason));
        };
        self.require_keep_support(&response)?;
        if self.paused && response.pointer("/data/impact").is_none() {
            let reason = format!("{ERROR_CONTEXT}: the server does not support -paused");
            return Err(CliError::Remote(reason));
        }
        if cx.format != OutputFormat::Table {
            return response::print(cx, &response);
        }
        print_findings(cx, &response);
        print_recovery_advice(cx, &response);
        print_keep_command(
            cx,
            &response,
            "To keep these keys and safeguards, restore with",
        );

        let keys = render_needed_keys(response.pointer("/data/keys").unwrap_or(&Value::Null));
        let nodes = render_object_table(nodes, &[("Node", "node_id"), ("Status", "status")]);
        let point = render_restore_point(&response);
        cx.print(&format!(
            "{keys}\n{nodes}\n{point}Success! The snapshot can be restored. Nothing was changed.\n"
        ))
    }
}

/// Whether the server is too old to have the endpoint. It then fails to parse the uploaded snapshot
/// as a JSON body.
fn is_unknown_endpoint(error: &CliRequestError) -> bool {
    error.known_error() == Some(KnownServerError::BodyNotJson)
}

/// Whether `error` means that the snapshot failed verification, so that a restore would fail too.
fn is_rejected_snapshot(error: &CliRequestError) -> bool {
    error.status() == Some(http::StatusCode::BAD_REQUEST) && !is_unknown_endpoint(error)
}

/// Fails unless the operator types `yes`.
fn confirm(cx: &mut CommandContext<'_>) -> Result<(), CliError> {
    if cx.confirm("The restore replaces all data.") {
        return Ok(());
    }
    let reason = "The restore was canceled. Nothing was changed.";
    Err(CliError::Local(reason.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_confirms_a_restore() {
        let environment = strongroom_base::environment::Environment::empty();
        for (reply, is_confirmed) in [
            ("yes\n", true),
            (" yes\r\n", true),
            ("y\n", false),
            ("\nyes\n", false),
            ("", false),
        ] {
            let (mut input, mut out, mut err) = (reply.as_bytes(), Vec::new(), Vec::new());
            let mut cx = CommandContext::for_test(&environment, &mut input, &mut out, &mut err);
            assert_eq!(confirm(&mut cx).is_ok(), is_confirmed, "{reply:?}");
        }
    }
}
