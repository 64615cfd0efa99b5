//! Finds the command, reads its flags, runs it, and returns the exit code.
//!
//! Results go to standard output, everything else to standard error. Exit codes: 0 for success; 1
//! for an invalid command line or a local error; 2 if the server rejected the request, is
//! unreachable or is sealed; 3 if `migrate` or `operator import` could not copy all of the source's
//! data; 127 for an unknown command. Some commands, such as `operator diagnose`, define their own.

use std::io::{IsTerminal as _, Read, Write};

use clap::{FromArgMatches as _, error::ErrorKind};
use strongroom_base::environment::Environment;
use strongroom_cli::{
    CliError, CommandContext, connection::ServerOptions, flag_syntax, options::RunCommand as _,
    output::OutputFormat,
};
use strongroom_server::hsm_helper;

use super::{
    commands::{Cli, clap_command},
    serve,
    unsupported_flags::{self, UnsupportedFlag},
};

/// Which standard streams are terminals. By default, neither is.
#[derive(Clone, Copy, Default)]
pub(crate) struct Terminals {
    stdin: bool,
    stdout: bool,
}

/// Runs the process's command line, and returns the exit code.
pub(crate) fn main() -> u8 {
    let args: Option<Vec<String>> = std::env::args_os()
        .skip(1)
        .map(|arg| arg.into_string().ok())
        .collect();
    let Some(args) = args else {
        eprintln!("the command line must be UTF-8");
        return 1;
    };

    if let [first, helper_args @ ..] = args.as_slice()
        && first == hsm_helper::COMMAND
    {
        return hsm_helper::main(helper_args, serve::init_logging);
    }

    let environment = Environment::from_process();
    let terminals = Terminals {
        stdin: std::io::stdin().is_terminal(),
        stdout: std::io::stdout().is_terminal(),
    };
    let code = run(
        &args,
        &environment,
        // Not locked: `operator import` reads shares from it directly.
        &mut std::io::stdin(),
        &mut std::io::stdout(),
        &mut std::io::stderr(),
        terminals,
    );

    match std::io::stdout().flush() {
        // A pipe closed by its reader, such as `head`, is not an error, but a full disk is.
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => code.max(1),
        Ok(()) | Err(_) => code,
    }
}

/// Runs one command line, and returns the exit code.
pub(crate) fn run(
    args: &[String],
    environment: &Environment,
    input: &mut dyn Read,
    out: &mut dyn Write,
    err: &mut dyn Write,
    terminals: Terminals,
) -> u8 {
    let (command, unsupported) = match parse(args) {
        Ok(parsed) => parsed,
        Err(UsageMessage {
            text,
            exit_code: code,
        }) => {
            // If the write fails, there is nowhere left to report it.
            let _ = match code {
                0 => out.write_all(text.as_bytes()),
                _ => err.write_all(text.as_bytes()),
            };
            return code;
        }
    };

    let mut cx = CommandContext {
        server: ServerOptions::default(),
        format: OutputFormat::Table,
        is_raw: false,
        field: None,
        environment,
        input,
        out,
        err,
        is_terminal: terminals.stdout,
        can_prompt: terminals.stdin,
    };

    for flag in unsupported {
        cx.print_stderr(&flag.message());
        if flag.is_refused {
            return 1;
        }
    }

    match command.run(&mut cx) {
        Ok(()) => 0,
        Err(CliError::ExitCode(code)) => code,
        Err(CliError::Preview(line)) => {
            let _ = writeln!(cx.out, "{line}");
            0
        }
        Err(CliError::Local(reason)) => {
            cx.print_stderr(&reason);
            1
        }
        Err(CliError::Remote(reason)) => {
            cx.print_stderr(&reason);
            2
        }
    }
}

/// The help text or a usage error, which is printed instead of running a command.
struct UsageMessage {
    text: String,
    exit_code: u8,
}

fn parse(args: &[String]) -> Result<(Cli, Vec<&'static UnsupportedFlag>), UsageMessage> {
    let mut definition = clap_command();
    let args = match args {
        [only] if matches!(only.as_str(), "-v" | "-version" | "--version") => {
            vec!["version".to_owned()]
        }
        args => flag_syntax::to_clap_args(&definition, args),
    };
    // As in Vault, an unknown command exits with 127, and an unknown subcommand or flag with 1.
    let first = args.first();
    let is_known_command = first.is_some_and(|first| definition.find_subcommand(first).is_some());
    let matches = definition.try_get_matches_from_mut(args);
    matches
        .and_then(|matches| {
            let command = Cli::from_arg_matches(&matches)?;
            Ok((command, unsupported_flags::find_in(&matches)))
        })
        .map_err(|error| UsageMessage {
            text: flag_syntax::to_single_dash(&error.to_string()),
            exit_code: match (error.kind() == ErrorKind::DisplayHelp, is_known_command) {
                (true, _) => 0,
                (false, true) => 1,
                (false, false) => 127,
            },
        })
}
