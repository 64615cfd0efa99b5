//! The `-wait` flag, and the loop behind everything that the CLI waits for.

use std::{
    io::Write,
    time::{Duration, Instant},
};

use clap::Args;
use http::Method;
use serde_json::Value;
use strongroom_client::HttpClientError;
use strongroom_kit::backoff::Backoff;

use crate::{
    CommandContext,
    api::{CliClient, CliRequestError},
    flag_values::parse_duration,
    json_fields::text,
    output::{display_value, format_seconds},
};

const DEFAULT_LIMIT: Duration = Duration::from_secs(600);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// What a request gets even if the limit is nearer, so that the last one can still succeed.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The health status of a DR secondary, and of a fenced primary.
const DR_STANDBY_STATUS: u16 = 472;
/// How often unchanged progress is printed again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);

/// What a response says about a job.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum JobState {
    Done,
    /// With its progress, or what it waits for.
    Pending(String),
    Failed(String),
}

impl JobState {
    /// Done if there are no `obstacles`.
    pub(crate) fn blocked_by(obstacles: &[String]) -> Self {
        if obstacles.is_empty() {
            Self::Done
        } else {
            Self::Pending(obstacles.join("; "))
        }
    }
}

/// Repeats `attempt` until it succeeds, fails with an error that `is_final`, or `limit` has passed.
pub(crate) fn poll<T, E>(
    limit: Duration,
    max_pause: Duration,
    is_final: impl Fn(&E) -> bool,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let started_at = Instant::now();
    let mut backoff = Backoff::new(FIRST_PAUSE, max_pause);
    loop {
        match attempt() {
            Err(error) if !is_final(&error) && started_at.elapsed() < limit => {
                let remaining = limit.saturating_sub(started_at.elapsed());
                std::thread::sleep(backoff.next_delay().min(remaining));
            }
            outcome => return outcome,
        }
    }
}

/// Prints what a command waits for, whenever that changes.
#[derive(Default)]
pub(crate) struct WaitProgress {
    last_printed: Option<(String, Instant)>,
}

impl WaitProgress {
    pub(crate) fn report(&mut self, out: &mut dyn Write, reason: &str) {
        let is_due = self.last_printed.as_ref().is_none_or(|(last, printed_at)| {
            last != reason || printed_at.elapsed() >= REMINDER_INTERVAL
        });
        if is_due {
            let words: Vec<_> = reason.split_whitespace().collect();
            // A failure to print progress must not fail the command.
            let _ = writeln!(out, "Waiting: {}", words.join(" "));
            self.last_printed = Some((reason.to_owned(), Instant::now()));
        }
    }
}

/// `None` does not wait.
#[derive(Clone, Copy)]
struct WaitLimit(Option<Duration>);

fn parse_limit(text: &str) -> Result<WaitLimit, &'static str> {
    Ok(WaitLimit(match text {
        "true" => Some(DEFAULT_LIMIT),
        "false" => None,
        _ => Some(parse_duration(text)?),
    }))
}

enum WaitAttemptError {
    Pending(String),
    Final(CliRequestError),
}

// The `-wait` flag. Without it, `get` and `call` send their request once.
#[derive(Args, Clone, Copy)]
pub(crate) struct WaitArgs {
    /// Wait for completion and print progress, for 10m or as long as in -wait=1h.
    ///
    /// Waiting continues through restarts and leader changes. The exit code is 2 if the job fails
    /// or the time runs out, which does not cancel it.
    #[arg(long, value_name = "DURATION", num_args = 0..=1, require_equals = true,
        default_missing_value = "true", value_parser = parse_limit)]
    wait: Option<WaitLimit>,
}

impl WaitArgs {
    fn limit(self) -> Option<Duration> {
        self.wait?.0
    }

    pub(crate) fn is_set(self) -> bool {
        self.limit().is_some()
    }

    /// For a command that always waits.
    pub(crate) fn or_default_limit(self) -> Self {
        Self {
            wait: Some(WaitLimit(self.limit().or(Some(DEFAULT_LIMIT)))),
        }
    }

    /// For a command that, as in Vault, waits indefinitely by default.
    pub(crate) fn or_unlimited(self) -> Self {
        Self {
            wait: Some(WaitLimit(self.limit().or(Some(Duration::MAX)))),
        }
    }

    /// Reads `path` until `check` finds in its data that the job has ended.
    pub(crate) fn get(
        self,
        cx: &mut CommandContext<'_>,
        api: &mut CliClient,
        path: &str,
        check: impl FnMut(&Value) -> JobState,
    ) -> Result<Option<Value>, CliRequestError> {
        self.repeat(cx, api, |api| api.get(path), check)
    }

