//! Runs command-line clients against a node: `strongroom`, the real `bao`, and Python with hvac.

use std::{
    io::Write,
    path::Path,
    process::{Command, Stdio},
};

use serde_json::Value;

/// The timeout of a command in seconds. A command that exceeds it is killed and counts as failed.
const LIMIT: &str = "60";

/// The output and exit code of a command.
#[derive(Clone, Debug)]
pub struct Output {
    /// The command, for messages.
    pub command: String,
    /// The exit code: 124 after a timeout, -1 if a signal killed the command.
    pub code: i32,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Output {
    /// Asserts that the command exited with `code`, and returns `self`.
    ///
    /// # Panics
    /// On any other exit code. The message includes the command's output.
    #[must_use]
    #[track_caller]
    pub fn expect(self, code: i32) -> Self {
        assert_eq!(
            self.code, code,
            "exit code of `{}`\n{}\n{}",
            self.command, self.stdout, self.stderr
        );
        self
    }

    /// Asserts that the command succeeded, and returns `self`.
    ///
    /// # Panics
    /// If the command failed.
    #[track_caller]
    #[must_use]
    pub fn ok(self) -> Self {
        self.expect(0)
    }

    /// Standard output as JSON.
    ///
    /// # Panics
    /// If the output is not valid JSON.
    #[must_use]
    #[track_caller]
    pub fn json(&self) -> Value {
        let parsed = serde_json::from_str(&self.stdout);
        parsed.unwrap_or_else(|error| {
            panic!(
                "`{}` printed no JSON: {error}\n{}\n{}",
                self.command, self.stdout, self.stderr
            )
        })
    }

    /// Both outputs, for searching.
    #[must_use]
    pub fn all(&self) -> String {
        format!("{}\n{}", self.stdout, self.stderr)
    }
}

/// Creates a command without the inherited environment variables that could point it to another
/// server.
#[must_use]
pub fn clean(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["VAULT_", "BAO_", "STRONGROOM_", "SOFTHSM2_"]
            .iter()
            .any(|prefix| text.starts_with(prefix))
        {
            command.env_remove(&name);
        }
    }
    command
}

/// Runs `command` to completion with `stdin` as its input, under a timeout.
///
/// # Panics
/// If it cannot be started.
#[must_use]
pub fn run(command: &Command, stdin: &str) -> Output {
    let mut bounded = Command::new("timeout");
    bounded
        .arg("-k")
        .arg("5")
        .arg(LIMIT)
        .arg(command.get_program())
        .args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => bounded.env(name, value),
            None => bounded.env_remove(name),
        };
    }
    if let Some(dir) = command.get_current_dir() {
        bounded.current_dir(dir);
    }

    let child = bounded
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = child.unwrap_or_else(|error| panic!("{bounded:?}: {error}"));
    if let Some(mut input) = child.stdin.take() {
        // The write fails if the command closes its input without reading it, which is harmless.
        let _ = input.write_all(stdin.as_bytes());
    }
    let output = child.wait_with_output().expect("waiting for a command");

    let words: Vec<_> = command
        .get_args()
        .map(|arg| arg.to_string_lossy().into_owned())
        .collect();
    let program = Path::new(command.get_program())
        .file_name()
        .unwrap_or_default();
    Output {
        command: format!("{} {}", program.to_string_lossy(), words.join(" ")),
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}
