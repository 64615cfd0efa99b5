//! What a command works with.

use std::io::{Read, Write};

use strongroom_base::environment::Environment;
use zeroize::Zeroizing;

use super::{api::CliClient, output::OutputFormat};
use crate::{CliError, connection::ServerOptions, token_storage::MAX_SECRET_BYTES};

/// What a command works with, and the flags that it shares with others.
pub struct CommandContext<'a> {
    /// How to reach a server.
    pub server: ServerOptions,
    /// How results are printed.
    pub format: OutputFormat,
    /// `-format=raw`: the response body is printed unchanged.
    pub is_raw: bool,
    /// The one field to print.
    pub field: Option<String>,
    /// Environment variables.
    pub environment: &'a Environment,
    /// Standard input.
    pub input: &'a mut dyn Read,
    /// Standard output.
    pub out: &'a mut dyn Write,
    /// Standard error.
    pub err: &'a mut dyn Write,
    /// A person reads the output.
    pub is_terminal: bool,
    /// A person can be asked.
    pub can_prompt: bool,
}

impl CommandContext<'_> {
    /// The server that was named.
    ///
    /// # Errors
    /// A setting that cannot be used.
    pub fn api(&self) -> Result<CliClient, CliError> {
        CliClient::new(&self.server, self.environment)
    }

    /// Writes to standard output.
    ///
    /// # Errors
    /// Nobody reads it any more.
    pub fn print(&mut self, text: &str) -> Result<(), CliError> {
        self.out
            .write_all(text.as_bytes())
            .map_err(|_| CliError::ExitCode(1))
    }

    /// Something that nobody else should read: the argument, or what a person types unseen. `-`, or nobody to ask: standard input.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn secret_or_prompt(
        &mut self,
        argument: Option<String>,
        prompt: &str,
    ) -> std::io::Result<Zeroizing<String>> {
        match argument {
            None if self.can_prompt => {
                write!(self.err, "{prompt} (will be hidden): ")?;
                Ok(Zeroizing::new(rpassword::read_password()?))
            }
            Some(text) if text != "-" => Ok(Zeroizing::new(text)),
            None | Some(_) => self.read_secret_from_stdin(),
        }
    }

    /// A secret from standard input.
    ///
    /// # Errors
    /// It cannot be read.
    pub(crate) fn read_secret_from_stdin(&mut self) -> std::io::Result<Zeroizing<String>> {
        let mut text = Zeroizing::new(String::new());
        let input: &mut dyn Read = self.input;
        input.take(MAX_SECRET_BYTES).read_to_string(&mut text)?;
        Ok(text)
    }

    /// Writes a line to standard error.
    pub fn print_stderr(&mut self, line: &str) {
        // There is nowhere else to say it.
        let _ = writeln!(self.err, "{line}");
    }
}
