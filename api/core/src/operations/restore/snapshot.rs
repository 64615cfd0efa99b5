//! `sys/storage/raft/snapshot`, which saves or restores a snapshot, and the `snapshot-…` paths that
//! restore or verify one. Their bodies are streamed; see `http/snapshot.rs`.
//!
//! A *load* (`LOAD_PATH`) opens a snapshot beside the live data, and replaces nothing. A restore's
//! *impact* is what it undoes.

use serde_json::Value;
use strongroom_kit::{
    Endpoint, Failure, Operation, RequestFields, Response, UntypedParams, read,
    request::Capabilities, write,
};

use crate::{
    message::{fields::parse_bool, response, upload::UploadBody},
    ports::restore::{RestoreOptions, RestoreRequest, WARNING_HEADER},
    sys::{
        Sys, SysContext,
        node::NodeSnapshots,
        snapshot_paths::{
            FORCE_KEEP_RESTORE_PATH, FORCE_PAUSED_RESTORE_PATH, FORCE_RESTORE_PATH,
            KEEP_RESTORE_PATH, LOAD_PATH, PAUSED_RESTORE_PATH, RECOVER_MOUNT_PATH, SNAPSHOT_PATH,
            VERIFY_PATH,
        },
    },
};

const HIDDEN_SUGGESTION_WARNING: &str = "-keep can prevent the loss of keys; with sudo, the report \
    names the mounts to keep";

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Write;
    vec![
        read (SNAPSHOT_PATH,             save_snapshot,    "Downloads an encrypted snapshot of all data").with_side_effects(),
        write(SNAPSHOT_PATH,             restore_snapshot, "Restores a snapshot, which replaces all data; with `?report=true`, responds with what was undone").with_side_effects(),
        write(FORCE_RESTORE_PATH,        restore_snapshot, "Restores a snapshot without verifying its sealed checksums, without confirmation from unreachable nodes, and even if the continuous backup lacks changes").with_side_effects(),
        write(PAUSED_RESTORE_PATH,       restore_snapshot, "Restores a snapshot into the paused state, in which no external system or backup is changed until `sys/import/activate`").with_side_effects()
            .vault_equivalents("storage/raft/snapshot-", &[(Write, "storage/raft/snapshot")]),
        write(FORCE_PAUSED_RESTORE_PATH, restore_snapshot, "Restores a snapshot into the paused state, skipping the checks that `snapshot-force` skips").with_side_effects()
            .vault_equivalents("storage/raft/snapshot-force", &[(Write, "storage/raft/snapshot-force")]),
        write(KEEP_RESTORE_PATH,         restore_snapshot, "Restores a snapshot, but keeps the present state of what `?keep=` lists: mount paths, `audit`, `backup`, `recovery-keys`, `managed-keys` or `plugin-catalog`; accepts `?paused=true`").with_side_effects()
            .vault_equivalents("storage/raft/snapshot-", &[(Write, "storage/raft/snapshot")]),
        write(FORCE_KEEP_RESTORE_PATH,   restore_snapshot, "Like `snapshot-keep`, skipping the checks that `snapshot-force` skips").with_side_effects()
            .vault_equivalents("storage/raft/snapshot-force", &[(Write, "storage/raft/snapshot-force")]),
        write(VERIFY_PATH,               restore_snapshot, "Runs the checks of a restore and reports what it would undo, without changing anything; accepts `?force=true`, `?paused=true` and `?keep=`").with_side_effects()
            .vault_equivalents("storage/raft/snapshot-", &[(Write, "storage/raft/snapshot")]),
    ]
}

async fn save_snapshot(cx: SysContext<'_>, _: UntypedParams) -> Result<(), Failure> {
    let snapshot = cx.engine.node.snapshots().snapshot().await?;
    cx.engine
        .set_streamed_response(response::HttpResponse::snapshot_archive(snapshot));
    Ok(())
}

async fn restore_snapshot(cx: SysContext<'_>, _: UntypedParams) -> Result<Response, Failure> {
    let sys = cx.engine;
    let mut call = RestoreCall::parse(cx.request.path, cx.request.fields)?;
    if call.request.options.allow_data_loss {
        let reason = "allow_data_loss is accepted only by a node that is not initialized";
        return Err(Failure::bad_request(reason));
    }
    // The report names keys, roles and mounts of all namespaces. Permission to restore does not
    // include reading those names, so they require `sudo`.
    call.shows_names = sys.caller()?.has_capabilities(
        &sys.namespace,
        &["sys/", cx.request.path].concat(),
        Operation::Write,
        Capabilities::SUDO,
    );
    let upload = sys.upload.as_ref().ok_or_else(Failure::unsupported_path)?;
    call.run(sys.node.snapshots(), upload).await
}

