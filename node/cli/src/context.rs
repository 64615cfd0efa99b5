//! What a command works with.

use std::io::{Read, Write};

use strongroom_base::environment::Environment;
use zeroize::Zeroizing;

use super::{api::Api, output::Format};
use crate::{Failure, connection::ServerOptions, token::MAX_SECRET};

/// What a command works with, and the flags that it shares with others.
pub struct Context<'a> {
    /// How to reach a server.
    pub server: ServerOptions,
    /// How results are printed.
    pub format: Format,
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
    pub can_ask: bool,
}

impl Context<'_> {
    /// The server that was named.
    ///
    /// # Errors
    /// A setting that cannot be used.
    pub fn api(&self) -> Result<Api, Failure> {
        Api::new(&self.server, self.environment)
    }

    /// Writes to standard output.
    ///
    /// # Errors
    /// Nobody reads it any more.
    pub fn print(&mut self, text: &str) -> Result<(), Failure> {
        self.out
            .write_all(text.as_bytes())
            .map_err(|_| Failure::Quiet(1))
    }

    /// Something that nobody else should read: the argument, or what a person types unseen. `-`, or nobody to ask: standard input.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn secret(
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
    pub fn complain(&mut self, line: &str) {
        // There is nowhere else to say it.
        let _ = writeln!(self.err, "{line}");
    }
}
