//! `operator convert`: the flags and output of the offline conversion of format 0, the storage
//! format of early builds. [`crate::format0`] does the work.

use std::path::PathBuf;

use clap::Args;
use strongroom_base::errors::format_chain;
use strongroom_cli::{CliError, CommandContext, options::RunCommand};
use strongroom_config::{self as config, LogLevel};

use super::serve::{ConfigFlags, config_failure, init_logging};
use crate::{
    format0::{self, ConvertOptions},
    service_user,
};

/// `operator convert`.
#[derive(Args)]
pub(crate) struct ConvertCommand {
    #[command(flatten)]
    files: ConfigFlags,
    /// Snapshot file, or data directory of a stopped node. For a cluster, repeat the flag for each
    /// node.
    #[arg(long, value_name = "PATH", required = true)]
    from: Vec<PathBuf>,
    /// The snapshot file or data directory to create. It must not exist.
    #[arg(long, value_name = "PATH")]
    to: PathBuf,
    /// Convert without the directories of a majority of the voters. Acknowledged writes may be
    /// missing from the result.
    #[arg(long)]
    allow_data_loss: bool,
}

impl RunCommand for ConvertCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let paths = self.files.paths()?;
        // Root keeps its privileges: the service's user may be unable to read `from` or create `to`.
        service_user::use_credentials(paths, cx.environment);
        let loaded = config::load(paths, cx.environment);
        let mut config = loaded.map_err(|error| config_failure(&error))?.config;

        // Set in the configuration, so that it also applies to the HSM helper process.
        config.log_level = LogLevel::Warn;
        init_logging(config.log_level, config.log_format);

        let options = ConvertOptions {
            from: &self.from,
            to: &self.to,
            allow_data_loss: self.allow_data_loss,
        };
        let report = format0::convert(config, &options).map_err(|error| {
            CliError::Local(format!("Error converting: {}", format_chain(&error)))
        })?;

        cx.print(&format!(
            "Success! Converted {} to {} (key/value mounts: {}, secrets: {}).\n",
            report.source.display(),
            self.to.display(),
            report.mounts,
            report.secrets
        ))?;
        cx.print(&match report.members {
            None => "Restore it with \"strongroom operator raft snapshot restore\".\n".to_owned(),
            Some(members) if members.len() == 1 => {
                "Use it as this node's data directory, and start the node.\n".to_owned()
            }
            Some(members) => format!(
                "Use it as this node's data directory, and start the node. It is the only member \
                 now. Do not convert again: start the other nodes with empty data directories, \
                 and let them join. The members were: {}.\n",
                members.join(", ")
            ),
        })
    }
}
