//! `kv metadata …`.

use clap::{Args, Subcommand};
use http::Method;
use serde::Serialize;
use serde_json::{Map, Value};

use super::{Named, Place, nothing_at, path_heading, read, section};
use crate::{
    Context, Failure,
    api::Api,
    flag_values::{duration, key_value},
    logical::{deleted, written},
    options::{OnServer, Run, WithFormat, given},
    output::Format,
    secret,
};

/// `kv metadata …`.
#[derive(Subcommand)]
pub enum Metadata {
    /// Permanently delete a secret's metadata and all its versions.
    Delete(OnServer<Delete>),
    /// Print a secret's metadata and version history.
    Get(OnServer<WithFormat<Get>>),
    /// Update individual metadata fields of a secret.
    ///
    /// Omitted fields are unchanged.
    #[command(
        after_help = "Example:\n  $ strongroom kv metadata patch -mount=kv -custom-metadata=owner=ops app"
    )]
    Patch(OnServer<WithFormat<Patch>>),
    /// Create or update a secret's metadata.
    #[command(
        after_help = "Example:\n  $ strongroom kv metadata put -mount=kv -max-versions=5 -delete-version-after=3h25m19s app"
    )]
    Put(OnServer<WithFormat<Put>>),
}

impl Run for Metadata {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        match self {
            Self::Delete(command) => command.run(cx),
            Self::Get(command) => command.run(cx),
            Self::Patch(command) => command.run(cx),
            Self::Put(command) => command.run(cx),
        }
    }
}

/// The server, and the path of a secret's metadata.
fn locate(cx: &Context<'_>, named: &Named) -> Result<(Api, String), Failure> {
    let mut api = cx.api()?;
    let place: Place = named.locate(&mut api)?;
    if !place.versioned {
        return Err(Failure::Local(
            "Metadata not supported on KV Version 1".to_owned(),
        ));
    }
    Ok((api, place.path("metadata")))
}

/// `kv metadata delete`.
#[derive(Args)]
pub struct Delete {
    #[command(flatten)]
    named: Named,
}

impl Run for Delete {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let (mut api, path) = locate(cx, &self.named)?;
        let answer = api.call(Method::DELETE, &path, None);
        deleted(cx, &path, answer)
    }
}

/// `kv metadata get`.
#[derive(Args)]
pub struct Get {
    #[command(flatten)]
    named: Named,
}

impl Run for Get {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let (mut api, path) = locate(cx, &self.named)?;
        let mut answer = read(&mut api, &path, None)?.ok_or_else(|| nothing_at(&path))?;
        if cx.format != Format::Table {
            return secret::print(cx, &answer);
        }
        secret::print_warnings(cx, &answer);
        let metadata = answer.get_mut("data").and_then(Value::as_object_mut);
        let mut metadata = metadata.map(std::mem::take).unwrap_or_default();
        let versions = metadata.remove("versions");
        let mut text = path_heading("Metadata Path", &path);
        text.push_str(&section("Metadata", &Value::Object(metadata)));
        let mut versions: Vec<(u64, &Value)> = versions
            .as_ref()
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
            .filter_map(|(number, version)| Some((number.parse().ok()?, version)))
            .collect();
        versions.sort_by_key(|(number, _)| *number);
        for (number, version) in versions {
            text.push('\n');
            text.push_str(&section(&format!("Version {number}"), version));
        }
        cx.print(&text)
    }
}

/// Settings of a secret. Serialised they are the request's body.
#[derive(Args, Serialize)]
struct Settings {
    /// Require check-and-set (-cas) for every write to the secret.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    cas_required: Option<bool>,
    /// Time after which a new version is deleted [default: the mount's setting].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    delete_version_after: Option<String>,
    /// Number of versions to keep [default: the mount's setting].
    #[arg(long, value_name = "NUMBER")]
    max_versions: Option<u64>,
    /// Custom metadata to set; can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    #[serde(skip)]
    custom_metadata: Vec<(String, String)>,
}

impl Settings {
    /// `removed` are names of custom metadata that are to go.
    fn body(self, removed: Vec<String>) -> Value {
        let mut body = given(&self);
        let custom = self.custom_metadata.into_iter();
        let mut custom: Map<String, Value> = custom
            .map(|(name, value)| (name, Value::from(value)))
            .collect();
        custom.extend(removed.into_iter().map(|name| (name, Value::Null)));
        if let Some(body) = body.as_object_mut().filter(|_| !custom.is_empty()) {
            body.insert("custom_metadata".to_owned(), Value::Object(custom));
        }
        body
    }
}

/// `kv metadata put`.
#[derive(Args)]
pub struct Put {
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    named: Named,
}

impl Run for Put {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let (mut api, path) = locate(cx, &self.named)?;
        let answer = api.call(Method::PUT, &path, Some(&self.settings.body(Vec::new())));
        written(cx, &path, answer)
    }
}

/// `kv metadata patch`.
#[derive(Args)]
pub struct Patch {
    #[command(flatten)]
    settings: Settings,
    /// Custom metadata key to remove; can be repeated.
    #[arg(long, value_name = "KEY")]
    remove_custom_metadata: Vec<String>,
    #[command(flatten)]
    named: Named,
}

impl Run for Patch {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let (mut api, path) = locate(cx, &self.named)?;
        let body = self.settings.body(self.remove_custom_metadata);
        let answer = api.call(Method::PATCH, &path, Some(&body));
        written(cx, &path, answer)
    }
}