    /// Sends an idempotent request until it succeeds.
    pub(crate) fn call(
        self,
        cx: &mut CommandContext<'_>,
        api: &mut CliClient,
        method: &Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Option<Value>, CliRequestError> {
        let send = |api: &mut CliClient| api.call(method.clone(), path, body);
        self.repeat(cx, api, send, |_| JobState::Done)
    }

    /// Waits until the node passes its health check, in any role.
    pub(crate) fn until_healthy(
        self,
        cx: &mut CommandContext<'_>,
        api: &mut CliClient,
    ) -> Result<(), CliRequestError> {
        if !self.is_set() {
            return Ok(());
        }
        api.clear_namespace();
        let send = |api: &mut CliClient| match check_health(api) {
            Err(CliRequestError::Status {
                status,
                errors: None,
                ..
            }) => {
                let mut seal_status = api.get("sys/seal-status")?;
                if let Some(Value::Object(fields)) = &mut seal_status {
                    fields.insert("fenced".to_owned(), (status == DR_STANDBY_STATUS).into());
                }
                Ok(seal_status)
            }
            outcome => outcome.map(|()| None),
        };
        self.repeat(cx, api, send, health_state).map(drop)
    }

    /// Calls `send` until `check` finds in the response's data that the job has ended.
    pub(crate) fn repeat(
        self,
        cx: &mut CommandContext<'_>,
        api: &mut CliClient,
        mut send: impl FnMut(&mut CliClient) -> Result<Option<Value>, CliRequestError>,
        mut check: impl FnMut(&Value) -> JobState,
    ) -> Result<Option<Value>, CliRequestError> {
        let Some(limit) = self.limit() else {
            return send(api);
        };
        api.disable_wrapping();
        let timeout = api.timeout();
        let started_at = Instant::now();
        let mut progress = WaitProgress::default();
        let is_final = |error: &WaitAttemptError| matches!(error, WaitAttemptError::Final(_));
        let outcome = poll(limit, MAX_PAUSE, is_final, || {
            let remaining = limit.saturating_sub(started_at.elapsed());
            api.set_timeout(timeout.min(remaining.max(MIN_REQUEST_TIMEOUT)));
            let reason = match send(api) {
                Ok(response) => match check(data_of(response.as_ref())) {
                    JobState::Done => return Ok(response),
                    JobState::Pending(reason) => reason,
                    JobState::Failed(reason) => {
                        return Err(WaitAttemptError::Final(CliRequestError::Unfinished(reason)));
                    }
                },
                Err(error) if is_temporary(&error) => error.summary(),
                Err(error) => return Err(WaitAttemptError::Final(error)),
            };
            progress.report(cx.err, &reason);
            Err(WaitAttemptError::Pending(reason))
        });
        api.set_timeout(timeout);

        outcome.map_err(|error| match error {
            WaitAttemptError::Final(error) => error,
            WaitAttemptError::Pending(reason) => CliRequestError::Unfinished(format!(
                "stopped waiting after {}, without canceling anything: {reason}",
                format_seconds(i64::try_from(limit.as_secs()).unwrap_or(i64::MAX))
            )),
        })
    }
}

/// The `data` of a response, or all of it if it has no envelope.
pub(super) fn data_of(response: Option<&Value>) -> &Value {
    let data = response.and_then(|response| response.get("data"));
    data.or(response).unwrap_or(&Value::Null)
}

fn check_health(api: &mut CliClient) -> Result<(), CliRequestError> {
    let mut query = [
        ("standbyok", "true"),
        ("perfstandbyok", "true"),
        ("drsecondarycode", "200"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .to_vec();
    let health = api.call_with_query(Method::GET, "sys/health", &query)?;
    if text(&health.unwrap_or_default(), "/replication_dr_mode") != "secondary" {
        // `drsecondarycode` also lets a fenced primary pass.
        query.pop();
        api.call_with_query(Method::GET, "sys/health", &query)?;
    }
    Ok(())
}

/// `seal_status` is null for a healthy node.
fn health_state(seal_status: &Value) -> JobState {
    let flag = |name: &str| seal_status.get(name).and_then(Value::as_bool);
    let state = match (flag("initialized"), flag("sealed")) {
        _ if seal_status.is_null() => return JobState::Done,
        _ if flag("removed_from_cluster") == Some(true) => {
            return JobState::Failed("the node was removed from the cluster".to_owned());
        }
        (Some(false), _) => "the node is not initialized",
        (_, Some(true)) => "the node is sealed",
        _ if flag("fenced") == Some(true) => "this DR primary is fenced",
        _ => "the node is unsealed, but has no leader or fails its health check",
    };
    let warnings = seal_status.get("warnings").and_then(Value::as_array);
    let mut reasons = vec![state.to_owned()];
    reasons.extend(warnings.into_iter().flatten().map(display_value));
    JobState::blocked_by(&reasons)
}

/// Whether a restart, an election or a rate limit may be the cause.
pub(crate) fn is_temporary(error: &CliRequestError) -> bool {
    if let CliRequestError::Client { source, .. } = error {
        return !source.is_tls_handshake_failure()
            && matches!(
                source,
                HttpClientError::Connect { .. }
                    | HttpClientError::Interrupted(_)
                    | HttpClientError::Timeout
            );
    }
    error
        .status()
        .is_some_and(|status| matches!(status.as_u16(), 408 | 412 | 429 | 500..))
}
