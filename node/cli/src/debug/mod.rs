//! `debug`: collects a support bundle from one server.
//!
//! Invariants
//! - Only the endpoints in [`POLLED_TARGETS`] and the log are read; none of them returns a stored
//!   secret.
//! - Of the command's arguments and environment, only the server's address and the settings of the
//!   capture are recorded. Every file passes through [`redact`].
//! - A *target*, a kind of data to capture, that fails is listed in `index.json`, and does not stop
//!   the others.

mod output;
mod redact;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use clap::{Args, ValueEnum};
use http::Method;
use serde::Serialize;
use serde_json::{Map, Value, json};
use signal_hook::{consts::SIGINT, flag};
use strongroom_base::{VERSION, clock};
use tokio_util::sync::CancellationToken;

use self::output::DebugBundleWriter;
use super::{
    CliError, CommandContext,
    api::{CliClient, CliRequestError},
    monitor::{self, LOG_FORMATS},
    options::RunCommand,
};
use crate::flag_values::parse_duration;

/// A target is no longer captured once its file has reached this size.
const MAX_FILE_BYTES: usize = 64 << 20;
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// How often a wait checks for Ctrl-C.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(100);

// A kind of data to capture, as `-target` names it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum DebugTarget {
    Config,
    Host,
    Requests,
    Metrics,
    Raft,
    ReplicationStatus,
    ServerStatus,
    Log,
    // Vault's Go profiles: accepted, but ignored.
    #[value(hide = true)]
    Pprof,
}

/// A target that is polled: everything but the log. Each poll appends one sample, a JSON object, to
/// its file.
struct PolledTarget {
    target: DebugTarget,
    file: &'static str,
    /// Pairs of a sample's field and the API path that fills it. With an empty field name, the
    /// response's fields are merged into the sample.
    endpoints: &'static [(&'static str, &'static str)],
}

/// File and field names are those of Vault's bundles.
const POLLED_TARGETS: &[PolledTarget] = &[
    PolledTarget {
        target: DebugTarget::Config,
        file: "config.json",
        endpoints: &[("config", "sys/config/state/sanitized")],
    },
    PolledTarget {
        target: DebugTarget::Host,
        file: "host_info.json",
        endpoints: &[("", "sys/host-info")],
    },
    PolledTarget {
        target: DebugTarget::Requests,
        file: "requests.json",
        endpoints: &[(redact::REQUESTS_FIELD, "sys/in-flight-req")],
    },
    PolledTarget {
        target: DebugTarget::Metrics,
        file: "metrics.json",
        endpoints: &[("", "sys/metrics")],
    },
    PolledTarget {
        target: DebugTarget::Raft,
        file: "raft.json",
        endpoints: &[
            ("configuration", "sys/storage/raft/configuration"),
            ("autopilot", "sys/storage/raft/autopilot/state"),
            ("nodes", "sys/nodes"),
        ],
    },
    PolledTarget {
        target: DebugTarget::ReplicationStatus,
        file: "replication_status.json",
        endpoints: &[("", "sys/replication/status")],
    },
    PolledTarget {
        target: DebugTarget::ServerStatus,
        file: "server_status.json",
        endpoints: &[
            ("health", "sys/health"),
            ("seal", "sys/seal-status"),
            ("leader", "sys/leader"),
        ],
    },
];

/// `debug`.
#[derive(Args)]
pub struct DebugCommand {
    /// How long to capture.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_duration)]
    duration: Duration,
    /// Time between two samples of the server's state.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    interval: Duration,
    /// Time between two samples of the metrics.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    metrics_interval: Duration,
    /// Data to capture; can be repeated [default: all targets].
    #[arg(long, value_enum, value_delimiter = ',')]
    target: Vec<DebugTarget>,
    /// Format of the captured log.
    #[arg(long, value_name = "FORMAT", default_value = "standard", ignore_case = true, value_parser = LOG_FORMATS)]
    log_format: String,
    /// Path of the bundle, which must not exist [default: strongroom-debug-TIME.tar.gz].
    #[arg(long, value_name = "PATH")]
    output: Option<PathBuf>,
    /// With false, write a directory instead of a tar.gz file [default: true].
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    compress: Option<bool>,
}

/// The files captured so far, and the errors that occurred.
#[derive(Default)]
struct DebugCapture {
    files: BTreeMap<&'static str, Vec<u8>>,
    /// The last error for each path or file.
    errors: BTreeMap<&'static str, String>,
}

