//! `sys/storage/raft/snapshot`, `snapshot-force` and `snapshot-verify`. Their bodies are streamed;
//! see `http/snapshot.rs`.

use strongroom_kit::{
    Endpoint, Failure, Operation, RequestFields, Response, UntypedParams, read, write,
};

use super::snapshot_load::LOAD_PATH;
use crate::{
    message::{fields::parse_bool, response, upload::UploadBody},
    ports::restore::{RestoreOptions, WARNING_HEADER},
    sys::{Sys, SysContext, node::NodeSnapshots},
};

const SNAPSHOT_PATH: &str = "storage/raft/snapshot";
const FORCE_RESTORE_PATH: &str = "storage/raft/snapshot-force";
/// A path of its own instead of a parameter of a restore, because version 0.1.0 would ignore that
/// parameter and restore the snapshot.
const VERIFY_PATH: &str = "storage/raft/snapshot-verify";

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Write;
    vec![
        read (SNAPSHOT_PATH,      save_snapshot,    "Downloads an encrypted snapshot of all data").with_side_effects(),
        write(SNAPSHOT_PATH,      restore_snapshot, "Restores a snapshot, which replaces all data").with_side_effects(),
        write(FORCE_RESTORE_PATH, restore_snapshot, "Restores a snapshot without verifying its sealed checksums, and without confirmation from unreachable nodes").with_side_effects(),
        write(VERIFY_PATH,        restore_snapshot, "Runs the checks of a restore without changing anything; with `?force=true`, runs those of a forced restore").with_side_effects()
            .vault_equivalents("storage/raft/snapshot-", &[(Write, "storage/raft/snapshot")]),
    ]
}

/// Whether this request to a path below `sys/` has a snapshot as its body or as its response.
pub(crate) fn is_streamed(operation: Operation, path: &str) -> bool {
    match operation {
        Operation::Read => path == SNAPSHOT_PATH,
        Operation::Write => matches!(
            path,
            SNAPSHOT_PATH | FORCE_RESTORE_PATH | VERIFY_PATH | LOAD_PATH
        ),
        Operation::List | Operation::Patch | Operation::Delete => false,
    }
}

async fn save_snapshot(cx: SysContext<'_>, _: UntypedParams) -> Result<(), Failure> {
    let snapshot = cx.engine.node.snapshots().snapshot().await?;
    cx.engine
        .set_streamed_response(response::HttpResponse::snapshot_archive(snapshot));
    Ok(())
}

async fn restore_snapshot(cx: SysContext<'_>, _: UntypedParams) -> Result<Response, Failure> {
    let options = restore_options(cx.request.path, cx.request.fields)?;
    if options.allow_data_loss {
        let reason = "allow_data_loss is accepted only by a node that is not initialized";
        return Err(Failure::bad_request(reason));
    }
    let upload = cx.engine.upload.as_ref();
    let upload = upload.ok_or_else(Failure::unsupported_path)?;
    run_restore(cx.engine.node.snapshots(), upload, options).await
}

/// Restores on a node that belongs to no cluster. There is nothing to protect yet, no token and no
/// audit device.
pub(crate) async fn create_cluster(
    node: &dyn NodeSnapshots,
    path: &str,
    query: &RequestFields,
    upload: &UploadBody,
) -> Result<Response, Failure> {
    // A load is streamed too, but must never become a restore.
    if path == LOAD_PATH {
        return Err(Failure::Sealed);
    }
    let options = RestoreOptions {
        creates_cluster: true,
        ..restore_options(path, query)?
    };
    run_restore(node, upload, options).await
}

fn restore_options(path: &str, query: &RequestFields) -> Result<RestoreOptions, Failure> {
    let flag = |name: &str| match query.get(name) {
        None => Ok(false),
        Some(value) => {
            let value = value.as_str().and_then(parse_bool);
            value.ok_or_else(|| Failure::BadRequest(format!("{name} must be true or false")))
        }
    };
    Ok(RestoreOptions {
        creates_cluster: false,
        force: path == FORCE_RESTORE_PATH || (path == VERIFY_PATH && flag("force")?),
        verify_only: path == VERIFY_PATH,
        allow_data_loss: flag("allow_data_loss")?,
    })
}

async fn run_restore(
    node: &dyn NodeSnapshots,
    upload: &UploadBody,
    options: RestoreOptions,
) -> Result<Response, Failure> {
    let report = node.restore_with(upload.take(), options).await?;
    if options.verify_only || report.point_in_time.is_some() {
        let mut response = Response::from_data(&report)?;
        response.warnings = report.warnings;
        return Ok(response);
    }
    let mut response = Response::default();
    for warning in report.warnings {
        tracing::warn!("a snapshot was restored: {warning}");
        let value = warning.replace(char::is_control, " ");
        response.headers.push((WARNING_HEADER, value));
    }
    Ok(response)
}
