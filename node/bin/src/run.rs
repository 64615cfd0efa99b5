//! Finds the command, reads its flags, runs it, and returns the exit code.
//!
//! Results go to standard output, everything else to standard error. Exit codes: 0 done, 1 the command line or
//! something local is wrong, 2 the server refused, cannot be reached or is sealed, 3 `migrate` has left something behind, 127 no such command.

use std::io::{IsTerminal as _, Read, Write};

use clap::{FromArgMatches as _, error::ErrorKind};
use strongroom_base::environment::Environment;
use strongroom_cli::{
    Context, Failure, connection::ServerOptions, options::Run as _, output::Format, words,
};
use strongroom_server::hsm_helper;

use super::{
    commands::{Cli, definition},
    serve,
};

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
