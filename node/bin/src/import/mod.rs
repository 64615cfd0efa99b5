//! `operator import`: loads the storage of Vault or OpenBao into an empty cluster.
//!
//! Invariants
//! - The cluster is checked before the operator is prompted for a share.
//! - Plaintext leaves the process only over TLS or to this machine.

mod cluster;
mod dry_run;
mod outage;
mod report;
mod server;
mod unlock;
mod upload;

use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use clap::{Args, value_parser};
use rustix::process::{Resource, getrlimit};
use strongroom_base::{clock, errors::format_chain};
use strongroom_cli::{
    CliError, CommandContext,
    migrate::{SourceTlsFlags, compare},
    options::RunCommand,
    progress::ProgressPrinter,
};
use strongroom_import::{ConversionOptions, ImportError, PluginMapping, PluginOptions};
use strongroom_kit::{Feature, feature::MAX_LEVEL};
use strongroom_server::{MemoryLocking, harden};

use self::{
    cluster::{ActivationOptions, ImportClient},
    outage::OutageFlags,
    report::ImportOutcome,
};

/// The exit code if something is not imported or is disabled.
const EXIT_CODE_INCOMPLETE: u8 = 3;
const IMPORT_LEVELS: RangeInclusive<i64> = Feature::Import.level() as i64..=MAX_LEVEL as i64;
const NOT_ACTIVATED_WARNING: &str = "the import was not activated, because something is not \
    imported or is disabled; review the report first";

/// `operator import`.
#[derive(Args)]
pub(crate) struct ImportCommand {
    /// Convert the source and print the report, without a cluster.
    #[arg(long, requires = "snapshot", conflicts_with = "activate")]
    dry_run: bool,
    /// The feature level of the cluster that a dry run assumes. The default is the highest.
    #[arg(long, value_name = "LEVEL", requires = "dry_run")]
    #[arg(value_parser = value_parser!(u32).range(IMPORT_LEVELS))]
    feature_level: Option<u32>,
    /// Enable seal wrap on all imported mounts.
    #[arg(long, requires = "snapshot")]
    seal_wrap: bool,
    /// Import the mounts of a type onto a plugin that is registered in the cluster or the source.
    /// Write auth/TYPE for an auth method, and database/PLUGIN for database connections. May be
    /// repeated.
    #[arg(
        long = "plugin",
        value_name = "TYPE=NAME[@VERSION]",
        requires = "snapshot"
    )]
    plugins: Vec<PluginMapping>,
    /// Start lease revocation and credential rotation, and permanently disable importing. Stop the
    /// source first. With a snapshot, activation is skipped if any item is not imported or is
    /// imported as disabled. Also activates a cluster after `snapshot restore -paused`.
    #[arg(long)]
    activate: bool,
    /// Activate an import of Vault Enterprise, or one made with -allow-changes or -skip-record,
    /// although -verify-against has not found it equal to its source.
    #[arg(long, requires = "activate")]
    skip_verification: bool,
    #[command(flatten)]
    seal: unlock::SourceSealFlags,
    #[command(flatten)]
    server: server::SourceServerFlags,
    /// Print the state of the import.
    #[arg(long, conflicts_with_all = ["snapshot", "activate", "discard"])]
    status: bool,
    /// Delete an import that is not activated, and everything written since. Nothing is revoked.
    #[arg(long, conflicts_with_all = ["snapshot", "activate"])]
    discard: bool,
    #[command(flatten)]
    outage: OutageFlags,
    /// Compare the imported cluster with the running source at this address, without changing
    /// the data of either. The source's token is read from STRONGROOM_FROM_TOKEN, or from standard input.
    #[arg(long, value_name = "ADDRESS")]
    #[arg(conflicts_with_all = ["snapshot", "activate", "status", "discard"])]
    verify_against: Option<String>,
    #[command(flatten)]
    source_tls: SourceTlsFlags,
    /// The source: the address of a running server, whose token is read from STRONGROOM_FROM_TOKEN
    /// or from standard input; a Raft snapshot; or the directory of a storage "file".
    #[arg(value_name = "SOURCE")]
    snapshot: Option<PathBuf>,
}

impl RunCommand for ImportCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        self.outage
            .check_length_is_used(self.dry_run || self.activate)?;
        if let Some(address) = self.verify_against {
            return compare::run(cx, address, self.source_tls);
        }
        self.check_flags_fit_source()?;
        if let Some(snapshot) = &self.snapshot {
            return self.import(cx, snapshot);
        }
        let status = if self.status {
            ImportClient::new(cx)?.status()?
        } else if self.activate {
            ImportClient::new(cx)?.activate("", self.activation())?
        } else if self.discard {
            ImportClient::new(cx)?.discard()?
        } else {
            let reason = "A snapshot file, an address, -status, -verify-against, -activate or -discard is required.";
            return Err(CliError::Local(reason.to_owned()));
        };
        report::print_status(cx, &status)
    }
}

