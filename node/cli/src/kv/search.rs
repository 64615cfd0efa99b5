//! Has the leader search backups for the last state that had a secret, for `kv recover`.

use http::Method;
use serde_json::Value;

use crate::{
    CliError, CommandContext,
    api::{CliRequestError, KnownServerError, request_target},
    json_fields::text,
    loaded_snapshot::{LOAD_PATH, in_root_namespace},
    point_in_time::PointInTime,
    wait::WaitProgress,
};

/// How long a snapshot stays loaded if the command is interrupted.
pub(super) const SNAPSHOT_TTL_SECS: u64 = 600;

fn parameter(name: &str, value: &(impl ToString + ?Sized)) -> (String, String) {
    (name.to_owned(), value.to_string())
}

/// Searches the backup of `-from`, or else the cluster's own, for the API path `source`. Returns
/// the response that describes the loaded state.
pub(super) fn load_last_state(
    cx: &mut CommandContext<'_>,
    point: &PointInTime,
    source: &str,
    target: &str,
    version: Option<u64>,
) -> Result<Value, CliError> {
    let mut api = cx.api()?;
    let mut query = vec![
        parameter("search", &api.full_path(source)),
        parameter("target", &api.full_path(target)),
    ];
    query.extend(version.map(|version| parameter("version", &version)));
    if point.from.is_none() {
        let until = point.time_in_own_backups()?;
        query.extend(until.map(|ms| parameter("until", &ms)));
    }
    api.clear_namespace();
    api.disable_wrapping();

    let mut poller = api.try_clone()?;
    let mut progress = WaitProgress::default();
    // The server holds each request for a while, and limits the duration of the search.
    let mut await_result = |cx: &mut CommandContext<'_>, mut response: Value| {
        while text(&response, "/data/status") == "loading" {
            progress.report(cx.err, "the leader is searching the backups");
            let mut query = query.clone();
            query.push(parameter("resume", text(&response, "/data/snapshot_id")));
            response = poller
                .call_with_query(Method::POST, LOAD_PATH, &query)?
                .unwrap_or_default();
        }
        Ok::<_, CliRequestError>(response)
    };

    let found = if point.from.is_some() {
        // Version 0.3.0 knows only `ttl`, and loads the end of the newest chain.
        let mut query = query.clone();
        query.extend([
            parameter("uploaded", "true"),
            parameter("ttl", &SNAPSHOT_TTL_SECS),
        ]);
        let target = request_target(LOAD_PATH, &query);
        in_root_namespace(cx, |cx| point.search(cx, &target, await_result))?
    } else {
        let started = api.call_with_query(Method::POST, LOAD_PATH, &query);
        started.and_then(|response| await_result(cx, response.unwrap_or_default()))
    };
    found.map_err(|error| {
        if error.known_error() == Some(KnownServerError::NotSnapshot) {
            let reason = "The leader runs a version that cannot search its backups. Give \
                          -snapshot=FILE, or -from=DIR with -until=TIME.";
            return CliError::Remote(reason.to_owned());
        }
        error.with_context("Error searching the backups")
    })
}
