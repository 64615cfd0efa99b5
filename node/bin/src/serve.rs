//! Commands that need no server: `server` itself, and what looks at its files.

use std::{io::IsTerminal as _, path::PathBuf, process::ExitCode, sync::Arc, time::Duration};

use clap::Args;
use serde_json::json;
use strongroom_cli::{Context, Failure, options::Run, output::Format, secret, token};
use strongroom_config::{self as config, Config, ConfigError, Loaded, LogFormat, LogLevel, Seal};
use strongroom_server::{Development, Scratch};
use strongroom_telemetry::log_file::{self, LogFileOptions};
use tracing::Level;
use tracing_subscriber::{
    Layer as _, layer::SubscriberExt as _, reload, util::SubscriberInitExt as _,
};

use super::dev::{self, Dev};

/// Which configuration to read.
#[derive(Args)]
pub(super) struct Files {
    /// Configuration file, or directory of .hcl and .json files; can be repeated.
    #[arg(long, value_name = "PATH")]
    config: Vec<PathBuf>,
}

impl Files {
    pub(super) fn paths(&self) -> Result<&[PathBuf], Failure> {
        if self.config.is_empty() {
            return Err(Failure::Local(
                "Must specify at least one config path using -config".to_owned(),
            ));
        }
        Ok(&self.config)
    }
}

pub(super) fn refused(error: &ConfigError) -> Failure {
    let count = error.problems.len();
    let noun = if count == 1 { "mistake" } else { "mistakes" };
    Failure::Local(format!("{error}\n{count} {noun} in the configuration"))
}

/// `server`: starts a node; comes back when it has ended.
#[derive(Args)]
pub(crate) struct Server {
    #[command(flatten)]
    files: Files,
    /// Log level: trace, debug, info, warn or error. Overrides the configuration.
    #[arg(long, value_name = "LEVEL", value_parser = log_level)]
    log_level: Option<LogLevel>,
    /// Log format: standard or json. Overrides the configuration.
    #[arg(long, value_name = "FORM", value_parser = log_format)]
    log_format: Option<LogFormat>,
    #[command(flatten)]
    log_file: LogFileFlags,
    #[command(flatten)]
    dev: dev::Flags,
}

/// They override the settings of the same names.
#[derive(Args)]
struct LogFileFlags {
    /// Also write the log to this file, or to vault.log in this directory.
    #[arg(long, value_name = "PATH")]
    log_file: Option<PathBuf>,
    /// Rotate the log file at this age [default: 24h].
    #[arg(long, value_name = "DURATION", value_parser = log_duration)]
    log_rotate_duration: Option<Duration>,
    /// Rotate the log file at this size [default: no limit].
    #[arg(long, value_name = "BYTES")]
    log_rotate_bytes: Option<u64>,
    /// Number of rotated log files to keep; 0 keeps all, -1 none [default: 0].
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    log_rotate_max_files: Option<i64>,
}

impl LogFileFlags {
    fn apply(self, options: &mut LogFileOptions) {
        let max_age = self.log_rotate_duration.filter(|age| !age.is_zero());
        options.path = self.log_file.or(options.path.take());
        options.max_age = max_age.unwrap_or(options.max_age);
        options.max_bytes = self.log_rotate_bytes.unwrap_or(options.max_bytes);
        options.max_files = self.log_rotate_max_files.unwrap_or(options.max_files);
    }
}

/// A place for what goes when the server ends.
fn scratch() -> Result<Scratch, Failure> {
    Scratch::make()
        .map_err(|error| Failure::Local(format!("creating a temporary directory: {error}")))
}

/// Runs a development server, which says how to use it as soon as it can be used.
fn run_development(mut dev: Dev, config: Arc<Config>, cx: &mut Context<'_>) -> ExitCode {
    let (shown, environment, out) = (Arc::clone(&config), cx.environment, &mut *cx.out);
    let development = Development {
        root_token: dev.root_token.take(),
        kv_version: dev.kv_version,
        ready: Box::new(move |made| {
            if dev.keeps_token
                && let Err(error) = token::store(environment, &made.root_token)
            {
                tracing::warn!(%error, "the root token could not be stored for the CLI");
            }
            let greeting = dev.greeting(&shown, made);
            let written = out.write_all(greeting.as_bytes());
            if let Err(error) = written.and_then(|()| out.flush()) {
                tracing::warn!(%error, "the root token could not be printed");
            }
        }),
    };
    strongroom_server::run(config, Some(development))
}

