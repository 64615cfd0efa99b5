//! `policy who-can`: prints the server's report on who has a capability on a path.

use clap::Args;
use http::{Method, StatusCode};
use serde::Deserialize as _;
use strongroom_kit::printable;
use strongroom_responses::who_can::{CAPABILITIES, WhoCanReport};

use crate::{CliError, CommandContext, options::RunCommand, output::OutputFormat, response};

const ERROR_CONTEXT: &str = "Error listing who has access";
/// 1 and 2 are errors.
const EXIT_GRANTED: u8 = 3;
const EXIT_INCOMPLETE: u8 = 4;

/// `policy who-can`.
#[derive(Args)]
pub struct PolicyWhoCanCommand {
    /// Capability to examine.
    #[arg(long, default_value = "read", value_parser = CAPABILITIES)]
    capability: String,
    /// Exit with 3 if any policy, role, user, group or entity has the capability.
    #[arg(long)]
    expect_none: bool,
    /// API path, or a secret's path as the "kv" commands take it. It may begin with a namespace.
    path: String,
}

impl RunCommand for PolicyWhoCanCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let report = self.fetch(cx)?;
        if cx.format == OutputFormat::Table {
            cx.print(&render(&report))?;
        } else {
            response::print_structured(cx, &report)?;
        }
        if !report.complete {
            Err(CliError::ExitCode(EXIT_INCOMPLETE))
        } else if self.expect_none && !report.granted.is_empty() {
            Err(CliError::ExitCode(EXIT_GRANTED))
        } else {
            Ok(())
        }
    }
}

impl PolicyWhoCanCommand {
    fn fetch(&self, cx: &CommandContext<'_>) -> Result<WhoCanReport, CliError> {
        let mut api = cx.api()?;
        api.disable_wrapping();
        let query = [
            ("capability".to_owned(), self.capability.clone()),
            ("path".to_owned(), self.path.trim().to_owned()),
        ];
        let response = api.call_with_query(Method::GET, "sys/policies/who-can", &query);
        let response = response.map_err(|error| {
            if error.status() == Some(StatusCode::NOT_FOUND) {
                let hint = "which needs Strongroom 0.5.0 or later";
                return error.with_context(&format!("{ERROR_CONTEXT}, {hint}"));
            }
            error.with_context(ERROR_CONTEXT)
        })?;
        let response = response.unwrap_or_default();
        WhoCanReport::deserialize(response.get("data").unwrap_or(&response)).map_err(|error| {
            CliError::Remote(format!(
                "{ERROR_CONTEXT}: the response is not a report: {error}"
            ))
        })
    }
}

fn render(report: &WhoCanReport) -> String {
    let mut lines = vec![format!("Who can {} {}", report.capability, report.path)];
    for (heading, entries) in [("Granted:", &report.granted), ("Denied:", &report.denied)] {
        if !entries.is_empty() {
            lines.extend([String::new(), heading.to_owned()]);
        }
        for entry in entries {
            lines.push(format!("  {} {}", entry.kind.label(), entry.title()));
            lines.extend(entry.details().iter().map(|line| format!("    {line}")));
        }
    }
    for (heading, texts) in [
        ("Notes:", &report.notes),
        ("Not checked:", &report.not_checked),
    ] {
        if !texts.is_empty() {
            lines.extend([String::new(), heading.to_owned()]);
        }
        lines.extend(texts.iter().map(|text| format!("  {text}")));
    }
    lines.extend([String::new(), report.summary()]);
    lines
        .iter()
        .map(|line| printable::line(line) + "\n")
        .collect()
}
