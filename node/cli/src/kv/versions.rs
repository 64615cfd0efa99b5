//! `kv delete|undelete|destroy|rollback`: what happens to versions.

use clap::Args;
use http::Method;
use serde_json::{Value, json};

use super::{Named, nothing_at, read, version};
use crate::{
    Context, Failure,
    logical::{self, deleted},
    options::Run,
    secret,
};

/// `kv delete`.
#[derive(Args)]
pub struct Delete {
    /// Versions to delete, such as 1,2 [default: the latest].
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',')]
    versions: Vec<u64>,
    #[command(flatten)]
    named: Named,
}

impl Run for Delete {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let mut api = cx.api()?;
        let place = self.named.locate(&mut api)?;
        let path = place.path("data");
        let answer = if self.versions.is_empty() || !place.versioned {
            api.call(Method::DELETE, &path, None)
        } else {
            api.call(
                Method::PUT,
                &place.path("delete"),
                Some(&numbers(&self.versions)),
            )
        };
        let during = format!("Error deleting {}", place.shown);
        let answer = answer.map_err(|error| error.during(&during))?;
        deleted(cx, &path, Ok(answer))
    }
}

/// As Vault's client sends them.
fn numbers(versions: &[u64]) -> Value {
    let versions: Vec<String> = versions.iter().map(u64::to_string).collect();
    json!({ "versions": versions })
}

/// Versions of a secret.
#[derive(Args)]
struct Versions {
    /// Comma-separated version numbers, such as 1,2.
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',', required = true)]
    versions: Vec<u64>,
    #[command(flatten)]
    named: Named,
}

impl Versions {
    fn send(&self, cx: &mut Context<'_>, part: &str, name: &str) -> Result<(), Failure> {
        let mut api = cx.api()?;
        let place = self.named.locate(&mut api)?;
        if !place.versioned {
            return Err(Failure::Local(format!(
                "{name} not supported on KV Version 1"
            )));
        }
        let path = place.path(part);
        let answer = api.call(Method::PUT, &path, Some(&numbers(&self.versions)));
        logical::written(cx, &path, answer)
    }
}

/// `kv undelete`.
#[derive(Args)]
pub struct Undelete {
    #[command(flatten)]
    which: Versions,
}

impl Run for Undelete {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        self.which.send(cx, "undelete", "Undelete")
    }
}

/// `kv destroy`.
#[derive(Args)]
pub struct Destroy {
    #[command(flatten)]
    which: Versions,
}

impl Run for Destroy {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        self.which.send(cx, "destroy", "Destroy")
    }
}

/// `kv rollback`.
#[derive(Args)]
pub struct Rollback {
    /// Version to restore.
    #[arg(long, value_name = "NUMBER")]
    version: u64,
    #[command(flatten)]
    named: Named,
}

impl Run for Rollback {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let mut api = cx.api()?;
        let place = self.named.locate(&mut api)?;
        if !place.versioned {
            return Err(Failure::Remote(
                "kv rollback needs a KV version 2 mount".to_owned(),
            ));
        }
        let path = place.path("data");
        let newest = read(&mut api, &path, None)?.ok_or_else(|| nothing_at(&path))?;
        let old = read(&mut api, &path, Some(self.version))?.ok_or_else(|| nothing_at(&path))?;
        let Some(data) = old.pointer("/data/data").and_then(Value::as_object) else {
            let destroyed = old.pointer("/data/metadata/destroyed") == Some(&Value::Bool(true));
            let how = if destroyed { "destroyed" } else { "deleted" };
            return Err(Failure::Remote(format!(
                "That version was {how}, so it cannot be restored by a rollback"
            )));
        };
        let cas = newest
            .pointer("/data/metadata/version")
            .and_then(Value::as_i64);
        let written = api
            .call(Method::PUT, &path, Some(&version(data, cas)))
            .map_err(|error| error.during(&format!("Error writing data to {path}")))?;
        secret::print(cx, &written.unwrap_or_default())
    }
}
