//! The `kv delete`, `undelete`, `destroy` and `rollback` commands, which act on versions of a
//! secret.

use clap::Args;
use http::Method;
use serde_json::{Value, json};

use super::{KvPathArgs, not_found_error, read_secret, write_body};
use crate::{
    CliError, CommandContext,
    logical::{self, print_delete_result},
    options::RunCommand,
    response,
};

/// `kv delete`.
#[derive(Args)]
pub struct KvDeleteCommand {
    /// Versions to delete, such as 1,2 [default: the latest].
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',')]
    versions: Vec<u64>,
    #[command(flatten)]
    path_args: KvPathArgs,
}

impl RunCommand for KvDeleteCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut api = cx.api()?;
        let location = self.path_args.locate(&mut api)?;
        let path = location.api_path("data");
        let response = if self.versions.is_empty() || !location.is_versioned {
            api.call(Method::DELETE, &path, None)
        } else {
            api.call(
                Method::PUT,
                &location.api_path("delete"),
                Some(&versions_body(&self.versions)),
            )
        };
        let context = format!("Error deleting {}", location.display_path);
        let response =
            logical::accept_held(response).map_err(|error| error.with_context(&context))?;
        print_delete_result(cx, &path, Ok(response))
    }
}

/// Builds a request body with the version numbers as strings, as Vault's client sends them.
fn versions_body(versions: &[u64]) -> Value {
    let versions: Vec<String> = versions.iter().map(u64::to_string).collect();
    json!({ "versions": versions })
}

/// The arguments of `kv undelete` and `kv destroy`: a secret and its version numbers.
#[derive(Args)]
struct KvVersionsArgs {
    /// Comma-separated version numbers, such as 1,2.
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',', required = true)]
    versions: Vec<u64>,
    #[command(flatten)]
    path_args: KvPathArgs,
}

impl KvVersionsArgs {
    fn send(
        &self,
        cx: &mut CommandContext<'_>,
        prefix: &str,
        operation_name: &str,
    ) -> Result<(), CliError> {
        let mut api = cx.api()?;
        let location = self.path_args.locate(&mut api)?;
        if !location.is_versioned {
            return Err(CliError::Local(format!(
                "{operation_name} not supported on KV Version 1"
            )));
        }
        let path = location.api_path(prefix);
        let response = api.call(Method::PUT, &path, Some(&versions_body(&self.versions)));
        logical::print_write_result(cx, &path, response)
    }
}

/// `kv undelete`.
#[derive(Args)]
pub struct KvUndeleteCommand {
    #[command(flatten)]
    args: KvVersionsArgs,
}

impl RunCommand for KvUndeleteCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        self.args.send(cx, "undelete", "Undelete")
    }
}

/// `kv destroy`.
#[derive(Args)]
pub struct KvDestroyCommand {
    #[command(flatten)]
    args: KvVersionsArgs,
}

impl RunCommand for KvDestroyCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        self.args.send(cx, "destroy", "Destroy")
    }
}

/// `kv rollback`.
#[derive(Args)]
pub struct KvRollbackCommand {
    /// Version to restore.
    #[arg(long, value_name = "NUMBER")]
    version: u64,
    #[command(flatten)]
    path_args: KvPathArgs,
}

impl RunCommand for KvRollbackCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut api = cx.api()?;
        let location = self.path_args.locate(&mut api)?;
        if !location.is_versioned {
            return Err(CliError::Remote(
                "kv rollback needs a KV version 2 mount".to_owned(),
            ));
        }

        let path = location.api_path("data");
        let latest = read_secret(&mut api, &path, None)?.ok_or_else(|| not_found_error(&path))?;
        let target_version = read_secret(&mut api, &path, Some(self.version))?
            .ok_or_else(|| not_found_error(&path))?;
        let Some(data) = target_version
            .pointer("/data/data")
            .and_then(Value::as_object)
        else {
            let destroyed =
                target_version.pointer("/data/metadata/destroyed") == Some(&Value::Bool(true));
            let state = if destroyed { "destroyed" } else { "deleted" };
            return Err(CliError::Remote(format!(
                "That version was {state}, so it cannot be restored by a rollback"
            )));
        };

        let cas = latest
            .pointer("/data/metadata/version")
            .and_then(Value::as_i64);
        let response = api
            .call(Method::PUT, &path, Some(&write_body(data, cas)))
            .map_err(|error| error.with_context(&format!("Error writing data to {path}")))?;
        response::print(cx, &response.unwrap_or_default())
    }
}
