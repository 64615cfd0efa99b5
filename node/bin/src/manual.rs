//! `completion` and `man`: generates shell completions and manual pages.

use std::{fs, path::PathBuf};

use clap::{Args, Command, ValueEnum};
use clap_complete::{generate, shells};
use strongroom_cli::{CliError, CommandContext, flag_syntax::to_single_dash};

use crate::version::VERSION_LINE;

/// The shells for which a completion script can be generated.
#[derive(Clone, Copy, ValueEnum)]
enum Shell {
    Bash,
    Fish,
    Zsh,
}

/// `completion`.
#[derive(Args)]
pub(crate) struct CompletionCommand {
    /// Shell to generate the completion script for.
    #[arg(value_enum)]
    shell: Shell,
}

impl CompletionCommand {
    pub(crate) fn script(&self, mut commands: Command) -> String {
        let name = commands.get_name().to_owned();
        let mut script = Vec::new();
        match self.shell {
            Shell::Bash => generate(shells::Bash, &mut commands, name, &mut script),
            Shell::Fish => generate(shells::Fish, &mut commands, name, &mut script),
            Shell::Zsh => generate(shells::Zsh, &mut commands, name, &mut script),
        }
        let script = String::from_utf8_lossy(&script);
        match self.shell {
            Shell::Bash | Shell::Zsh => to_single_dash(&script),
            Shell::Fish => script.lines().map(with_single_dash_options).collect(),
        }
    }
}

/// Turns a long option into what fish calls an old-style option: a long one with a single dash.
fn with_single_dash_options(line: &str) -> String {
    if line.starts_with("complete ") {
        format!("{}\n", line.replacen(" -l ", " -o ", 1))
    } else {
        format!("{line}\n")
    }
}

/// `man`.
#[derive(Args)]
pub(crate) struct ManCommand {
    /// Directory to write the pages to, such as /usr/local/share/man/man1.
    directory: PathBuf,
}

impl ManCommand {
    pub(crate) fn write(
        self,
        commands: Command,
        cx: &mut CommandContext<'_>,
    ) -> Result<(), CliError> {
        let pages = render_pages(commands);
        for (name, text) in &pages {
            let path = self.directory.join(name);
            fs::write(&path, text).map_err(|error| {
                CliError::Local(format!("writing {} failed: {error}", path.display()))
            })?;
        }
        let count = pages.len();
        let directory = self.directory.display();
        cx.print(&format!("Success! Wrote {count} pages to: {directory}\n"))
    }
}

/// Returns the file name and text of every page.
fn render_pages(mut commands: Command) -> Vec<(String, String)> {
    commands.build();
    let mut pages = Vec::new();
    let mut pending = vec![commands];
    while let Some(command) = pending.pop() {
        let subcommands = command
            .get_subcommands()
            .filter(|subcommand| !subcommand.is_hide_set());
        pending.extend(subcommands.cloned());
        let page = clap_mangen::Man::new(command).source(VERSION_LINE);
        let mut text = Vec::new();
        // Writing to a `Vec` cannot fail.
        let _ = page.render(&mut text);
        let text = String::from_utf8_lossy(&text).replace(r"\-\-", r"\-");
        pages.push((page.get_filename(), text));
    }
    pages
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::clap_command;

    #[test]
    fn flags_have_one_dash() {
        for (shell, wanted) in [
            (Shell::Bash, "-output-curl-string"),
            (Shell::Fish, "-o output-curl-string"),
            (Shell::Zsh, "'-output-curl-string["),
        ] {
            let script = CompletionCommand { shell }.script(clap_command());
            assert!(script.contains(wanted));
            assert!(!script.contains("--output-curl-string"));
        }
        let pages = render_pages(clap_command());
        let (_, text) = pages
            .iter()
            .find(|(name, _)| name == "strongroom-kv-metadata-get.1")
            .unwrap();
        assert!(
            text.contains(r"\-output\-curl\-string") && !text.contains(r"\-\-"),
            "{text}"
        );
        assert!(!pages.iter().any(|(name, _)| name.contains("events")));
    }
}