impl Run for Server {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let dev = self.dev.wanted(cx.environment)?;
        let mut temporary = None;
        let loaded = match &dev {
            None => config::load(self.files.paths()?, cx.environment),
            Some(dev) => {
                let place = temporary.insert(scratch()?);
                let settings = dev.settings(place.path())?;
                config::load_development(&settings, &self.files.config, cx.environment)
            }
        };
        let Loaded {
            mut config,
            warnings,
        } = loaded.map_err(|error| refused(&error))?;
        if config.storage.temporary {
            let place = match temporary.take() {
                Some(place) => place,
                None => scratch()?,
            };
            config.storage.path = temporary.insert(place).path().join("data");
        }
        config.log_level = self.log_level.unwrap_or(config.log_level);
        config.log_format = self.log_format.unwrap_or(config.log_format);
        self.log_file.apply(&mut config.log_file);
        log_file::configure(&config.log_file);
        start_log(config.log_level, config.log_format);
        log_file::reopen();
        for warning in &warnings {
            tracing::warn!("{warning}");
        }
        strongroom_raft::format0::refuse(&config.storage.path)
            .map_err(|error| Failure::Local(error.to_string()))?;
        config.storage.keep_node_id().map_err(|error| {
            let path = config.storage.path.display();
            Failure::Local(format!("storing the node ID in {path} failed: {error}"))
        })?;
        let pid_file = config.pid_file.clone();
        if let Some(path) = &pid_file {
            std::fs::write(path, format!("{}\n", std::process::id())).map_err(|error| {
                Failure::Local(format!(
                    "writing the process ID to {} failed: {error}",
                    path.display()
                ))
            })?;
        }
        let config = Arc::new(config);
        let code = match dev {
            None => strongroom_server::run(config, None),
            Some(dev) => run_development(dev, config, cx),
        };
        drop(temporary);
        if let Some(path) = pid_file
            && let Err(error) = std::fs::remove_file(&path)
        {
            tracing::warn!(%error, "the PID file could not be removed");
        }
        exit(code)
    }
}

fn log_level(text: &str) -> Result<LogLevel, &'static str> {
    LogLevel::parse(text).ok_or("expected trace, debug, info, warn or error")
}

fn log_format(text: &str) -> Result<LogFormat, &'static str> {
    LogFormat::parse(text).ok_or("expected standard or json")
}

fn log_duration(text: &str) -> Result<Duration, &'static str> {
    config::parse_duration(text).ok_or("expected a duration such as 24h")
}

fn exit(code: ExitCode) -> Result<(), Failure> {
    if code == ExitCode::SUCCESS {
        Ok(())
    } else {
        Err(Failure::Quiet(1))
    }
}

/// To standard error, and to the log file if one is configured.
pub(super) fn start_log(level: LogLevel, format: LogFormat) {
    use strongroom_telemetry::{levels, monitor};
    let level = match level {
        LogLevel::Trace => Level::TRACE,
        LogLevel::Debug => Level::DEBUG,
        LogLevel::Info => Level::INFO,
        LogLevel::Warn => Level::WARN,
        LogLevel::Error => Level::ERROR,
    };
    let (filter, handle) = reload::Layer::new(levels::filter(level));
    levels::keep(level, handle);
    let output = tracing_subscriber::fmt::layer()
        .with_writer(|| log_file::Output)
        .with_ansi(std::io::stderr().is_terminal() && !log_file::is_configured())
        // It reports a failed write on standard error too, and panics when that fails: a log whose reader has gone must not stop a node.
        .log_internal_errors(false);
    let output = match format {
        LogFormat::Standard => output.boxed(),
        LogFormat::Json => output.json().boxed(),
    };
    let started = tracing_subscriber::registry()
        .with(output.with_filter(filter))
        .with(monitor::layer())
        .try_init();
    if let Err(error) = started {
        eprintln!("the log could not be started: {error}");
    }
}

/// `operator validate-config`.
#[derive(Args)]
pub(crate) struct ValidateConfig {
    #[command(flatten)]
    files: Files,
}