/// Restores on a node that belongs to no cluster. The request is neither authenticated nor audited,
/// because the node has no data, tokens or audit devices yet.
pub(crate) async fn create_cluster(
    node: &dyn NodeSnapshots,
    path: &str,
    query: &RequestFields,
    upload: &UploadBody,
) -> Result<Response, Failure> {
    // These are streamed too, but must never become a restore.
    if matches!(path, LOAD_PATH | RECOVER_MOUNT_PATH) {
        return Err(Failure::Sealed);
    }
    let mut call = RestoreCall::parse(path, query)?;
    if !call.keep.is_empty() {
        let reason = "this node is not initialized, so it has nothing to keep";
        return Err(Failure::bad_request(reason));
    }
    call.request.options.creates_cluster = true;
    call.run(node, upload).await
}

/// A restore, and the form of its response.
struct RestoreCall {
    request: RestoreRequest,
    /// The values of the `keep` parameter.
    keep: Vec<String>,
    /// The client wants a report instead of Vault's empty response.
    wants_report: bool,
    /// The report may name the affected keys, roles and mounts.
    shows_names: bool,
}

impl RestoreCall {
    fn parse(path: &str, query: &RequestFields) -> Result<Self, Failure> {
        let flag = |name: &str| match query.get(name) {
            None => Ok(false),
            Some(value) => {
                let value = value.as_str().and_then(parse_bool);
                value.ok_or_else(|| Failure::BadRequest(format!("{name} must be true or false")))
            }
        };
        let verify_only = path == VERIFY_PATH;
        let is_paused_path = matches!(path, PAUSED_RESTORE_PATH | FORCE_PAUSED_RESTORE_PATH);
        let is_keep_path = matches!(path, KEEP_RESTORE_PATH | FORCE_KEEP_RESTORE_PATH);
        let keep = match query.get("keep") {
            None if is_keep_path => return Err(Failure::bad_request("keep is required")),
            None => [].as_slice(),
            Some(_) if !verify_only && !is_keep_path => {
                return Err(Failure::bad_request(
                    "keep is not a parameter of this path; use sys/storage/raft/snapshot-keep",
                ));
            }
            Some(Value::Array(values)) => values.as_slice(),
            Some(value) => std::slice::from_ref(value),
        };
        let paused = flag("paused")?;
        if paused && !verify_only && !is_paused_path && !is_keep_path {
            return Err(Failure::bad_request(
                "paused is not a parameter of this path; use sys/storage/raft/snapshot-paused",
            ));
        }

        let options = RestoreOptions {
            creates_cluster: false,
            force: matches!(
                path,
                FORCE_RESTORE_PATH | FORCE_KEEP_RESTORE_PATH | FORCE_PAUSED_RESTORE_PATH
            ) || (verify_only && flag("force")?),
            verify_only,
            allow_data_loss: flag("allow_data_loss")?,
        };
        Ok(Self {
            request: RestoreRequest {
                options,
                paused: paused || is_paused_path,
            },
            keep: keep
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
            wants_report: verify_only || is_keep_path || flag("report")?,
            shows_names: false,
        })
    }

    async fn run(self, node: &dyn NodeSnapshots, upload: &UploadBody) -> Result<Response, Failure> {
        let mut outcome = node
            .restore_keeping(upload.take(), self.request, self.keep)
            .await?;
        let mut warnings = std::mem::take(&mut outcome.report.warnings);
        if let Some(impact) = &mut outcome.impact {
            warnings.extend(impact.warnings());
            if !self.shows_names {
                impact.redact();
            }
        }
        if !self.shows_names {
            // Reading the backup's configuration requires sudo too.
            outcome.undo_from = None;
            if outcome.suggested_keep.iter().any(|it| it.ends_with('/')) {
                outcome.suggested_keep.clear();
                warnings.push(HIDDEN_SUGGESTION_WARNING.to_owned());
            }
        }
        if !self.request.options.verify_only {
            for warning in &warnings {
                tracing::warn!("a snapshot was restored: {warning}");
            }
        }

        if self.wants_report || outcome.report.point_in_time.is_some() {
            let mut response = Response::from_data(&outcome)?;
            response.warnings = warnings;
            return Ok(response);
        }
        let mut response = Response::default();
        let values = warnings.iter().map(|it| it.replace(char::is_control, " "));
        response
            .headers
            .extend(values.map(|value| (WARNING_HEADER, value)));
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keep_is_never_ignored() {
        let parse = |path, query: Value| {
            let fields = RequestFields::from(query.as_object().unwrap().clone());
            RestoreCall::parse(path, &fields).map(|call| call.keep)
        };
        let query = serde_json::json!({ "keep": ["a,b", "c"] });
        for path in [KEEP_RESTORE_PATH, FORCE_KEEP_RESTORE_PATH, VERIFY_PATH] {
            assert_eq!(parse(path, query.clone()).unwrap(), ["a,b", "c"]);
        }
        for path in [SNAPSHOT_PATH, FORCE_RESTORE_PATH, PAUSED_RESTORE_PATH] {
            assert!(parse(path, query.clone()).is_err(), "{path}");
        }
        assert!(parse(KEEP_RESTORE_PATH, serde_json::json!({})).is_err());
    }
}
