//! `operator unseal`: submits one unseal key share to one node.

use clap::Args;
use http::Method;
use serde_json::json;

use super::{CliError, CommandContext, options::RunCommand, status};

/// `operator unseal`.
#[derive(Args)]
pub struct OperatorUnsealCommand {
    /// Discard the unseal keys provided so far.
    #[arg(long)]
    reset: bool,
    /// Provide the key for a seal migration.
    #[arg(long)]
    migrate: bool,
    /// Unseal key share.
    key: Option<String>,
}

impl RunCommand for OperatorUnsealCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let body = if self.reset {
            json!({ "reset": true })
        } else {
            let key = cx
                .secret_or_prompt(self.key, "Unseal Key (will be hidden)")
                .map_err(|error| CliError::Remote(format!("Error reading unseal key: {error}")))?;
            json!({ "key": key.trim(), "migrate": self.migrate })
        };
        let mut api = cx.api()?;
        let seal_status = api
            .call(Method::PUT, "sys/unseal", Some(&body))
            .map_err(|error| error.with_context("Error unsealing"))?
            .unwrap_or_default();
        status::print(cx, &mut api, &seal_status)
    }
}
