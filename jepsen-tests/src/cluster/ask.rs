//! Sends requests to the nodes of a cluster, over HTTP or through command-line clients.

use std::{path::Path, process::Command};

use serde_json::json;

use super::Cluster;
use crate::{
    cli::{self, Output},
    client::{Client, Response, Session},
    machine,
};

impl Cluster {
    /// A client without a token.
    #[must_use]
    pub fn anonymous(&self, number: usize) -> Client {
        Client::new(self.api_socket(number), self.tls.client.clone())
    }

    /// A client with the root token.
    ///
    /// # Panics
    /// Before init.
    #[must_use]
    pub fn client(&self, number: usize) -> Client {
        self.anonymous(number)
            .with_token(self.root_token().expect("an initialised cluster"))
    }

    /// Mounts a KV engine.
    ///
    /// # Panics
    /// If that is refused.
    #[track_caller]
    pub fn mount_kv(&self, path: &str, seal_wrap: bool) {
        let body = json!({"type": "kv", "seal_wrap": seal_wrap});
        let answer = self.client(1).put(&format!("sys/mounts/{path}"), &body);
        // Without an HSM, the status is 200 because the response has a warning.
        assert!(matches!(answer.status, 200 | 204), "{}", answer.text());
    }

    /// Runs `strongroom ARGS…` against a node.
    #[must_use]
    pub fn strongroom(&self, number: usize, args: &[&str]) -> Output {
        self.strongroom_stdin(number, args, "")
    }

    /// As [`Cluster::strongroom`], with `stdin` as the standard input.
    #[must_use]
    pub fn strongroom_stdin(&self, number: usize, args: &[&str], stdin: &str) -> Output {
        cli::run(&self.strongroom_command(number, args), stdin)
    }

    /// The command that [`Cluster::strongroom`] runs.
    #[must_use]
    pub fn strongroom_command(&self, number: usize, args: &[&str]) -> Command {
        self.command(&self.binary, "STRONGROOM", number, args)
    }

    /// Runs `bao ARGS…` against a node.
    #[must_use]
    pub fn bao(&self, number: usize, args: &[&str]) -> Output {
        cli::run(&self.command(&machine::bao(), "BAO", number, args), "")
    }

    /// Runs a Python script with hvac against a node (`VAULT_ADDR`, `VAULT_TOKEN`, `VAULT_CACERT`).
    #[must_use]
    pub fn python(&self, number: usize, script: &Path) -> Output {
        let script = script.display().to_string();
        let command = self.command(&machine::python(), "VAULT", number, &[&script]);
        cli::run(&command, "")
    }

    fn command(&self, program: &Path, prefix: &str, number: usize, args: &[&str]) -> Command {
        let mut command = cli::clean(program);
        command.args(args).env("HOME", self.home());
        command.env(format!("{prefix}_ADDR"), self.url(number));
        command.env(format!("{prefix}_CACERT"), &self.tls.ca_file);
        if let Some(token) = self.root_token() {
            command.env(format!("{prefix}_TOKEN"), token);
        }
        command
    }
}

/// Writes a KV value through any node, for tests that only need some data.
///
/// # Panics
/// If it is not acknowledged.
#[track_caller]
pub fn write(client: &Client, path: &str, value: &str) {
    let _: Response = client.put(path, &json!({ "value": value })).expect(204);
}

/// Reads a value that [`write()`] stored. Returns `None` if there is none.
///
/// # Panics
/// If the status is neither 200 nor 404.
#[must_use]
#[track_caller]
pub fn read(client: &Client, path: &str) -> Option<String> {
    let answer = client.get(path);
    match answer.status {
        404 => None,
        _ => answer.expect(200).json()["data"]["value"]
            .as_str()
            .map(str::to_owned),
    }
}

/// As [`write()`] for each path and value, on one connection.
///
/// # Panics
/// If a write is not acknowledged.
#[track_caller]
pub fn write_all(client: &Client, values: impl IntoIterator<Item = (String, String)>) {
    let mut session = Session::new(client.clone());
    for (path, value) in values {
        let _: Response = session
            .must("PUT", &path, Some(&json!({ "value": value })))
            .expect(204);
    }
}

/// Reads each path on one connection.
///
/// # Panics
/// If a path does not have its value.
#[track_caller]
pub fn assert_stored(client: &Client, values: impl IntoIterator<Item = (String, String)>) {
    let mut session = Session::new(client.clone());
    for (path, value) in values {
        let response = session.must("GET", &path, None);
        let place = format!("{path} at {}", client.addr());
        assert_eq!(response.status, 200, "{place}: {}", response.text());
        assert_eq!(response.json()["data"]["value"], value, "{place}");
    }
}
