//! The client of `deploy/launcher/serve.py`, which creates certificates, tokens and configurations,
//! defines the commands of nodes and HAProxy, and initializes clusters.
//!
//! Invariants
//! - A call never waits for another: it starts a new Python process if none is idle.
//! - The Python processes exit with this process, which closes their input.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Mutex,
};

use serde_json::{Value, json};

use crate::{
    cli,
    machine::{in_repository, program},
};

static IDLE: Mutex<Vec<Child>> = Mutex::new(Vec::new());

/// Calls `function` of `serve.py` with the named `arguments`, and returns its result.
///
/// # Panics
/// If the function fails or Python exits.
#[track_caller]
pub(crate) fn call(function: &str, arguments: &Value) -> Value {
    let idle = IDLE.lock().expect("idle launchers").pop();
    let mut python = idle.unwrap_or_else(start);
    let Some(mut response) = exchange(&mut python, &json!([function, arguments])) else {
        let output = python.wait_with_output().expect("waiting for Python");
        let stderr = String::from_utf8_lossy(&output.stderr);
        panic!("launcher: {function}: {}\n{stderr}", output.status);
    };
    IDLE.lock().expect("idle launchers").push(python);
    if let Some(error) = response["error"].as_str() {
        panic!("launcher: {function}: {error}");
    }
    response["result"].take()
}

/// The command for the `argv` and `env` that a function has returned. `program` creates the command
/// for the first word.
pub(crate) fn command(result: &Value, program: impl FnOnce(&Path) -> Command) -> Command {
    let argv = result["argv"].as_array().expect("arguments");
    let env = result["env"].as_object().expect("an environment");
    let mut command = program(Path::new(text(&argv[0])));
    command.args(argv[1..].iter().map(text));
    command.envs(env.iter().map(|(name, value)| (name, text(value))));
    command
}

/// A string that a function has returned.
pub(crate) fn text(result: &Value) -> &str {
    result.as_str().expect("a string from the launcher")
}

fn start() -> Child {
    // A `python3` in PATH may be a version manager's shim, which is slow to start.
    let system = Some(PathBuf::from("/usr/bin/python3")).filter(|path| path.exists());
    let python = system.unwrap_or_else(|| program("python3", "python3"));
    // Standard error is not inherited, because nextest waits until a test's output is closed.
    cli::clean(&python)
        .arg("-BIS")
        .arg(in_repository("deploy/launcher/serve.py"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("starting {}: {error}", python.display()))
}

fn exchange(python: &mut Child, request: &Value) -> Option<Value> {
    let (input, output) = (python.stdin.as_mut()?, python.stdout.as_mut()?);
    input.write_all(format!("{request}\n").as_bytes()).ok()?;
    // Nothing follows the response, so dropping the buffer loses nothing.
    let response = BufReader::new(output).lines().next()?.ok()?;
    serde_json::from_str(&response).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "launcher: certificates: Error: openssl failed")]
    #[ignore = "needs Python"]
    fn a_failure_names_the_function_and_the_cause() {
        let dir = tempfile::tempdir().unwrap();
        let arguments = json!({"directory": dir.path(), "addresses": ["not-an-address"]});
        call("certificates", &arguments);
    }
}
