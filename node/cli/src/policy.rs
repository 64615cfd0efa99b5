//! The `policy` commands, which manage ACL policies.

mod who_can;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Value, json};
use strongroom_kit::{case::Case as _, hcl::line_ends};

pub use self::who_can::PolicyWhoCanCommand;
use super::{
    CliError, CommandContext,
    hcl::format_policy,
    logical::ignore_not_found,
    options::{RunCommand, WithFormat, WithServer},
    output::{OrderedObject, OutputFormat, display_value},
    response,
    text_input::{read_text, read_text_file},
};

/// Maximum size of a policy.
const MAX_POLICY_BYTES: u64 = 4 << 20;

/// `policy …`.
#[derive(Subcommand)]
pub enum PolicyCommand {
    /// Delete a policy.
    ///
    /// Tokens with this policy lose its capabilities immediately.
    Delete(WithServer<PolicyDeleteCommand>),
    /// Format a policy file.
    Fmt(PolicyFmtCommand),
    /// List the policies.
    List(WithServer<WithFormat<PolicyListCommand>>),
    /// Print a policy.
    Read(WithServer<WithFormat<PolicyReadCommand>>),
    /// List who has a capability on a path.
    ///
    /// Lists the policies that grant it, and the roles, users, groups and entities that have them.
    /// Exits with 0 if the report is complete, and with 4 if something could not be examined.
    #[command(after_help = "Example:\n  $ strongroom policy who-can secret/shop/db")]
    WhoCan(WithServer<WithFormat<PolicyWhoCanCommand>>),
    /// Upload a policy from a file.
    ///
    /// "-" reads it from standard input.
    #[command(after_help = "Example:\n  $ strongroom policy write app app.hcl")]
    Write(WithServer<PolicyWriteCommand>),
}

impl RunCommand for PolicyCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self {
            Self::Delete(command) => command.run(cx),
            Self::Fmt(command) => command.run(cx),
            Self::List(command) => command.run(cx),
            Self::Read(command) => command.run(cx),
            Self::WhoCan(command) => command.run(cx),
            Self::Write(command) => command.run(cx),
        }
    }
}

/// Returns a policy's name and its API path. The name is in lowercase, as the server stores it,
/// unless its lowercase form is ambiguous.
fn name_and_path(name: &str) -> (String, String) {
    let name = name.trim().fold_if_unambiguous();
    let path = format!("sys/policies/acl/{name}");
    (name, path)
}

/// `policy delete`.
#[derive(Args)]
pub struct PolicyDeleteCommand {
    /// Name of the policy.
    name: String,
}

impl RunCommand for PolicyDeleteCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let (name, path) = name_and_path(&self.name);
        cx.api()?
            .call(Method::DELETE, &path, None)
            .map_err(|error| error.with_context(&format!("Error deleting {name}")))?;
        cx.print(&format!("Success! Deleted policy: {name}\n"))
    }
}

/// `policy list`.
#[derive(Args)]
pub struct PolicyListCommand {}

impl RunCommand for PolicyListCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let query = [("list".to_owned(), "true".to_owned())];
        let response = cx
            .api()?
            .call_with_query(Method::GET, "sys/policies/acl", &query)
            .map_err(|error| error.with_context("Error listing policies"))?
            .unwrap_or_default();
        let names = response
            .pointer("/data/keys")
            .cloned()
            .unwrap_or_else(|| json!([]));
        if cx.format != OutputFormat::Table {
            return response::print_structured(cx, &names);
        }
        for name in names.as_array().into_iter().flatten() {
            cx.print(&format!("{}\n", display_value(name)))?;
        }
        Ok(())
    }
}

/// `policy read`.
#[derive(Args)]
pub struct PolicyReadCommand {
    /// Name of the policy.
    name: String,
}

impl RunCommand for PolicyReadCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let (name, path) = name_and_path(&self.name);
        let response = ignore_not_found(cx.api()?.get(&path))
            .map_err(|error| error.with_context(&format!("Error reading policy named {name}")))?;
        let rules = response
            .as_ref()
            .and_then(|response| response.pointer("/data/policy"))
            .and_then(Value::as_str)
            .filter(|rules| !rules.is_empty())
            .ok_or_else(|| CliError::Remote(format!("No policy named: {name}")))?;
        if cx.format == OutputFormat::Table {
            return cx.print(&format!("{}\n", rules.trim()));
        }
        let mut fields = OrderedObject::default();
        fields.push("policy", rules);
        response::print_structured(cx, &fields)
    }
}

/// `policy write`.
#[derive(Args)]
pub struct PolicyWriteCommand {
    /// Name of the policy.
    name: String,
    /// Policy file, or "-" for standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

impl RunCommand for PolicyWriteCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let (name, path) = name_and_path(&self.name);
        let rules = read_policy(&self.file, cx.input).map_err(|error| {
            let file = self.file.display();
            CliError::Remote(format!("Error opening policy file: {file}: {error}"))
        })?;

        if name != self.name {
            cx.print_stderr(&format!(
                "Policy name was converted from {:?} to {name:?}",
                self.name
            ));
        }
        cx.api()?
            .call(Method::PUT, &path, Some(&json!({ "policy": rules })))
            .map_err(|error| error.with_context("Error uploading policy"))?;
        cx.print(&format!("Success! Uploaded policy: {name}\n"))
    }
}

/// Reads a policy from `file`, or from `stdin` if `file` is "-".
fn read_policy(file: &Path, stdin: &mut dyn io::Read) -> io::Result<String> {
    let text = if file.as_os_str() == "-" {
        read_text(stdin, MAX_POLICY_BYTES)?
    } else {
        read_text_file(file, MAX_POLICY_BYTES)?
    };
    Ok(line_ends::normalize(&text).as_str().to_owned())
}

/// `policy fmt`.
#[derive(Args)]
pub struct PolicyFmtCommand {
    /// Policy file to format.
    file: PathBuf,
}

impl RunCommand for PolicyFmtCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let file = self.file.display();
        let rules = read_text_file(&self.file, MAX_POLICY_BYTES).map_err(|error| {
            CliError::Local(format!("Error reading source file: {file}: {error}"))
        })?;
        let rules = format_policy(&rules).map_err(|reason| {
            CliError::Local(format!("failed to parse policy: {file}: {reason}"))
        })?;
        fs::write(&self.file, rules)
            .map_err(|error| CliError::Local(format!("Error writing result: {file}: {error}")))?;
        cx.print(&format!("Success! Formatted policy: {file}\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_policy_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(MAX_POLICY_BYTES + 1).unwrap();
        for path in [Path::new("-"), file.path()] {
            let error = read_policy(path, &mut file.reopen().unwrap())
                .err()
                .unwrap();
            assert!(error.to_string().ends_with("limit of 4 MiB"), "{error}");
        }
    }
}
