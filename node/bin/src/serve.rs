//! `server`, and the commands that work on a server's files instead of calling its API.
//!
//! A `kms_library` is a configured PKCS#11 library for managed keys; its field `guards` is the
//! directory of the PIN guards for their HSM logins.

use std::{path::PathBuf, process::ExitCode, sync::Arc, time::Duration};

use clap::Args;
use serde_json::json;
use strongroom_cli::{
    CliError, CommandContext, options::RunCommand, output::OutputFormat, response, token_storage,
};
use strongroom_config::{
    self as config, LoadedConfig, LogFormat, LogLevel, SealSettings, ServerConfig,
    ServerConfigError,
};
use strongroom_core::ports::MonitorFormat;
use strongroom_server::{DevServerOptions, ScratchDir};
use strongroom_telemetry::log_file::{self, LogFileOptions};
use tracing::Level;
use tracing_subscriber::{
    Layer as _, layer::SubscriberExt as _, reload, util::SubscriberInitExt as _,
};

use super::{
    dev::{self, DevServerSettings},
    foreign_storage::reject_foreign_storage,
};

/// The `-config` flag, which names the configuration files.
#[derive(Args)]
pub(super) struct ConfigFlags {
    /// Configuration file, or directory of .hcl and .json files; can be repeated.
    #[arg(long, value_name = "PATH")]
    config: Vec<PathBuf>,
}

impl ConfigFlags {
    pub(super) fn paths(&self) -> Result<&[PathBuf], CliError> {
        if self.config.is_empty() {
            return Err(CliError::Local(
                "Must specify at least one config path using -config".to_owned(),
            ));
        }
        Ok(&self.config)
    }
}

pub(super) fn config_failure(error: &ServerConfigError) -> CliError {
    let count = error.errors.len();
    let noun = if count == 1 { "mistake" } else { "mistakes" };
    CliError::Local(format!("{error}\n{count} {noun} in the configuration"))
}

/// `server`: runs a node, and returns when the node has shut down.
#[derive(Args)]
pub(crate) struct ServerCommand {
    #[command(flatten)]
    files: ConfigFlags,
    /// Log level: trace, debug, info, warn or error. Overrides the configuration.
    ///
    /// Environment: STRONGROOM_LOG_LEVEL, VAULT_LOG_LEVEL, BAO_LOG_LEVEL.
    #[arg(long, value_name = "LEVEL", value_parser = parse_log_level)]
    log_level: Option<LogLevel>,
    /// Log format: standard or json. Overrides the configuration.
    ///
    /// Environment: STRONGROOM_LOG_FORMAT, VAULT_LOG_FORMAT, BAO_LOG_FORMAT.
    #[arg(long, value_name = "FORMAT", value_parser = parse_log_format)]
    log_format: Option<LogFormat>,
    #[command(flatten)]
    log_file: LogFileFlags,
    #[command(flatten)]
    dev: dev::DevFlags,
}

/// The flags for the log file. Each overrides the configuration setting of the same name.
#[derive(Args)]
struct LogFileFlags {
    /// Also write the log to this file, or to vault.log in this directory.
    #[arg(long, value_name = "PATH")]
    log_file: Option<PathBuf>,
    /// Rotate the log file at this age [default: 24h].
    #[arg(long, value_name = "DURATION", value_parser = parse_log_duration)]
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

/// Creates a temporary directory, which is removed when the server exits.
fn create_temp_dir() -> Result<ScratchDir, CliError> {
    ScratchDir::create()
        .map_err(|error| CliError::Local(format!("creating a temporary directory: {error}")))
}

/// Runs a development server, and prints its banner when it is ready.
fn run_development(
    mut dev: DevServerSettings,
    config: Arc<ServerConfig>,
    cx: &mut CommandContext<'_>,
) -> ExitCode {
    let banner_config = Arc::clone(&config);
    let environment = cx.environment;
    let out = &mut *cx.out;
    let development = DevServerOptions {
        root_token: dev.root_token.take(),
        kv_version: dev.kv_version,
        on_ready: Box::new(move |init_result| {
            if dev.stores_token
                && let Err(error) = token_storage::store(environment, &init_result.root_token)
            {
                tracing::warn!(%error, "the root token could not be stored for the CLI");
            }
            if let Err(error) = dev.write_cluster_json(&banner_config, &init_result.root_token) {
                tracing::error!(%error, "the file of -dev-cluster-json could not be written");
            }
            let banner = dev.startup_banner(&banner_config, init_result);
            let written = out.write_all(banner.as_bytes());
            if let Err(error) = written.and_then(|()| out.flush()) {
                tracing::warn!(%error, "the root token could not be printed");
            }
        }),
    };
    strongroom_server::run(config, Some(development))
}

impl RunCommand for ServerCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let dev = self.dev.into_settings(cx.environment)?;
        let mut temp_dir = None;
        let loaded = match &dev {
            None => config::load(self.files.paths()?, cx.environment),
            Some(dev) => {
                let dir = temp_dir.insert(create_temp_dir()?);
                let settings = dev.config_json(dir.path())?;
                config::load_development(&settings, &self.files.config, cx.environment)
            }
        };
        let LoadedConfig {
            mut config,
            warnings,
        } = loaded.map_err(|error| config_failure(&error))?;