impl Run for ValidateConfig {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let paths = self.files.paths()?;
        let (problems, warnings) = match config::load(paths, cx.environment) {
            Ok(loaded) => (Vec::new(), loaded.warnings),
            Err(error) => (error.problems, error.warnings),
        };
        let lines = |findings: &[config::Finding]| -> Vec<String> {
            findings.iter().map(config::Finding::to_string).collect()
        };
        let (problems, warnings) = (lines(&problems), lines(&warnings));
        let valid = problems.is_empty();
        if cx.format != Format::Table {
            let report = json!({"valid": valid, "problems": problems, "warnings": warnings});
            secret::print_structured(cx, &report)?;
        } else {
            for warning in &warnings {
                cx.print(&format!("warning: {warning}\n"))?;
            }
            for problem in &problems {
                cx.print(&format!("error: {problem}\n"))?;
            }
            if valid {
                cx.print("Success! The configuration is valid.\n")?;
            }
        }
        if valid {
            Ok(())
        } else {
            Err(Failure::Quiet(1))
        }
    }
}

/// `operator seal-reset-pin-guard`.
#[derive(Args)]
pub(crate) struct ResetPinGuard {
    /// Name of the seal, if there are several [default: the one with the first priority].
    #[arg(long, value_name = "NAME")]
    seal: Option<String>,
    /// Name of a kms_library: reset the guards of its managed keys instead.
    #[arg(long, value_name = "NAME", conflicts_with = "seal")]
    kms_library: Option<String>,
    #[command(flatten)]
    files: Files,
}

impl Run for ResetPinGuard {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let paths = self.files.paths()?;
        let loaded = config::load(paths, cx.environment).map_err(|error| refused(&error))?;
        let config = &loaded.config;
        if let Some(name) = &self.kms_library {
            return reset_library(cx, config, name);
        }
        let name = self.seal.as_ref().unwrap_or(&config.seal_name);
        let others = config
            .other_seals
            .iter()
            .map(|other| (&other.name, &other.seal));
        let mut all = std::iter::once((&config.seal_name, &config.seal)).chain(others);
        let Some((_, seal)) = all.find(|(own, _)| *own == name) else {
            return Err(Failure::Local(format!("no seal has the name {name:?}")));
        };
        let guard = match seal {
            Seal::Pkcs11(seal) => &seal.pin_guard,
            seal @ (Seal::Static(_) | Seal::Transit(_) | Seal::Cloud(_) | Seal::Shamir) => {
                let what = format!("seal {:?} has no PIN", seal.kind());
                return Err(Failure::Local(what));
            }
        };
        match strongroom_seal::hsm::guard::reset(guard) {
        Ok(true) => cx.print(
            "Success! The PIN will be tried once more. A running node retries within seconds, with the PIN that it was started with.\n",
        ),
        Ok(false) => cx.print("This node has no data yet, so there is no PIN guard to reset.\n"),
        Err(error) => Err(Failure::Local(format!(
            "writing {} failed: {error}",
            guard.display()
        ))),
    }
    }
}

fn reset_library(cx: &mut Context<'_>, config: &config::Config, name: &str) -> Result<(), Failure> {
    let mut libraries = config.kms_libraries.iter();
    let library = libraries.find(|library| library.name.eq_ignore_ascii_case(name));
    let library =
        library.ok_or_else(|| Failure::Local(format!("no kms_library has the name {name:?}")))?;
    match strongroom_seal::hsm::managed::reset_guards(library) {
        Ok(true) => cx.print("Success! PINs of managed keys will be tried once more.\n"),
        Ok(false) => cx.print(
            "This node has not tried a PIN with this library, so there is no PIN guard to reset.\n",
        ),
        Err(error) => Err(Failure::Local(format!(
            "writing in {} failed: {error}",
            library.guards.display()
        ))),
    }
}

/// `operator storage inspect`.
#[derive(Args)]
pub(crate) struct Inspect {
    /// Data directory of the node.
    #[arg(value_name = "PATH-TO-DATA")]
    path: PathBuf,
}

impl Run for Inspect {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let json = cx.format != Format::Table;
        exit(crate::inspect::run(&self.path, json))
    }
}
