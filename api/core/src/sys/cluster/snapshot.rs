//! `sys/storage/raft/snapshot`, `snapshot-force` and `snapshot-verify`. Their bodies are streamed; see `http/snapshot.rs`.

use strongroom_kit::{Answer, Any, Endpoint, Failure, Fields, Operation, read, write};

use crate::{
    message::{fields::boolean, response, upload::Upload},
    ports::restore::{RestoreOptions, WARNING_HEADER},
    sys::{At, Sys, node::NodeSnapshots},
};

const SAVE: &str = "storage/raft/snapshot";
const FORCE: &str = "storage/raft/snapshot-force";
/// A path of its own: version 0.1.0 would ignore a parameter, and restore.
const VERIFY: &str = "storage/raft/snapshot-verify";

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::Write;
    vec![
        read (SAVE,   save,    "Downloads an encrypted snapshot of all data").with_effects(),
        write(SAVE,   restore, "Restores a snapshot, which replaces all data").with_effects(),
        write(FORCE,  restore, "Restores a snapshot without verifying its sealed checksums, and without confirmation from unreachable nodes").with_effects(),
        write(VERIFY, restore, "Runs the checks of a restore without changing anything; with `?force=true`, runs those of a forced restore").with_effects()
            .guarded_like("storage/raft/snapshot-", &[(Write, "storage/raft/snapshot")]),
    ]
}

/// Whether this request to a path below `sys/` has a snapshot as its body or as its response.
pub(crate) fn is_streamed(operation: Operation, path: &str) -> bool {
    match operation {
        Operation::Read => path == SAVE,
        Operation::Write => matches!(path, SAVE | FORCE | VERIFY),
        Operation::List | Operation::Patch | Operation::Delete => false,
    }
}

async fn save(cx: At<'_>, _: Any) -> Result<(), Failure> {
    let snapshot = cx.engine.node.snapshots().snapshot().await?;
    cx.engine.streams(response::Answer::archive(snapshot));
    Ok(())
}

async fn restore(cx: At<'_>, _: Any) -> Result<Answer, Failure> {
    let options = options(cx.request.path, cx.request.fields)?;
    if options.allow_data_loss {
        let why = "allow_data_loss is accepted only by a node that is not initialized";
        return Err(Failure::bad(why));
    }
    let upload = cx.engine.upload.as_ref();
    let upload = upload.ok_or_else(Failure::unsupported_path)?;
    restore_with(cx.engine.node.snapshots(), upload, options).await
}

/// Restores on a node that belongs to no cluster. There is nothing to protect yet, no token and no audit device.
pub(crate) async fn create_cluster(
    node: &dyn NodeSnapshots,
    path: &str,
    query: &Fields,
    upload: &Upload,
) -> Result<Answer, Failure> {
    let options = RestoreOptions {
        creates_cluster: true,
        ..options(path, query)?
    };
    restore_with(node, upload, options).await
}

fn options(path: &str, query: &Fields) -> Result<RestoreOptions, Failure> {
    let flag = |name: &str| match query.get(name) {
        None => Ok(false),
        Some(value) => {
            let value = value.as_str().and_then(boolean);
            value.ok_or_else(|| Failure::BadRequest(format!("{name} must be true or false")))
        }
    };
    Ok(RestoreOptions {
        creates_cluster: false,
        force: path == FORCE || (path == VERIFY && flag("force")?),
        verify_only: path == VERIFY,
        allow_data_loss: flag("allow_data_loss")?,
    })
}

async fn restore_with(
    node: &dyn NodeSnapshots,
    upload: &Upload,
    options: RestoreOptions,
) -> Result<Answer, Failure> {
    let report = node.restore_with(upload.take(), options).await?;
    if options.verify_only || report.point_in_time.is_some() {
        let mut answer = Answer::of(&report)?;
        answer.warnings = report.warnings;
        return Ok(answer);
    }
    let mut answer = Answer::default();
    for warning in report.warnings {
        tracing::warn!("a snapshot was restored: {warning}");
        let value = warning.replace(char::is_control, " ");
        answer.headers.push((WARNING_HEADER, value));
    }
    Ok(answer)
}
