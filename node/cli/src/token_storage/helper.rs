//! An external token helper: the program that `token_helper` names in the CLI's configuration file,
//! which is `~/.vault`, `~/.bao` or `VAULT_CONFIG_PATH`. It is run with the argument `get` or
//! `store`.
//!
//! Invariant: once a helper is configured, any problem with it is an error. The token is never
//! written to `~/.vault-token` instead.

use std::{
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use serde_json::Value;
use strongroom_base::{environment::Environment, limited_input::limit_input};
use strongroom_kit::hcl::{self, line_ends};
use zeroize::Zeroizing;

use super::MAX_SECRET_BYTES;
use super::is_not_found;

pub(super) struct TokenHelper {
    program: PathBuf,
    /// Passed as `VAULT_ADDR`, because helpers store a token for each address.
    address: Option<String>,
}

impl TokenHelper {
    /// Returns the helper that the CLI's configuration file names, if any.
    pub(super) fn from_config(environment: &Environment) -> io::Result<Option<Self>> {
        let Some(file) = config_file(environment) else {
            return Ok(None);
        };
        let invalid = |reason: String| io::Error::other(format!("{}: {reason}", file.display()));
        let text = match std::fs::read(&file) {
            Ok(bytes) => Zeroizing::new(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) if is_not_found(&error) => return Ok(None),
            Err(error) => return Err(invalid(error.to_string())),
        };
        let Some(program) = parse_token_helper(&text).map_err(invalid)? else {
            return Ok(None);
        };
        let program = std::path::absolute(program)?;
        if !program.is_file() {
            let reason = format!("the token_helper {} does not exist", program.display());
            return Err(invalid(reason));
        }
        let address = environment
            .find_prefixed("ADDR")
            .map(|(_, address)| address);
        Ok(Some(Self { program, address }))
    }

    /// Runs the helper's `get`, and returns its output: the token, or an empty string.
    pub(super) fn get(&self) -> io::Result<Zeroizing<String>> {
        let mut child = self.spawn("get", Stdio::null(), Stdio::piped())?;
        let mut token = Zeroizing::new(String::new());
        let output = child.stdout.take();
        let read =
            output.map(|output| limit_input(output, MAX_SECRET_BYTES).read_to_string(&mut token));
        let exited = self.wait_for_success("get", child);
        match read.transpose() {
            // This error takes precedence over the exit status, because the closed pipe may have
            // made the helper fail.
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                let program = self.program.display();
                Err(io::Error::other(format!(
                    "reading from the token helper \"{program} get\": {error}"
                )))
            }
            read => exited.and(read).map(|_| token),
        }
    }

    pub(super) fn store(&self, token: &str) -> io::Result<()> {
        let mut child = self.spawn("store", Stdio::piped(), Stdio::null())?;
        let input = child.stdin.take();
        let written = input.map(|mut input| input.write_all(token.as_bytes()));
        self.wait_for_success("store", child)?;
        match written {
            // A read-only helper succeeds without reading.
            Some(Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            Some(_) | None => Ok(()),
        }
    }

    fn spawn(&self, operation: &str, input: Stdio, output: Stdio) -> io::Result<Child> {
        // Run through the shell, as Vault does, so that a script needs no `#!` line.
        Command::new("/bin/sh")
            .args(["-c", r#""$0" "$1""#])
            .arg(&self.program)
            .arg(operation)
            .envs(self.address.iter().map(|address| ("VAULT_ADDR", address)))
            .stdin(input)
            .stdout(output)
            .spawn()
    }

    /// Waits without a timeout, because a helper may prompt the user for a passphrase.
    fn wait_for_success(&self, operation: &str, mut child: Child) -> io::Result<()> {
        let status = child.wait()?;
        if status.success() {
            return Ok(());
        }
        let program = self.program.display();
        Err(io::Error::other(format!(
            "the token helper \"{program} {operation}\" failed ({status})"
        )))
    }
}

fn config_file(environment: &Environment) -> Option<PathBuf> {
    let home = environment.get("HOME").map(PathBuf::from);
    if let Some((_, path)) = environment.find_prefixed("CONFIG_PATH") {
        return Some(match (path.strip_prefix("~/"), home) {
            (Some(relative), Some(home)) => home.join(relative),
            _ => path.into(),
        });
    }
    let home = home?;
    let files = [".vault", ".bao"].map(|name| home.join(name));
    files.into_iter().find(|file| Path::is_file(file))
}

/// Parses the `token_helper` setting. Errors never quote the text, because Ansible users store a
/// password in `~/.vault`.
fn parse_token_helper(text: &str) -> Result<Option<String>, String> {
    // Without its zero bytes, UTF-16 is recognized too, and then rejected as invalid HCL.
    if !Zeroizing::new(text.replace('\0', ""))
        .to_ascii_lowercase()
        .contains("helper")
    {
        return Ok(None);
    }
    let text = line_ends::normalize(text);
    if let Some(comment) = line_ends::find_ambiguous_comment(&text) {
        return Err(comment.to_string());
    }
    let items = hcl::parse(&text);
    let items = items.map_err(|error| format!("invalid HCL on line {}", error.line))?;
    let mut program = None;
    for item in items {
        let (Value::String(path), "token_helper") = (item.node.to_json(), item.name.as_str())
        else {
            let line = item.line;
            return Err(format!(
                "invalid setting on line {line}; the only one is token_helper = \"PATH\""
            ));
        };
        program = Some(path);
    }
    Ok(program.filter(|path| !path.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_output_is_rejected() {
        // `yes get` prints until its output is closed.
        let helper = TokenHelper {
            program: "yes".into(),
            address: None,
        };
        let error = helper.get().err().unwrap();
        assert!(error.to_string().ends_with("limit of 64 KiB"), "{error}");
    }
}
