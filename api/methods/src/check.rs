//! Rejects a request that does not meet a condition.

use std::time::Duration;

use strongroom_kit::{Cx, Failure, Response, Seconds, duration};

/// Fails with status 400 and `message` unless `condition` holds.
pub(crate) fn require(condition: bool, message: &str) -> Result<(), Failure> {
    if condition {
        Ok(())
    } else {
        Err(Failure::bad_request(message))
    }
}

/// Rejects a role whose token period exceeds the mount's maximum TTL.
pub(crate) fn require_period_within_mount(cx: Cx<'_>, period: Seconds) -> Result<(), Failure> {
    let mount_max_ttl = cx.request.mount.max_lease_ttl;
    if period.0 <= mount_max_ttl {
        return Ok(());
    }
    let format_duration = |seconds| duration::format_go(Duration::from_secs(seconds));
    Err(Failure::BadRequest(format!(
        "the token period ({:?}) exceeds the mount's maximum TTL ({:?})",
        format_duration(period.0),
        format_duration(mount_max_ttl)
    )))
}

/// The response to the write of a role. It warns if the mount limits `token_max_ttl`.
pub(crate) fn role_written(cx: Cx<'_>, token_max_ttl: Seconds) -> Response {
    if token_max_ttl.0 <= cx.request.mount.max_lease_ttl {
        return Response::default();
    }
    Response::default().with_warning(
        "token_max_ttl exceeds the mount's maximum TTL, which limits the tokens instead",
    )
}