        if config.storage.is_temporary {
            let dir = match temp_dir.take() {
                Some(dir) => dir,
                None => create_temp_dir()?,
            };
            config.storage.path = temp_dir.insert(dir).path().join("data");
        }

        config.log_level = self.log_level.unwrap_or(config.log_level);
        config.log_format = self.log_format.unwrap_or(config.log_format);
        self.log_file.apply(&mut config.log_file);
        log_file::configure(&config.log_file);
        init_logging(config.log_level, config.log_format);
        log_file::reopen();
        for warning in &warnings {
            tracing::warn!("{warning}");
        }

        reject_foreign_storage(&config.storage.path)
            .map_err(|error| CliError::Local(error.to_string()))?;
        strongroom_raft::format0::reject_if_format0(&config.storage.path)
            .map_err(|error| CliError::Local(error.to_string()))?;
        config.storage.persist_node_id().map_err(|error| {
            let path = config.storage.path.display();
            CliError::Local(format!("storing the node ID in {path} failed: {error}"))
        })?;

        let pid_file = config.pid_file.clone();
        if let Some(path) = &pid_file {
            std::fs::write(path, format!("{}\n", std::process::id())).map_err(|error| {
                CliError::Local(format!(
                    "writing the process ID to {} failed: {error}",
                    path.display()
                ))
            })?;
        }

        let config = Arc::new(config);
        if let Ok(seconds) = env!("STRONGROOM_BUILD_TIME").parse() {
            strongroom_server::set_build_time(seconds);
        }
        let code = match dev {
            None => strongroom_server::run(config, None),
            Some(dev) => run_development(dev, config, cx),
        };

        drop(temp_dir);
        if let Some(path) = pid_file
            && let Err(error) = std::fs::remove_file(&path)
        {
            tracing::warn!(%error, "the PID file could not be removed");
        }
        exit_code_to_result(code)
    }
}

fn parse_log_level(text: &str) -> Result<LogLevel, &'static str> {
    LogLevel::parse(text).ok_or("expected trace, debug, info, warn or error")
}

fn parse_log_format(text: &str) -> Result<LogFormat, &'static str> {
    LogFormat::parse(text).ok_or("expected standard or json")
}

fn parse_log_duration(text: &str) -> Result<Duration, &'static str> {
    config::parse_duration(text).ok_or("expected a duration such as 24h")
}

fn exit_code_to_result(code: ExitCode) -> Result<(), CliError> {
    if code == ExitCode::SUCCESS {
        Ok(())
    } else {
        Err(CliError::ExitCode(1))
    }
}

