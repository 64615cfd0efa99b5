//! `operator raft snapshot load` and `unload`, and the requests that the `recover` commands share
//! with them.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use clap::{Arg, Args, builder::Resettable};
use http::{HeaderValue, Method};
use serde_json::Value;

use super::{
    CliError, CommandContext, api::KnownServerError, options::RunCommand, output::OutputFormat,
    point_in_time::PointInTime, response,
};

pub(crate) const LOAD_PATH: &str = "sys/storage/raft/snapshot-load";

/// Adapts the flags of [`PointInTime`], whose help describes a restore, to loading a snapshot.
pub(crate) fn adapt_backup_flag(flag: Arg) -> Arg {
    match flag.get_id().as_str() {
        "from" => flag.help(
            "Use a continuous backup: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
             azure://CONTAINER/PREFIX",
        ),
        "until" => flag.help(
            "The last change to include: an RFC 3339 time or a log index. The default is the end \
             of the backup",
        ),
        // `-list` is declared to conflict with `-verify-only`, which only a restore has.
        "list" => flag.hide(true).conflicts_with(Resettable::Reset),
        _ => flag,
    }
}

/// `operator raft snapshot load`.
#[derive(Args)]
#[command(mut_args(adapt_backup_flag))]
pub struct SnapshotLoadCommand {
    /// How long the snapshot stays loaded [default and maximum: 72h].
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    ttl: Option<u64>,
    #[command(flatten)]
    point: PointInTime,
    /// Snapshot file. Required without -from.
    #[arg(required_unless_present = "from")]
    file: Option<PathBuf>,
}

fn parse_ttl(text: &str) -> Result<u64, &'static str> {
    strongroom_core::duration::parse_rounding_up(text).ok_or("expected a duration, such as 30m")
}

impl RunCommand for SnapshotLoadCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let loaded = load(cx, self.file, &self.point, self.ttl)?;
        response::print(cx, &loaded)
    }
}

/// `operator raft snapshot unload`.
#[derive(Args)]
pub struct SnapshotUnloadCommand {
    /// Accepted for compatibility with Vault. A loaded snapshot can always be unloaded.
    #[arg(long = "force")]
    _force: bool,
    /// ID of the loaded snapshot.
    snapshot_id: String,
}

impl RunCommand for SnapshotUnloadCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        unload(cx, &self.snapshot_id)?;
        if cx.format != OutputFormat::Table {
            return Ok(());
        }
        cx.print("Success! The snapshot is not loaded.\n")
    }
}

/// Fails with a local error if `file` cannot be uploaded.
pub(crate) fn check_snapshot_file(file: &Path) -> Result<(), CliError> {
    let reason = match File::open(file) {
        Ok(_) if file.is_dir() => {
            "it is a directory; give a continuous backup with -from".to_owned()
        }
        Ok(_) => return Ok(()),
        Err(error) => error.to_string(),
    };
    Err(CliError::Local(format!(
        "Error opening the snapshot: {reason}"
    )))
}

/// Only a restore has `-list`.
pub(crate) fn refuse_listing(point: &PointInTime) -> Result<(), CliError> {
    if point.list {
        let hint = "To list a backup's chains, run: operator raft snapshot restore -list -from=…";
        return Err(CliError::Local(hint.to_owned()));
    }
    Ok(())
}

/// Loads `file`, or else the backup that `point` selects, and returns the server's response.
pub(crate) fn load(
    cx: &mut CommandContext<'_>,
    file: Option<PathBuf>,
    point: &PointInTime,
    ttl_secs: Option<u64>,
) -> Result<Value, CliError> {
    refuse_listing(point)?;
    let target = match ttl_secs {
        Some(ttl_secs) => format!("{LOAD_PATH}?ttl={ttl_secs}"),
        None => LOAD_PATH.to_owned(),
    };
    let response = in_root_namespace(cx, |cx| match file {
        Some(file) => {
            check_snapshot_file(&file)?;
            Ok(cx.api()?.upload(&target, &file))
        }
        None => point.upload(cx, &target),
    })?;
    let response = response.map_err(|error| error.with_context("Error loading the snapshot"))?;
    serde_json::from_slice(response.body())
        .map_err(|_| CliError::Remote("The server's response is not JSON.".to_owned()))
}

pub(crate) fn unload(cx: &mut CommandContext<'_>, snapshot_id: &str) -> Result<(), CliError> {
    let mut api = in_root_namespace(cx, |cx| cx.api())?;
    let unloaded = api.call(Method::DELETE, &format!("{LOAD_PATH}/{snapshot_id}"), None);
    unloaded.map_err(|error| error.with_context("Error unloading the snapshot"))?;
    Ok(())
}

/// Only the root namespace loads snapshots, whichever namespace the secret is in.
pub(crate) fn in_root_namespace<T>(
    cx: &mut CommandContext<'_>,
    run: impl FnOnce(&mut CommandContext<'_>) -> T,
) -> T {
    let namespace = cx.server.namespace.replace("root".to_owned());
    let result = run(cx);
    cx.server.namespace = namespace;
    result
}

/// Recovers the secret at the API path `source` of a loaded snapshot to `path`, and prints the
/// result.
pub(crate) fn recover(
    cx: &mut CommandContext<'_>,
    snapshot_id: &str,
    source: &str,
    path: &str,
    body: &Value,
) -> Result<(), CliError> {
    let mut api = cx.api()?;
    for (name, value) in [
        ("x-vault-recover-snapshot-id", snapshot_id),
        ("x-vault-recover-source-path", source),
    ] {
        let value = HeaderValue::from_bytes(value.as_bytes())
            .map_err(|_| CliError::Local(format!("{value:?} contains a control character.")))?;
        api.set_header(name, value);
    }
    // A server that does not know the headers would take a PUT for an ordinary write of `body`.
    let method = Method::from_bytes(b"RECOVER");
    let method = method.map_err(|error| CliError::Local(error.to_string()))?;
    let response = api.call(method, path, Some(body)).map_err(|error| {
        if error.known_error() == Some(KnownServerError::SecretExists) {
            return CliError::Remote(format!(
                "Error recovering {path}: {error}\n\nAdd -to=PATH to write a copy, or \
                     -overwrite. To get a value that was overwritten, also give -until=TIME."
            ));
        }
        error.with_context(&format!("Error recovering {path}"))
    })?;

    if let Some(response) = response {
        response::print(cx, &response::with_envelope(response))?;
    }
    if cx.format != OutputFormat::Table {
        return Ok(());
    }
    cx.print(&format!("Success! Data recovered to: {path}\n"))
}