impl ImportCommand {
    fn check_flags_fit_source(&self) -> Result<(), CliError> {
        let is_address = self
            .snapshot
            .as_deref()
            .and_then(server::as_address)
            .is_some();
        let reason = if is_address && self.seal.is_set() {
            "A running source decrypts its own data: omit -from-seal."
        } else if !is_address && self.source_tls.is_set() {
            "The TLS flags of the source need -verify-against, or an address as the source."
        } else if !is_address && self.server.is_set() {
            "-allow-changes and -skip-record need an address as the source."
        } else if !is_address && self.snapshot.as_deref().is_some_and(server::lacks_scheme) {
            "There is no such file. The address of a running source must start with https://."
        } else {
            return Ok(());
        };
        Err(CliError::Local(reason.to_owned()))
    }

    fn activation(&self) -> ActivationOptions {
        ActivationOptions {
            outage_secs: self.outage.outage_secs,
            skip_verification: self.skip_verification,
        }
    }

    fn import(&self, cx: &mut CommandContext<'_>, snapshot: &Path) -> Result<(), CliError> {
        let cannot_import = |error: ImportError| CliError::Local(format!("Cannot import: {error}"));
        let mut plugins = PluginOptions::new(self.plugins.clone()).map_err(cannot_import)?;
        let mut cluster = None;
        if !self.dry_run {
            let status = cluster.insert(ImportClient::new(cx)?).ensure_can_import()?;
            status.set_registered_plugins(&mut plugins);
        }

        protect_memory()?;
        let address = server::as_address(snapshot);
        let opened = match address {
            Some(address) => server::read(
                cx,
                address,
                self.source_tls.clone(),
                &self.server,
                self.dry_run,
            )?,
            None => unlock::open(
                snapshot,
                &self.seal,
                &mut ProgressPrinter::new(&mut *cx.err),
            )?,
        };
        plugins.check(&opened.source).map_err(cannot_import)?;
        let mut progress = ProgressPrinter::new(&mut *cx.err);

        let outage_start_ms = self.outage.start_ms(&opened.source)?;
        let options = ConversionOptions {
            seal_wrap: self.seal_wrap,
            now_ms: outage_start_ms.unwrap_or_else(clock::now_ms),
        };
        let mut outcome = ImportOutcome::new(&opened.source, opened.sha256);
        outcome.outage_start_ms = outage_start_ms;
        outcome.is_from_server = address.is_some();
        if self.dry_run {
            outcome.outage_forecast = self.outage.forecast(&opened.source)?;
        }
        match &mut cluster {
            None => {
                let level = self.feature_level.unwrap_or(MAX_LEVEL);
                outcome.report =
                    dry_run::convert(&opened.source, options, plugins, level, &mut progress)?;
            }
            Some(cluster) => {
                upload::run(
                    cluster,
                    opened.source,
                    options,
                    plugins,
                    &mut outcome,
                    &mut progress,
                )?;
            }
        }
        drop(progress);

        // The report is printed even if the activation fails.
        let activated = match &mut cluster {
            Some(_) if self.activate && !outcome.report.is_complete() => {
                outcome.warnings.push(NOT_ACTIVATED_WARNING.to_owned());
                Ok(())
            }
            Some(cluster) if self.activate => {
                let status = cluster.activate(&outcome.id, self.activation());
                status.map(|status| outcome.record_activation(status))
            }
            Some(_) | None => Ok(()),
        };

        report::print(cx, &outcome)?;
        activated?;
        if outcome.report.is_complete() {
            Ok(())
        } else {
            Err(CliError::ExitCode(EXIT_CODE_INCOMPLETE))
        }
    }
}

/// Disables core dumps. Locks memory only if the memlock limit is unlimited, because under a limit
/// a later allocation would fail.
fn protect_memory() -> Result<(), CliError> {
    let may_lock = getrlimit(Resource::Memlock).current.is_none();
    if may_lock && harden(MemoryLocking::Enabled).is_ok() {
        return Ok(());
    }
    let hardened = harden(MemoryLocking::Disabled);
    hardened.map_err(|error| CliError::Local(format_chain(&error)))
}

fn conversion_error(error: &ImportError) -> CliError {
    CliError::Local(format!("Error converting the snapshot: {error}"))
}
