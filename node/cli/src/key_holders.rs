//! `operator verify-key` checks one key share, and `operator key-holders` lists their holders.

use clap::Args;
use http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use strongroom_kit::printable;
use strongroom_responses::key_holders::{KeyHolderResponse, KeyHoldersResponse, VerifyKeyResponse};

use super::{
    CliError, CommandContext,
    options::RunCommand,
    output::{OutputFormat, render_table},
    response,
};

/// The share is wrong, or too few were verified. 1 and 2 are errors.
const EXIT_FAILED: u8 = 3;
const EXIT_NOT_ENROLLED: u8 = 4;

/// `operator verify-key`.
#[derive(Args)]
pub struct OperatorVerifyKeyCommand {
    /// Name to record for the share's holder. Replacing another name requires sudo.
    #[arg(long, value_name = "NAME")]
    holder: Option<String>,
    /// One key share; "-" reads it from standard input. Omit it to be prompted.
    share: Option<String>,
}

impl RunCommand for OperatorVerifyKeyCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let share = cx
            .secret_or_prompt(self.share, "Share")
            .map_err(|error| CliError::Remote(format!("Error reading the share: {error}")))?;
        let body = json!({ "key": share.trim(), "holder": self.holder.unwrap_or_default() });
        let path = "sys/key-holders/verify";
        let result: VerifyKeyResponse = call(cx, path, Some(&body), "Error verifying the share")?;
        if cx.format == OutputFormat::Table {
            cx.print(&render(&result.message, result.holder.as_slice()))?;
        } else {
            response::print_structured(cx, &result)?;
        }
        match result.valid {
            Some(true) => Ok(()),
            Some(false) => Err(CliError::ExitCode(EXIT_FAILED)),
            None => Err(CliError::ExitCode(EXIT_NOT_ENROLLED)),
        }
    }
}

/// `operator key-holders`.
#[derive(Args)]
pub struct OperatorKeyHoldersCommand {}

impl RunCommand for OperatorKeyHoldersCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let context = "Error listing the key holders";
        let status: KeyHoldersResponse = call(cx, "sys/key-holders", None, context)?;
        if cx.format == OutputFormat::Table {
            let mut summary = status.summary();
            summary.extend(status.due_time.iter().map(|due| format!(" Due: {due}")));
            cx.print(&render(&summary, &status.holders))?;
        } else {
            response::print_structured(cx, &status)?;
        }
        match (status.enrolled, status.overdue) {
            (true, false) => Ok(()),
            (true, true) => Err(CliError::ExitCode(EXIT_FAILED)),
            (false, _) => Err(CliError::ExitCode(EXIT_NOT_ENROLLED)),
        }
    }
}

/// Writes `body` to `path` in the root namespace, or reads it. Returns the response's `data`.
fn call<T: DeserializeOwned>(
    cx: &CommandContext<'_>,
    path: &str,
    body: Option<&Value>,
    context: &str,
) -> Result<T, CliError> {
    let mut api = cx.api()?;
    api.disable_wrapping();
    api.clear_namespace();
    let method = body.map_or(Method::GET, |_| Method::PUT);
    let response = match api.call(method, path, body) {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => None,
        response => response.map_err(|error| error.with_context(context))?,
    };
    let data = response.as_ref().and_then(|response| response.get("data"));
    data.and_then(|data| T::deserialize(data).ok())
        .ok_or_else(|| {
            CliError::Remote(format!(
                "{context}: {path} returned no result. This node and the leader must run a version \
                 after 0.4.0, and the listener must serve the root namespace"
            ))
        })
}

fn render(summary: &str, holders: &[KeyHolderResponse]) -> String {
    let summary = printable::line(summary);
    if holders.is_empty() {
        return format!("{summary}\n");
    }
    let header = ["Share", "Holder", "Verified", "Verified By"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for holder in holders {
        let number = holder.share.to_string();
        let verified = holder.verify_time.as_deref().unwrap_or("never");
        let cells = [&number, &holder.name, verified, &holder.verified_by];
        rows.push(cells.map(printable::line).to_vec());
    }
    format!("{summary}\n\n{}", render_table(&rows))
}