/// Starts logging to standard error, and to the log file if one is configured.
pub(super) fn init_logging(level: LogLevel, format: LogFormat) {
    use strongroom_telemetry::{levels, monitor};
    let level = match level {
        LogLevel::Trace => Level::TRACE,
        LogLevel::Debug => Level::DEBUG,
        LogLevel::Info => Level::INFO,
        LogLevel::Warn => Level::WARN,
        LogLevel::Error => Level::ERROR,
    };

    let (filter, handle) = reload::Layer::new(levels::filter(level));
    levels::register_reload_handle(level, handle);
    let output = log_file::layer(match format {
        LogFormat::Standard => MonitorFormat::Standard,
        LogFormat::Json => MonitorFormat::Json,
    });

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
pub(crate) struct ValidateConfigCommand {
    #[command(flatten)]
    files: ConfigFlags,
}

impl RunCommand for ValidateConfigCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let paths = self.files.paths()?;
        let (problems, warnings) = match config::load(paths, cx.environment) {
            Ok(loaded) => (Vec::new(), loaded.warnings),
            Err(error) => (error.errors, error.warnings),
        };
        let lines = |findings: &[config::ConfigDiagnostic]| -> Vec<String> {
            findings
                .iter()
                .map(config::ConfigDiagnostic::to_string)
                .collect()
        };
        let problems = lines(&problems);
        let warnings = lines(&warnings);

        let valid = problems.is_empty();
        if cx.format != OutputFormat::Table {
            let report = json!({"valid": valid, "problems": problems, "warnings": warnings});
            response::print_structured(cx, &report)?;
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
            Err(CliError::ExitCode(1))
        }
    }
}

/// `operator seal-reset-pin-guard`.
#[derive(Args)]
pub(crate) struct ResetPinGuardCommand {
    /// Name of the seal, if there are several [default: the first in priority order].
    #[arg(long, value_name = "NAME")]
    seal: Option<String>,
    /// Name of a kms_library: reset the PIN guards of its managed keys instead.
    #[arg(long, value_name = "NAME", conflicts_with = "seal")]
    kms_library: Option<String>,
    #[command(flatten)]
    files: ConfigFlags,
}

impl RunCommand for ResetPinGuardCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let paths = self.files.paths()?;
        crate::service_user::use_credentials(paths, cx.environment);
        let loaded = config::load(paths, cx.environment).map_err(|error| config_failure(&error))?;
        let config = &loaded.config;
        if let Some(name) = &self.kms_library {
            return reset_library_pin_guards(cx, config, name);
        }

        let name = self.seal.as_ref().unwrap_or(&config.seal_name);
        let others = config
            .other_seals
            .iter()
            .map(|other| (&other.name, &other.seal));
        let mut seals = std::iter::once((&config.seal_name, &config.seal)).chain(others);
        let Some((_, seal)) = seals.find(|(seal_name, _)| *seal_name == name) else {
            return Err(CliError::Local(format!("no seal has the name {name:?}")));
        };

        let guard = match seal {
            SealSettings::Pkcs11(seal) => &seal.pin_guard_path,
            seal @ (SealSettings::Static(_)
            | SealSettings::Transit(_)
            | SealSettings::Cloud(_)
            | SealSettings::Kmip(_)
            | SealSettings::Shamir) => {
                let reason = format!("seal {:?} has no PIN", seal.seal_type());
                return Err(CliError::Local(reason));
            }
        };

        match strongroom_seal::hsm::guard::reset(guard) {
            Ok(true) => cx.print(
                "Success! The PIN will be tried once more. A running node retries within seconds, \
                 with the PIN that it was started with.\n",
            ),
            Ok(false) => {
                cx.print("This node has no data yet, so there is no PIN guard to reset.\n")
            }
            Err(error) => Err(CliError::Local(format!(
                "writing {} failed: {error}",
                guard.display()
            ))),
        }
    }
}

fn reset_library_pin_guards(
    cx: &mut CommandContext<'_>,
    config: &config::ServerConfig,
    name: &str,
) -> Result<(), CliError> {
    let mut libraries = config.kms_libraries.iter();
    let library = libraries.find(|library| library.name.eq_ignore_ascii_case(name));
    let library =
        library.ok_or_else(|| CliError::Local(format!("no kms_library has the name {name:?}")))?;
    match strongroom_seal::hsm::managed::reset_guards(library) {
        Ok(true) => cx.print("Success! PINs of managed keys will be tried once more.\n"),
        Ok(false) => cx.print(
            "This node has not tried a PIN with this library, so there is no PIN guard to reset.\n",
        ),
        Err(error) => Err(CliError::Local(format!(
            "writing in {} failed: {error}",
            library.guards.display()
        ))),
    }
}

/// `operator storage inspect`.
#[derive(Args)]
pub(crate) struct StorageInspectCommand {
    /// Data directory of the node.
    #[arg(value_name = "PATH-TO-DATA")]
    path: PathBuf,
}

impl RunCommand for StorageInspectCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        exit_code_to_result(crate::inspect::run(&self.path, cx.format))
    }
}
