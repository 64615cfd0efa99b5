//! The command line: finds the command, reads its flags, runs it, gives the exit code.
//!
//! Results go to standard output, everything else to standard error. Exit codes: 0 done, 1 the command line or
//! something local is wrong, 2 the server refused, cannot be reached or is sealed, 3 `migrate` has left something behind, 127 no such command.
//!
//! Output is what users of Vault's and OpenBao's tools know; it was compared with the real one.

mod about;
mod api;
mod audit;
mod auth;
mod autopilot;
mod commands;
mod convert;
mod data;
mod debug;
mod dev;
mod diagnose;
mod dr;
mod generate_root;
mod hcl;
mod import;
mod init;
mod kv;
mod leases;
mod logical;
mod login;
mod manual;
mod migrate;
mod monitor;
mod mounts;
mod namespaces;
mod offline_snapshot;
mod oidc;
mod operator;
mod options;
mod output;
mod pgp;
mod point_in_time;
mod policy;
mod raft;
mod rekey;
mod replace;
mod seal_keys;
mod seal_report;
mod secret;
mod secrets;
mod serve;
mod snapshot;
mod status;
mod token;
mod tokens;
mod unseal;
mod upgrade;
mod verify;
mod words;

#[cfg(test)]
mod tests;

use std::io::{IsTerminal as _, Read, Write};

use clap::{FromArgMatches as _, error::ErrorKind};
use zeroize::Zeroizing;

use self::{
    api::Api,
    commands::{Cli, definition},
    options::{Run as _, ServerOptions},
    output::Format,
};
use crate::{config::Environment, server::process::hsm_helper};

/// Name, version and commit, as `strongroom version` prints it.
pub(crate) const VERSION_LINE: &str = env!("STRONGROOM_VERSION_LINE");

/// Longest token, password or share taken from standard input, bytes.
const MAX_SECRET: u64 = 64 << 10;

/// Why a command did not succeed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command line or something on this machine: exit code 1.
    Local(String),
    /// The server, or the way to it: exit code 2.
    Remote(String),
    /// `-output-curl-string` or `-output-policy`: printed, exit code 0.
    Shown(String),
    /// All is said already.
    Quiet(u8),
}

/// What a command works with, and the flags that it shares with others.
pub(crate) struct Context<'a> {
    /// How to reach a server.
    pub(crate) server: ServerOptions,
    /// How results are printed.
    pub(crate) format: Format,
    /// `-format=raw`: the response body is printed unchanged.
    pub(crate) is_raw: bool,
    /// The one field to print.
    pub(crate) field: Option<String>,
    /// Environment variables.
    pub(crate) environment: &'a Environment,
    /// Standard input.
    pub(crate) input: &'a mut dyn Read,
    /// Standard output.
    pub(crate) out: &'a mut dyn Write,
    /// Standard error.
    pub(crate) err: &'a mut dyn Write,
    /// A person reads the output.
    pub(crate) is_terminal: bool,
    /// A person can be asked.
    pub(crate) can_ask: bool,
}

impl Context<'_> {
    /// The server that was named.
    ///
    /// # Errors
    /// A setting that cannot be used.
    pub(crate) fn api(&self) -> Result<Api, Failure> {
        Api::new(&self.server, self.environment)
    }

    /// Writes to standard output.
    ///
    /// # Errors
    /// Nobody reads it any more.
    pub(crate) fn print(&mut self, text: &str) -> Result<(), Failure> {
        self.out
            .write_all(text.as_bytes())
            .map_err(|_| Failure::Quiet(1))
    }

    /// Something that nobody else should read: the argument, or what a person types unseen. `-`, or nobody to ask: standard input.
    ///
    /// # Errors
    /// It cannot be read.
    pub(crate) fn secret(
        &mut self,
        argument: Option<String>,
        name: &str,
    ) -> std::io::Result<Zeroizing<String>> {
        match argument {
            None if self.can_ask => {
                write!(self.err, "{name} (will be hidden): ")?;
                Ok(Zeroizing::new(rpassword::read_password()?))
            }
            Some(text) if text != "-" => Ok(Zeroizing::new(text)),
            None | Some(_) => self.read_secret(),
        }
    }

    /// A secret from standard input.
    ///
    /// # Errors
    /// It cannot be read.
    pub(crate) fn read_secret(&mut self) -> std::io::Result<Zeroizing<String>> {
        let mut text = Zeroizing::new(String::new());
        let input: &mut dyn Read = self.input;
        input.take(MAX_SECRET).read_to_string(&mut text)?;
        Ok(text)
    }

    /// Writes a line to standard error.
    pub(crate) fn complain(&mut self, line: &str) {
        // There is nowhere else to say it.
        let _ = writeln!(self.err, "{line}");
    }
}

