//! `debug`: collects a support bundle from one server.
//!
//! Invariants
//! - Only the endpoints in [`PROBES`] and the log are read; none of them returns a secret.
//! - Neither the command's arguments nor its environment are recorded, and every file passes through [`redact`].
//! - A target that fails is listed in `index.json`, and does not stop the others.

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

use self::output::Output;
use super::{
    Context, Failure,
    api::{Api, ApiError},
    monitor::{self, LOG_FORMATS},
    options::Run,
};
use crate::flag_values::parsed_duration;

/// Largest file of a bundle, bytes. A target that reaches it is no longer captured.
const MAX_FILE: usize = 64 << 20;
const SHORTEST_INTERVAL: Duration = Duration::from_secs(1);
/// How often a wait checks for Ctrl-C.
const POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Target {
    Config,
    Host,
    Requests,
    Metrics,
    Raft,
    ReplicationStatus,
    ServerStatus,
    Log,
    // Vault's profiles of Go.
    #[value(hide = true)]
    Pprof,
}

/// A target that is polled.
struct Probe {
    target: Target,
    file: &'static str,
    /// The field of a sample for each path; empty: the response's fields are the sample's.
    reads: &'static [(&'static str, &'static str)],
}

/// With Vault's names for files and fields.
const PROBES: &[Probe] = &[
    Probe {
        target: Target::Config,
        file: "config.json",
        reads: &[("config", "sys/config/state/sanitized")],
    },
    Probe {
        target: Target::Host,
        file: "host_info.json",
        reads: &[("", "sys/host-info")],
    },
    Probe {
        target: Target::Requests,
        file: "requests.json",
        reads: &[(redact::REQUESTS, "sys/in-flight-req")],
    },
    Probe {
        target: Target::Metrics,
        file: "metrics.json",
        reads: &[("", "sys/metrics")],
    },
    Probe {
        target: Target::Raft,
        file: "raft.json",
        reads: &[
            ("configuration", "sys/storage/raft/configuration"),
            ("autopilot", "sys/storage/raft/autopilot/state"),
            ("nodes", "sys/nodes"),
        ],
    },
    Probe {
        target: Target::ReplicationStatus,
        file: "replication_status.json",
        reads: &[("", "sys/replication/status")],
    },
    Probe {
        target: Target::ServerStatus,
        file: "server_status.json",
        reads: &[
            ("health", "sys/health"),
            ("seal", "sys/seal-status"),
            ("leader", "sys/leader"),
        ],
    },
];

/// `debug`.
#[derive(Args)]
pub struct Bundle {
    /// How long to capture.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parsed_duration)]
    duration: Duration,
    /// Time between two samples of the server's state.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parsed_duration)]
    interval: Duration,
    /// Time between two samples of the metrics.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parsed_duration)]
    metrics_interval: Duration,
    /// Data to capture; can be repeated [default: all targets].
    #[arg(long, value_enum, value_delimiter = ',')]
    target: Vec<Target>,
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

/// What has been captured.
#[derive(Default)]
struct Capture {
    files: BTreeMap<&'static str, Vec<u8>>,
    /// The last error for each path or file.
    errors: BTreeMap<&'static str, String>,
}

impl Run for Bundle {
    fn run(mut self, cx: &mut Context<'_>) -> Result<(), Failure> {
        self.interval = self.interval.max(SHORTEST_INTERVAL);
        self.metrics_interval = self.metrics_interval.max(SHORTEST_INTERVAL);
        let targets = self.targets(cx)?;
        let mut api = cx.api()?;
        api.without_wrapping();
        let status = api.get("sys/seal-status");
        let status = status.map_err(|error| error.during("Error connecting to the server"))?;
        api.without_retries();
        let started = clock::rfc3339(clock::now_ms() / 1000 * 1000);
        let name = format!("strongroom-debug-{}", started.replace(':', "-"));
        let path = self.output.take().unwrap_or_else(|| name.into());
        let output = Output::create(path, self.compress != Some(false))?;
        let duration = strongroom_kit::duration::go(self.duration);
        cx.complain(&format!(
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
                redact::text(&String::from_utf8_lossy(&content), api.token()),
            )
        });
        let path = output.write(files)?;
        for (what, why) in &capture.errors {
            cx.complain(&format!("WARNING! Not fully captured: {what}: {why}"));
        }
        cx.print(&format!("Success! Bundle written to: {}\n", path.display()))
    }
}

impl Bundle {
    fn targets(&self, cx: &mut Context<'_>) -> Result<BTreeSet<Target>, Failure> {
        let named = match self.target.as_slice() {
            [] => Target::value_variants(),
            named => named,
        };
        if self.target.contains(&Target::Pprof) {
            cx.complain("The target pprof is ignored: Strongroom has no Go profiles.");
        }
        let mut targets: BTreeSet<_> = named.iter().copied().collect();
        targets.remove(&Target::Pprof);
        if targets.is_empty() {
            return Err(Failure::Local("There is no target to capture".to_owned()));
        }
        Ok(targets)
    }