impl RunCommand for DebugCommand {
    fn run(mut self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        self.interval = self.interval.max(MIN_INTERVAL);
        self.metrics_interval = self.metrics_interval.max(MIN_INTERVAL);
        let targets = self.selected_targets(cx)?;

        let mut api = cx.api()?;
        api.disable_wrapping();
        let status = api.get("sys/seal-status");
        let status =
            status.map_err(|error| error.with_context("Error connecting to the server"))?;
        api.disable_retries();

        let started = clock::rfc3339(clock::now_ms() / 1000 * 1000);
        let name = format!("strongroom-debug-{}", started.replace(':', "-"));
        let path = self.output.take().unwrap_or_else(|| name.into());
        let output = DebugBundleWriter::create(path, self.compress != Some(false))?;
        let duration = strongroom_kit::duration::format_go(self.duration);
        cx.print_stderr(&format!(
            "Capturing for {duration}; press Ctrl-C to stop early."
        ));
        let mut capture = self.capture(&mut api, &targets)?;

        let index = json!({
            "version": 1,
            "vault_address": api.address(),
            "client_version": VERSION,
            "server_version": status.unwrap_or_default().get("version"),
            "timestamp": started,
            "duration_seconds": self.duration.as_secs(),
            "interval_seconds": self.interval.as_secs(),
            "metrics_interval_seconds": self.metrics_interval.as_secs(),
            "targets": targets,
            "output": {"files": capture.files.keys().collect::<Vec<_>>()},
            "errors": capture.errors,
        });
        capture
            .files
            .insert("index.json", format!("{index:#}\n").into_bytes());

        let files = capture.files.into_iter().map(|(name, content)| {
            (
                name,
                redact::redact_text(&String::from_utf8_lossy(&content), api.token()),
            )
        });
        let path = output.write(files)?;
        for (source, reason) in &capture.errors {
            cx.print_stderr(&format!("WARNING! Not fully captured: {source}: {reason}"));
        }
        cx.print(&format!("Success! Bundle written to: {}\n", path.display()))
    }
}

impl DebugCommand {
    fn selected_targets(
        &self,
        cx: &mut CommandContext<'_>,
    ) -> Result<BTreeSet<DebugTarget>, CliError> {
        let requested = match self.target.as_slice() {
            [] => DebugTarget::value_variants(),
            requested => requested,
        };
        if self.target.contains(&DebugTarget::Pprof) {
            cx.print_stderr("The target pprof is ignored: Strongroom has no Go profiles.");
        }
        let mut targets: BTreeSet<_> = requested.iter().copied().collect();
        targets.remove(&DebugTarget::Pprof);
        if targets.is_empty() {
            return Err(CliError::Local("There is no target to capture".to_owned()));
        }
        Ok(targets)
    }

    fn capture(
        &self,
        api: &mut CliClient,
        targets: &BTreeSet<DebugTarget>,
    ) -> Result<DebugCapture, CliError> {
        let interrupted = Arc::new(AtomicBool::new(false));
        // The order of registration makes the first Ctrl-C set the flag and the second one exit.
        flag::register_conditional_shutdown(SIGINT, 130, Arc::clone(&interrupted))
            .and_then(|_| flag::register(SIGINT, Arc::clone(&interrupted)))
            .map_err(|error| CliError::Local(format!("handling Ctrl-C failed: {error}")))?;

        let mut log_api = api.try_clone()?;
        let stop = CancellationToken::new();
        let mut log = CapturedLog::default();
        let has_log = targets.contains(&DebugTarget::Log);
        let (mut capture, log_result) = std::thread::scope(|scope| {
            let follow =
                || monitor::follow_log(&mut log_api, "debug", &self.log_format, &mut log, &stop);
            let log_thread = if has_log {
                Some(scope.spawn(follow))
            } else {
                None
            };
            let capture = self.poll_targets(api, targets, &interrupted);
            stop.cancel();
            (capture, log_thread.map(|thread| thread.join()))
        });

        match log_result {
            None => return Ok(capture),
            Some(Ok(Ok(()))) => {}
            Some(Ok(Err(error))) => {
                drop(capture.errors.insert("sys/monitor", one_line_error(&error)))
            }
            Some(Err(panic)) => std::panic::resume_unwind(panic),
        }

        // Drop an incomplete last line: redaction would not recognize a truncated token in it.
        let last_newline = log.0.iter().rposition(|byte| *byte == b'\n');
        log.0.truncate(last_newline.map_or(0, |index| index + 1));
        capture.files.insert("strongroom.log", log.0);
        Ok(capture)
    }