/// Runs the process's own command line; the exit code.
pub(crate) fn main() -> u8 {
    let words: Option<Vec<String>> = std::env::args_os()
        .skip(1)
        .map(|word| word.into_string().ok())
        .collect();
    let Some(words) = words else {
        eprintln!("the command line must be UTF-8");
        return 1;
    };
    if let [first, arguments @ ..] = words.as_slice()
        && first == hsm_helper::COMMAND
    {
        return hsm_helper::main(arguments, serve::start_log);
    }
    let environment = Environment::process();
    let is_terminal = std::io::stdout().is_terminal();
    let can_ask = std::io::stdin().is_terminal();
    let code = run(
        &words,
        &environment,
        // Not locked: `operator import` reads shares from it directly.
        &mut std::io::stdin(),
        &mut std::io::stdout(),
        &mut std::io::stderr(),
        (is_terminal, can_ask),
    );
    match std::io::stdout().flush() {
        // What nobody reads any more, `head` for one, is no loss; what does not fit on a disk is.
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => code.max(1),
        Ok(()) | Err(_) => code,
    }
}

/// Runs one command line; the exit code.
pub(crate) fn run(
    words: &[String],
    environment: &Environment,
    input: &mut dyn Read,
    out: &mut dyn Write,
    err: &mut dyn Write,
    (is_terminal, can_ask): (bool, bool),
) -> u8 {
    let command = match parse(words) {
        Ok(command) => command,
        Err(Said { text, code }) => {
            // Nobody reads it any more: nothing left to do.
            let _ = match code {
                0 => out.write_all(text.as_bytes()),
                _ => err.write_all(text.as_bytes()),
            };
            return code;
        }
    };
    let mut cx = Context {
        server: ServerOptions::default(),
        format: Format::Table,
        is_raw: false,
        field: None,
        environment,
        input,
        out,
        err,
        is_terminal,
        can_ask,
    };
    match command.run(&mut cx) {
        Ok(()) => 0,
        Err(Failure::Quiet(code)) => code,
        Err(Failure::Shown(line)) => {
            let _ = writeln!(cx.out, "{line}");
            0
        }
        Err(Failure::Local(why)) => {
            cx.complain(&why);
            1
        }
        Err(Failure::Remote(why)) => {
            cx.complain(&why);
            2
        }
    }
}

/// Help, or why there is no command to run.
struct Said {
    text: String,
    code: u8,
}

fn parse(words: &[String]) -> Result<Cli, Said> {
    let mut definition = definition();
    let words = match words {
        [only] if matches!(only.as_str(), "-v" | "-version" | "--version") => {
            vec!["version".to_owned()]
        }
        words => words::for_clap(&definition, words),
    };
    // As in Vault: an unknown command is 127, an unknown subcommand or flag 1.
    let first = words.first();
    let is_known = first.is_some_and(|first| definition.find_subcommand(first).is_some());
    let matches = definition.try_get_matches_from_mut(words);
    matches
        .and_then(|matches| Cli::from_arg_matches(&matches))
        .map_err(|error| Said {
            text: words::for_people(&error.to_string()),
            code: match (error.kind() == ErrorKind::DisplayHelp, is_known) {
                (true, _) => 0,
                (false, true) => 1,
                (false, false) => 127,
            },
        })
}
