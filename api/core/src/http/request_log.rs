//! Logs completed requests: `log_requests_level`. Never the path: names of secrets are secrets.

use http::StatusCode;
use tracing::{Level, field};

use crate::message::request_state::SharedRequestState;

pub(super) fn log_completed(level: Level, request: &SharedRequestState, status: StatusCode) {
    // The level of an event must be a constant.
    macro_rules! log_at {
        ($level:expr) => {
            tracing::event!(
                $level,
                id = request.id.get().map(field::display),
                client_address = request.client.get().map(field::display),
                request_method = %request.method,
                mount = request.mount_type.get(),
                status_code = status.as_u16(),
                duration = %format_args!("{}ms", request.started_at.elapsed().as_millis()),
                "completed_request"
            )
        };
    }
    match level {
        Level::ERROR => log_at!(Level::ERROR),
        Level::WARN => log_at!(Level::WARN),
        Level::INFO => log_at!(Level::INFO),
        Level::DEBUG => log_at!(Level::DEBUG),
        Level::TRACE => log_at!(Level::TRACE),
    }
}
