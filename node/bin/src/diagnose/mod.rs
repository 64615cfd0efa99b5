//! `operator diagnose`: checks whether a node could start with a configuration.
//!
//! Invariants
//! - A running server is not disturbed: none of its ports is bound, none of its files is locked or written, and its HSM is not used.
//! - Nothing is written but the PIN guard, by a login that the server would make at its start ([`seal`]).

mod listeners;
mod peers;
mod seal;
mod storage;

use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::json;
use strongroom_cli::{Context, Failure, options::Run, output::Format, secret};
use strongroom_config::{self as config, Config, Finding};

use super::serve::Files;

/// A group of checks.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Group {
    Listener,
    Storage,
    #[value(alias = "seal")]
    Autounseal,
    Peers,
}

/// `operator diagnose`.
#[derive(Args)]
pub(crate) struct Diagnose {
    #[command(flatten)]
    files: Files,
    /// Checks to skip; can be repeated.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "CHECKS")]
    skip: Vec<Group>,
    /// Has no effect: all results are printed.
    #[arg(long = "debug", hide = true)]
    _debug: bool,
}

/// From best to worst, with the names of Vault's JSON.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Status {
    Skip,
    Ok,
    Warn,
    Fail,
}

/// The result of one check.
#[derive(Serialize)]
struct Check {
    name: String,
    status: Status,
    message: String,
}

#[derive(Default)]
struct Report(Vec<Check>);

impl Report {
    fn add(&mut self, name: &str, status: Status, message: impl Into<String>) {
        self.0.push(Check {
            name: name.to_owned(),
            status,
            message: message.into(),
        });
    }

    fn add_findings(&mut self, status: Status, findings: &[Finding]) {
        for finding in findings {
            self.add("Configuration", status, finding.to_string());
        }
    }

    /// Prints the results, and gives Vault's exit codes.
    fn finish(&self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let worst = self.0.iter().map(|check| check.status).max();
        if cx.format == Format::Table {
            for Check {
                name,
                status,
                message,
            } in &self.0
            {
                let label = match status {
                    Status::Skip => "skipped",
                    Status::Ok => "success",
                    Status::Warn => "warning",
                    Status::Fail => "failure",
                };
                cx.print(&format!("[ {label} ] {name}: {message}\n"))?;
            }
        } else {
            let report = json!({"name": "Diagnose", "status": worst, "children": self.0});
            secret::print_structured(cx, &report)?;
        }
        match worst {
            Some(Status::Fail) => Err(Failure::Quiet(1)),
            Some(Status::Warn) => Err(Failure::Quiet(2)),
            Some(Status::Ok | Status::Skip) | None => Ok(()),
        }
    }
}

/// What is known of a server that runs with this configuration.
enum Server {
    Stopped,
    /// It responds at this URL.
    Responds(String),
    /// The data directory is locked or a port is in use, but nothing responds to this command.
    Silent {
        holds_data: bool,
    },
}

impl Run for Diagnose {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let mut report = Report::default();
        match config::load(self.files.paths()?, cx.environment) {
            Err(error) => {
                report.add_findings(Status::Warn, &error.warnings);
                report.add_findings(Status::Fail, &error.problems);
            }
            Ok(loaded) => {
                report.add("Configuration", Status::Ok, "the configuration is valid");
                report.add_findings(Status::Warn, &loaded.warnings);
                let runtime = tokio::runtime::Runtime::new().map_err(|error| {
                    Failure::Local(format!("the runtime could not be started: {error}"))
                })?;
                runtime.block_on(Box::pin(self.check(&loaded.config, &mut report)));
                // A thread may be in an HSM call that never returns.
                runtime.shutdown_background();
            }
        }
        report.finish(cx)
    }
}

impl Diagnose {
    async fn check(&self, config: &Config, report: &mut Report) {
        let server = listeners::find_server(config, storage::is_locked(config)).await;
        for (group, name) in [
            (Group::Storage, "Storage"),
            (Group::Listener, "Listeners"),
            (Group::Autounseal, "Seal"),
            (Group::Peers, "Peers"),
        ] {
            match group {
                _ if self.skip.contains(&group) => {
                    report.add(name, Status::Skip, "skipped with -skip")
                }
                Group::Storage => storage::check(config, report),
                Group::Listener => listeners::check(config, &server, report).await,
                Group::Autounseal => Box::pin(seal::check(config, &server, report)).await,
                Group::Peers => Box::pin(peers::check(config, report)).await,
            }
        }
    }
}
