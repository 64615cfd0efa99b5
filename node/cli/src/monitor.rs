//! `monitor`: streams a server's log from `sys/monitor`.

use std::{
    io::Write,
    time::{Duration, Instant},
};

use clap::Args;
use strongroom_client::ClientError;
use tokio_util::sync::CancellationToken;

use super::{
    Context, Failure,
    api::{Api, ApiError},
    options::Run,
};

pub(super) const LOG_FORMATS: [&str; 2] = ["standard", "json"];
/// Least time between two connections.
const RECONNECT: Duration = Duration::from_secs(1);

/// `monitor`.
#[derive(Args)]
pub struct Monitor {
    /// Least severe level to print.
    #[arg(long, value_name = "LEVEL", default_value = "info", ignore_case = true, value_parser = ["trace", "debug", "info", "warn", "error"])]
    log_level: String,
    /// Format of the log lines.
    #[arg(long, value_name = "FORMAT", default_value = "standard", ignore_case = true, value_parser = LOG_FORMATS)]
    log_format: String,
}

impl Run for Monitor {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let mut api = cx.api()?;
        let never = CancellationToken::new();
        match follow(&mut api, &self.log_level, &self.log_format, cx.out, &never) {
            Ok(()) => Ok(()),
            Err(ApiError::Shown(text)) => Err(Failure::Shown(text)),
            Err(ApiError::Client {
                source: ClientError::Sink(_),
                ..
            }) => Err(Failure::Quiet(1)),
            Err(error) => Err(Failure::Local(format!("Error starting monitor: {error}"))),
        }
    }
}

/// Copies the log to `sink` until `stop` is cancelled. Reconnects when a stream ends, as it does at `max_request_duration`.
///
/// # Errors
/// The server refuses or cannot be reached, or `sink` fails.
pub(super) fn follow(
    api: &mut Api,
    level: &str,
    format: &str,
    sink: &mut dyn Write,
    stop: &CancellationToken,
) -> Result<(), ApiError> {
    api.without_wrapping();
    let query = [("log_level", level), ("log_format", format)]
        .map(|(name, value)| (name.to_owned(), value.to_ascii_lowercase()));
    while !stop.is_cancelled() {
        let began = Instant::now();
        match api.tail("sys/monitor", &query, sink, stop) {
            Ok(()) if stop.is_cancelled() => {}
            Ok(()) => std::thread::sleep(RECONNECT.saturating_sub(began.elapsed())),
            // A load balancer has cut an idle stream.
            Err(ApiError::Client {
                source: ClientError::Broken(_),
                ..
            }) if began.elapsed() >= RECONNECT => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
