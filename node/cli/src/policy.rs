//! `policy …`.

use std::{
    fs,
    io::{self, Read as _},
    path::PathBuf,
};

use clap::{Args, Subcommand};
use http::Method;
use serde_json::{Value, json};
use strongroom_kit::case::Case as _;

use super::{
    Context, Failure,
    hcl::formatted,
    logical::or_nothing,
    options::{OnServer, Run, WithFormat},
    output::{Format, Ordered, plain},
    secret,
};

/// Largest policy taken, bytes.
const MAX_POLICY: u64 = 4 << 20;

/// `policy …`.
#[derive(Subcommand)]
pub enum Policy {
    /// Delete a policy.
    ///
    /// Tokens with this policy lose its capabilities immediately.
    Delete(OnServer<Delete>),
    /// Format a policy file.
    Fmt(Fmt),
    /// List the policies.
    List(OnServer<WithFormat<List>>),
    /// Print a policy.
    Read(OnServer<WithFormat<Read>>),
    /// Upload a policy from a file.
    ///
    /// "-" reads it from standard input.
    #[command(after_help = "Example:\n  $ strongroom policy write app app.hcl")]
    Write(OnServer<Write>),
}

impl Run for Policy {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self {
            Self::Delete(command) => command.run(cx),
            Self::Fmt(command) => command.run(cx),
            Self::List(command) => command.run(cx),
            Self::Read(command) => command.run(cx),
            Self::Write(command) => command.run(cx),
        }
    }
}

/// The server keeps names in lower case.
fn endpoint(name: &str) -> (String, String) {
    let name = name.trim().fold_if_unambiguous();
    let path = format!("sys/policies/acl/{name}");
    (name, path)
}

/// `policy delete`.
#[derive(Args)]
pub struct Delete {
    /// Name of the policy.
    name: String,
}

impl Run for Delete {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let (name, path) = endpoint(&self.name);
        cx.api()?
            .call(Method::DELETE, &path, None)
            .map_err(|error| error.during(&format!("Error deleting {name}")))?;
        cx.print(&format!("Success! Deleted policy: {name}\n"))
    }
}

/// `policy list`.
#[derive(Args)]
pub struct List {}

impl Run for List {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let query = [("list".to_owned(), "true".to_owned())];
        let answer = cx
            .api()?
            .ask(Method::GET, "sys/policies/acl", &query)
            .map_err(|error| error.during("Error listing policies"))?
            .unwrap_or_default();
        let names = answer
            .pointer("/data/keys")
            .cloned()
            .unwrap_or_else(|| json!([]));
        if cx.format != Format::Table {
            return secret::print_structured(cx, &names);
        }
        for name in names.as_array().into_iter().flatten() {
            cx.print(&format!("{}\n", plain(name)))?;
        }
        Ok(())
    }
}

/// `policy read`.
#[derive(Args)]
pub struct Read {
    /// Name of the policy.
    name: String,
}

impl Run for Read {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let (name, path) = endpoint(&self.name);
        let answer = or_nothing(cx.api()?.get(&path))
            .map_err(|error| error.during(&format!("Error reading policy named {name}")))?;
        let rules = answer
            .as_ref()
            .and_then(|answer| answer.pointer("/data/policy"));
        let rules = rules
            .and_then(Value::as_str)
            .filter(|rules| !rules.is_empty());
        let rules = rules.ok_or_else(|| Failure::Remote(format!("No policy named: {name}")))?;
        if cx.format == Format::Table {
            return cx.print(&format!("{}\n", rules.trim()));
        }
        let mut fields = Ordered::default();
        fields.push("policy", rules);
        secret::print_structured(cx, &fields)
    }
}

/// `policy write`.
#[derive(Args)]
pub struct Write {
    /// Name of the policy.
    name: String,
    /// Policy file, or "-" for standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

impl Run for Write {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let (name, path) = endpoint(&self.name);
        let mut rules = String::new();
        let input: &mut dyn io::Read = cx.input;
        let read = if self.file.as_os_str() == "-" {
            input.take(MAX_POLICY).read_to_string(&mut rules)
        } else {
            let file = fs::File::open(&self.file);
            file.and_then(|file| file.take(MAX_POLICY).read_to_string(&mut rules))
        };
        read.map_err(|error| {
            let file = self.file.display();
            Failure::Remote(format!("Error opening policy file: {file}: {error}"))
        })?;
        if name != self.name {
            cx.complain(&format!(
                "Policy name was converted from {:?} to {name:?}",
                self.name
            ));
        }
        cx.api()?
            .call(Method::PUT, &path, Some(&json!({ "policy": rules })))
            .map_err(|error| error.during("Error uploading policy"))?;
        cx.print(&format!("Success! Uploaded policy: {name}\n"))
    }
}

/// `policy fmt`.
#[derive(Args)]
pub struct Fmt {
    /// Policy file to format.
    file: PathBuf,
}

impl Run for Fmt {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let file = self.file.display();
        let rules = fs::read_to_string(&self.file).map_err(|error| {
            Failure::Local(format!("Error reading source file: {file}: {error}"))
        })?;
        let rules = formatted(&rules)
            .map_err(|why| Failure::Local(format!("failed to parse policy: {file}: {why}")))?;
        fs::write(&self.file, rules)
            .map_err(|error| Failure::Local(format!("Error writing result: {file}: {error}")))?;
        cx.print(&format!("Success! Formatted policy: {file}\n"))
    }
}
