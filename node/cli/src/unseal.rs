//! `operator unseal`: submits one unseal key share to one node.

use clap::Args;
use http::Method;
use serde_json::json;

use super::{CliError, CommandContext, options::RunCommand, status};

/// `operator unseal`.
#[derive(Args)]
pub struct OperatorUnsealCommand {
    /// Discard the unseal keys provided so far.
    #[arg(long)]
    reset: bool,
    /// Provide the key for a seal migration.
    #[arg(long)]
    migrate: bool,
    /// Unseal key share.
    key: Option<String>,
}

impl RunCommand for OperatorUnsealCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let body = if self.reset {
            json!({ "reset": true })
        } else {
            let key = cx
                .secret_or_prompt(self.key, "Unseal Key")
                .map_err(|error| CliError::Remote(format!("Error reading unseal key: {error}")))?;
            json!({ "key": key.trim(), "migrate": self.migrate })
        };
        let mut api = cx.api()?;
        let seal_status = api
            .call(Method::PUT, "sys/unseal", Some(&body))
            .map_err(|error| error.with_context("Error unsealing"))?
            .unwrap_or_default();
        status::print(cx, &mut api, &seal_status)
    }
}

#[cfg(test)]
mod tests {
    use std::{fmt, io};

    use strongroom_base::environment::Environment;

    use super::*;

    /// Records the prompt and then fails, so that the command stops before it reads from the
    /// terminal.
    struct PromptRecorder(String);

    impl io::Write for PromptRecorder {
        fn write_fmt(&mut self, text: fmt::Arguments<'_>) -> io::Result<()> {
            self.0 = text.to_string();
            Err(io::ErrorKind::BrokenPipe.into())
        }

        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn the_prompt_says_once_that_the_key_is_hidden() {
        let environment = Environment::from_pairs(&[]);
        let (mut input, mut out) = (io::empty(), io::sink());
        let mut prompt = PromptRecorder(String::new());
        let mut cx = CommandContext::for_test(&environment, &mut input, &mut out, &mut prompt);
        cx.can_prompt = true;
        let command = OperatorUnsealCommand {
            reset: false,
            migrate: false,
            key: None,
        };
        assert!(command.run(&mut cx).is_err());
        assert_eq!(prompt.0, "Unseal Key (will be hidden): ");
    }
}
