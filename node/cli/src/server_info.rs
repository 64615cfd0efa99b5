//! The `path-help` and `version-history` commands, which print information about the server itself.

use clap::Args;
use http::Method;
use serde_json::Value;

use super::{
    CliError, CommandContext,
    logical::sanitize_path,
    options::RunCommand,
    output::{OutputFormat, display_value, render_table},
    response,
};

/// `path-help`.
#[derive(Args)]
pub struct PathHelpCommand {
    /// API path, without /v1/.
    path: String,
}

impl RunCommand for PathHelpCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let query = [("help".to_owned(), "1".to_owned())];
        let response = cx
            .api()?
            .call_with_query(Method::GET, &sanitize_path(&self.path), &query)
            .map_err(|error| error.with_context("Error retrieving help"))?
            .unwrap_or_default();
        let field_name = if cx.format == OutputFormat::Table {
            "help"
        } else {
            "openapi"
        };
        let help = ["", "/data"]
            .iter()
            .find_map(|prefix| response.pointer(&format!("{prefix}/{field_name}")));
        match help {
            Some(Value::String(text)) => cx.print(&format!("{}\n", text.trim_end())),
            Some(document) => response::print_structured(cx, document),
            None => Err(CliError::Remote(
                "the server has no help for this path".to_owned(),
            )),
        }
    }
}

/// `version-history`.
#[derive(Args)]
pub struct VersionHistoryCommand {}

impl RunCommand for VersionHistoryCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let query = [("list".to_owned(), "true".to_owned())];
        let response = cx
            .api()?
            .call_with_query(Method::GET, "sys/version-history", &query)
            .map_err(|error| error.with_context("Error reading version history"))?
            .unwrap_or_default();
        if cx.format != OutputFormat::Table {
            return response::print(cx, &response);
        }

        let headings = ["Version", "Installation Time", "Build Date"];
        let mut rows = vec![headings.map(str::to_owned).to_vec()];
        let versions = response.pointer("/data/keys").and_then(Value::as_array);
        for version in versions.into_iter().flatten().map(display_value) {
            let info = response
                .pointer("/data/key_info")
                .and_then(|key_info| key_info.get(&version));
            let field = |name: &str| match info.and_then(|info| info.get(name)) {
                None | Some(Value::Null) => String::new(),
                Some(value) => display_value(value),
            };
            let installed = field("timestamp_installed");
            let built = field("build_date");
            rows.push(vec![version, installed, built]);
        }
        cx.print(&render_table(&rows))
    }
}