    fn capture(&self, api: &mut Api, targets: &BTreeSet<Target>) -> Result<Capture, Failure> {
        let interrupted = Arc::new(AtomicBool::new(false));
        // In this order: the second Ctrl-C exits.
        flag::register_conditional_shutdown(SIGINT, 130, Arc::clone(&interrupted))
            .and_then(|_| flag::register(SIGINT, Arc::clone(&interrupted)))
            .map_err(|error| Failure::Local(format!("handling Ctrl-C failed: {error}")))?;
        let (mut log_api, stop) = (api.try_clone()?, CancellationToken::new());
        let mut log = Log::default();
        let has_log = targets.contains(&Target::Log);
        let (mut capture, followed) = std::thread::scope(|scope| {
            let follow =
                || monitor::follow(&mut log_api, "debug", &self.log_format, &mut log, &stop);
            let following = has_log.then(|| scope.spawn(follow));
            let capture = self.poll(api, targets, &interrupted);
            stop.cancel();
            (capture, following.map(|thread| thread.join()))
        });
        match followed {
            None => return Ok(capture),
            Some(Ok(Ok(()))) => {}
            Some(Ok(Err(error))) => drop(capture.errors.insert("sys/monitor", brief(&error))),
            Some(Err(panic)) => std::panic::resume_unwind(panic),
        }
        // A token in a line that was cut off would not be recognized.
        let whole_lines = log.0.iter().rposition(|byte| *byte == b'\n');
        log.0.truncate(whole_lines.map_or(0, |at| at + 1));
        capture.files.insert("strongroom.log", log.0);
        Ok(capture)
    }

    /// Samples each target at its interval, from now until the duration has passed.
    fn poll(&self, api: &mut Api, targets: &BTreeSet<Target>, interrupted: &AtomicBool) -> Capture {
        let mut capture = Capture::default();
        let probes = PROBES
            .iter()
            .filter(|probe| targets.contains(&probe.target));
        let mut schedule: Vec<_> = probes.map(|probe| (probe, Duration::ZERO)).collect();
        let began = Instant::now();
        loop {
            let now = began.elapsed().min(self.duration);
            for (probe, due) in schedule.iter_mut().filter(|(_, due)| *due <= now) {
                let has_room = capture.sample(api, probe);
                *due = if !has_room || probe.target == Target::Config {
                    Duration::MAX
                } else if probe.target == Target::Metrics {
                    now.max(*due + self.metrics_interval)
                } else {
                    now.max(*due + self.interval)
                };
            }
            if now == self.duration || interrupted.load(Ordering::Relaxed) {
                break;
            }
            std::thread::sleep(POLL);
        }
        for samples in capture.files.values_mut() {
            samples.extend_from_slice(b"\n]\n");
        }
        capture
    }
}

impl Capture {
    /// Appends a sample to the probe's JSON array, which is left open. `false`: the file is full.
    fn sample(&mut self, api: &mut Api, probe: &Probe) -> bool {
        let mut sample = Map::new();
        for (field, path) in probe.reads {
            match read(api, path) {
                Ok(Value::Object(fields)) if field.is_empty() => sample.extend(fields),
                Ok(value) => drop(sample.insert((*field).to_owned(), value)),
                Err(error) => drop(self.errors.insert(path, brief(&error))),
            }
        }
        if sample.is_empty() {
            return true;
        }
        redact::request_paths(&mut sample);
        sample.insert(
            "timestamp".to_owned(),
            clock::rfc3339(clock::now_ms()).into(),
        );
        let file = self.files.entry(probe.file).or_default();
        file.extend_from_slice(if file.is_empty() { b"[\n" } else { b",\n" });
        file.extend_from_slice(format!("{:#}", Value::Object(sample)).as_bytes());
        if file.len() >= MAX_FILE {
            self.errors.insert(probe.file, full().to_string());
        }
        file.len() < MAX_FILE
    }
}

/// The `data` of the response, or all of it where there is no envelope.
fn read(api: &mut Api, path: &str) -> Result<Value, ApiError> {
    let statuses: &[&str] = match path {
        "sys/health" => &[
            "standbycode",
            "drsecondarycode",
            "performancestandbycode",
            "sealedcode",
            "uninitcode",
        ],
        _ => &[],
    };
    let query = statuses
        .iter()
        .map(|name| ((*name).to_owned(), "200".to_owned()));
    let response = api.ask(Method::GET, path, &query.collect::<Vec<_>>())?;
    let mut response = response.unwrap_or_default();
    let data = response.get_mut("data").filter(|data| data.is_object());
    Ok(data.map(Value::take).unwrap_or(response))
}

/// An error in one line.
fn brief(error: &ApiError) -> String {
    let text = if let ApiError::Status { status, errors, .. } = error {
        format!(
            "{status}: {}",
            errors.as_deref().unwrap_or_default().join("; ")
        )
    } else {
        error.to_string()
    };
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn full() -> io::Error {
    io::Error::other(format!(
        "it has reached the limit of {} MiB",
        MAX_FILE >> 20
    ))
}

/// The log, up to [`MAX_FILE`] bytes.
#[derive(Default)]
struct Log(Vec<u8>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() >= MAX_FILE {
            return Err(full());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
