//! `monitor`: streams a server's log from `sys/monitor`.

use std::{
    io::Write,
    time::{Duration, Instant},
};

use clap::Args;
use strongroom_client::HttpClientError;
use tokio_util::sync::CancellationToken;

use super::{
    CliError, CommandContext,
    api::{CliClient, CliRequestError},
    options::RunCommand,
};

pub(super) const LOG_FORMATS: [&str; 2] = ["standard", "json"];
/// Minimum time between two connection attempts.
const MIN_RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// `monitor`.
#[derive(Args)]
pub struct MonitorCommand {
    /// Least severe level to print.
    #[arg(long, value_name = "LEVEL", default_value = "info", ignore_case = true, value_parser = ["trace", "debug", "info", "warn", "error"])]
    log_level: String,
    /// Format of the log lines.
    #[arg(long, value_name = "FORMAT", default_value = "standard", ignore_case = true, value_parser = LOG_FORMATS)]
    log_format: String,
}

impl RunCommand for MonitorCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut api = cx.api()?;
        let never_cancelled = CancellationToken::new();
        match follow_log(
            &mut api,
            &self.log_level,
            &self.log_format,
            cx.out,
            &never_cancelled,
        ) {
            Ok(()) => Ok(()),
            Err(CliRequestError::Preview(text)) => Err(CliError::Preview(text)),
            Err(CliRequestError::Client {
                source: HttpClientError::FileIo(_),
                ..
            }) => Err(CliError::ExitCode(1)),
            Err(error) => Err(CliError::Local(format!("Error starting monitor: {error}"))),
        }
    }
}

/// Copies the log to `sink` until `stop` is cancelled. Reconnects when a stream ends, as it does at
/// `max_request_duration`.
///
/// # Errors
/// The server rejects the request or cannot be reached, or writing to `sink` fails.
pub(super) fn follow_log(
    api: &mut CliClient,
    level: &str,
    format: &str,
    sink: &mut dyn Write,
    stop: &CancellationToken,
) -> Result<(), CliRequestError> {
    api.disable_wrapping();
    let query = [("log_level", level), ("log_format", format)]
        .map(|(name, value)| (name.to_owned(), value.to_ascii_lowercase()));
    while !stop.is_cancelled() {
        let connected_at = Instant::now();
        match api.tail("sys/monitor", &query, sink, stop) {
            Ok(()) if stop.is_cancelled() => {}
            Ok(()) => {
                std::thread::sleep(MIN_RECONNECT_INTERVAL.saturating_sub(connected_at.elapsed()))
            }
            // A load balancer has closed an idle stream: reconnect.
            Err(CliRequestError::Client {
                source: HttpClientError::Interrupted(_),
                ..
            }) if connected_at.elapsed() >= MIN_RECONNECT_INTERVAL => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
