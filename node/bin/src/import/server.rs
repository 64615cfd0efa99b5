//! Reads a running source: connects the import's reader to the CLI's HTTP client.

use std::path::Path;

use strongroom_base::clock;
use strongroom_cli::{
    CliError, CommandContext,
    api::{CliClient, CliRequestError},
    migrate::SourceTlsFlags,
    progress::{ProgressPrinter, StageProgress},
};
use strongroom_client::HttpClientError;
use strongroom_import::{
    ImportError,
    server::{self, SourceConnection, SourceConnectionError, SourceServerOptions},
};
use strongroom_kit::ZeroizingVec;

use super::unlock::UnlockedSnapshot;

/// The number of connections to the source. One of them is for the requests between passes, so at
/// most eight requests are in progress.
const CONNECTION_COUNT: usize = 9;

/// The flags for a running source.
#[derive(clap::Args)]
pub(super) struct SourceServerFlags {
    /// With an address: for a rehearsal, import a source whose data keeps changing. The copy may be
    /// inconsistent.
    #[arg(long, requires = "snapshot")]
    allow_changes: bool,
    /// With an address: leave out a record that the source cannot return, or all records below a
    /// path that ends with a slash. May be repeated.
    #[arg(long = "skip-record", value_name = "PATH", requires = "snapshot")]
    skipped_paths: Vec<String>,
}

impl SourceServerFlags {
    pub(super) fn is_set(&self) -> bool {
        self.allow_changes || !self.skipped_paths.is_empty()
    }
}

/// The command's argument as an address, if it is one.
pub(super) fn as_address(argument: &Path) -> Option<&str> {
    let text = argument.to_str()?;
    let (scheme, _) = text.split_once("://")?;
    matches!(scheme.to_ascii_lowercase().as_str(), "http" | "https").then_some(text)
}

/// Whether the command's argument is no file, and ends like an address with its port.
pub(super) fn lacks_scheme(argument: &Path) -> bool {
    let port = argument.to_str().and_then(|text| text.rsplit_once(':'));
    port.is_some_and(|(_, port)| port.parse::<u16>().is_ok()) && !argument.exists()
}

struct HttpSourceConnection(CliClient);

impl SourceConnection for HttpSourceConnection {
    fn get(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<(u16, ZeroizingVec), SourceConnectionError> {
        let query = query
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let error = match self.0.get_raw(path, &query.collect::<Vec<_>>()) {
            Ok(body) => return Ok((200, Vec::from(body).into())),
            Err(CliRequestError::Status { status, body, .. }) => {
                return Ok((status.as_u16(), Vec::from(body).into()));
            }
            Err(error) => error,
        };
        // Standbys may redirect to each other until one of them is active.
        let is_transient = matches!(&error, CliRequestError::Client { source, .. }
            if !source.is_tls_handshake_failure() && matches!(source,
                HttpClientError::Connect { .. }
                | HttpClientError::Interrupted(_)
                | HttpClientError::Timeout
                | HttpClientError::TooManyRedirects));
        Err(if is_transient {
            SourceConnectionError::Transient(error.to_string())
        } else {
            SourceConnectionError::Permanent(error.to_string())
        })
    }
}

/// Reads the source at `address`. A dry run reports a source that keeps changing, instead of failing.
pub(super) fn read(
    cx: &mut CommandContext<'_>,
    address: &str,
    tls: SourceTlsFlags,
    flags: &SourceServerFlags,
    is_dry_run: bool,
) -> Result<UnlockedSnapshot, CliError> {
    let client = tls.connect(cx, address.to_owned())?;
    let mut connections: Vec<Box<dyn SourceConnection>> = Vec::new();
    for _ in 0..CONNECTION_COUNT {
        connections.push(Box::new(HttpSourceConnection(client.bulk_reader()?)));
    }
    let mut options = SourceServerOptions::default();
    options.allow_changes = flags.allow_changes || is_dry_run;
    options.skipped_paths.clone_from(&flags.skipped_paths);

    let mut progress = ProgressPrinter::new(&mut *cx.err);
    let read = server::read(
        connections,
        &options,
        &clock::now_ms,
        &mut |stage, done, total| {
            progress.update(stage, StageProgress { done, total });
        },
    );
    let (source, sha256) = read.map_err(|error| {
        let message = format!("Error reading {}: {error}", client.address());
        if matches!(error, ImportError::Source(_)) {
            CliError::Remote(message)
        } else {
            CliError::Local(message)
        }
    })?;
    Ok(UnlockedSnapshot { source, sha256 })
}