    /// Samples each target at its interval, from now until the duration has passed.
    fn poll_targets(
        &self,
        api: &mut CliClient,
        targets: &BTreeSet<DebugTarget>,
        interrupted: &AtomicBool,
    ) -> DebugCapture {
        let mut capture = DebugCapture::default();
        let selected = POLLED_TARGETS
            .iter()
            .filter(|polled| targets.contains(&polled.target));
        let mut schedule: Vec<_> = selected.map(|polled| (polled, Duration::ZERO)).collect();

        let started_at = Instant::now();
        loop {
            let elapsed = started_at.elapsed().min(self.duration);
            for (polled, due) in schedule.iter_mut().filter(|(_, due)| *due <= elapsed) {
                let file_state = capture.append_sample(api, polled);
                *due = if file_state == SampleFileState::Full
                    || polled.target == DebugTarget::Config
                {
                    Duration::MAX
                } else if polled.target == DebugTarget::Metrics {
                    elapsed.max(*due + self.metrics_interval)
                } else {
                    elapsed.max(*due + self.interval)
                };
            }
            if elapsed == self.duration || interrupted.load(Ordering::Relaxed) {
                break;
            }
            std::thread::sleep(INTERRUPT_POLL_INTERVAL);
        }

        // Close the JSON array in each file.
        for samples in capture.files.values_mut() {
            samples.extend_from_slice(b"\n]\n");
        }
        capture
    }
}

/// Whether a polled target's file has reached [`MAX_FILE_BYTES`].
#[derive(PartialEq, Eq)]
enum SampleFileState {
    HasRoom,
    Full,
}

impl DebugCapture {
    /// Appends a sample to the JSON array of a polled target, which is left open.
    fn append_sample(&mut self, api: &mut CliClient, polled: &PolledTarget) -> SampleFileState {
        let mut sample = Map::new();
        for (field, path) in polled.endpoints {
            match read_endpoint(api, path) {
                Ok(Value::Object(fields)) if field.is_empty() => sample.extend(fields),
                Ok(value) => drop(sample.insert((*field).to_owned(), value)),
                Err(error) => drop(self.errors.insert(path, one_line_error(&error))),
            }
        }
        if sample.is_empty() {
            return SampleFileState::HasRoom;
        }

        redact::redact_request_paths(&mut sample);
        sample.insert(
            "timestamp".to_owned(),
            clock::rfc3339(clock::now_ms()).into(),
        );

        let file = self.files.entry(polled.file).or_default();
        file.extend_from_slice(if file.is_empty() { b"[\n" } else { b",\n" });
        file.extend_from_slice(format!("{:#}", Value::Object(sample)).as_bytes());
        if file.len() >= MAX_FILE_BYTES {
            self.errors
                .insert(polled.file, size_limit_error().to_string());
            return SampleFileState::Full;
        }
        SampleFileState::HasRoom
    }
}

/// Reads an endpoint and returns the `data` of its response, or the whole response if it has no
/// `data` object.
fn read_endpoint(api: &mut CliClient, path: &str) -> Result<Value, CliRequestError> {
    // `sys/health` reports a node's state in its HTTP status. These parameters make it return 200
    // in every state.
    let status_parameters: &[&str] = match path {
        "sys/health" => &[
            "standbycode",
            "drsecondarycode",
            "performancestandbycode",
            "sealedcode",
            "uninitcode",
        ],
        _ => &[],
    };
    let query = status_parameters
        .iter()
        .map(|name| ((*name).to_owned(), "200".to_owned()));
    let response = api.call_with_query(Method::GET, path, &query.collect::<Vec<_>>())?;
    let mut response = response.unwrap_or_default();
    let data = response.get_mut("data").filter(|data| data.is_object());
    Ok(data.map(Value::take).unwrap_or(response))
}

/// Formats an error as a single line.
fn one_line_error(error: &CliRequestError) -> String {
    let text = if let CliRequestError::Status { status, errors, .. } = error {
        format!(
            "{status}: {}",
            errors.as_deref().unwrap_or_default().join("; ")
        )
    } else {
        error.to_string()
    };
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn size_limit_error() -> io::Error {
    io::Error::other(format!(
        "it has reached the limit of {} MiB",
        MAX_FILE_BYTES >> 20
    ))
}

/// The log, up to [`MAX_FILE_BYTES`] bytes.
#[derive(Default)]
struct CapturedLog(Vec<u8>);

impl Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() >= MAX_FILE_BYTES {
            return Err(size_limit_error());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
