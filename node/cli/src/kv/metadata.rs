//! The `kv metadata` commands, for KV version 2.

use clap::{Args, Subcommand};
use http::Method;
use serde::Serialize;
use serde_json::{Map, Value};

use super::{
    KvPathArgs, KvSecretLocation, not_found_error, path_heading, read_secret, render_section,
};
use crate::{
    CliError, CommandContext,
    api::CliClient,
    flag_values::{parse_key_value, validate_duration},
    logical::{print_delete_result, print_write_result},
    options::{RunCommand, WithFormat, WithServer, flags_to_body},
    output::OutputFormat,
    response,
};

/// `kv metadata …`.
#[derive(Subcommand)]
pub enum KvMetadataCommand {
    /// Permanently delete a secret's metadata and all its versions.
    Delete(WithServer<KvMetadataDeleteCommand>),
    /// Print a secret's metadata and version history.
    Get(WithServer<WithFormat<KvMetadataGetCommand>>),
    /// Update individual metadata fields of a secret.
    ///
    /// Omitted fields are unchanged.
    #[command(
        after_help = "Example:\n  $ strongroom kv metadata patch -mount=kv -custom-metadata=owner=ops app"
    )]
    Patch(WithServer<WithFormat<KvMetadataPatchCommand>>),
    /// Create or update a secret's metadata.
    #[command(
        after_help = "Example:\n  $ strongroom kv metadata put -mount=kv -max-versions=5 -delete-version-after=3h25m19s app"
    )]
    Put(WithServer<WithFormat<KvMetadataPutCommand>>),
}

impl RunCommand for KvMetadataCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        match self {
            Self::Delete(command) => command.run(cx),
            Self::Get(command) => command.run(cx),
            Self::Patch(command) => command.run(cx),
            Self::Put(command) => command.run(cx),
        }
    }
}

/// Returns a client and the API path of a secret's metadata.
fn resolve_metadata_path(
    cx: &CommandContext<'_>,
    path_args: &KvPathArgs,
) -> Result<(CliClient, String), CliError> {
    let mut api = cx.api()?;
    let location: KvSecretLocation = path_args.locate(&mut api)?;
    if !location.is_versioned {
        return Err(CliError::Local(
            "Metadata not supported on KV Version 1".to_owned(),
        ));
    }
    Ok((api, location.api_path("metadata")))
}

/// `kv metadata delete`.
#[derive(Args)]
pub struct KvMetadataDeleteCommand {
    #[command(flatten)]
    path_args: KvPathArgs,
}

impl RunCommand for KvMetadataDeleteCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let (mut api, path) = resolve_metadata_path(cx, &self.path_args)?;
        let response = api.call(Method::DELETE, &path, None);
        print_delete_result(cx, &path, response)
    }
}

/// `kv metadata get`.
#[derive(Args)]
pub struct KvMetadataGetCommand {
    #[command(flatten)]
    path_args: KvPathArgs,
}

impl RunCommand for KvMetadataGetCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let (mut api, path) = resolve_metadata_path(cx, &self.path_args)?;
        let mut response =
            read_secret(&mut api, &path, None)?.ok_or_else(|| not_found_error(&path))?;
        if cx.format != OutputFormat::Table {
            return response::print(cx, &response);
        }

        response::print_warnings(cx, &response);
        let metadata = response.get_mut("data").and_then(Value::as_object_mut);
        let mut metadata = metadata.map(std::mem::take).unwrap_or_default();
        let versions = metadata.remove("versions");
        let mut text = path_heading("Metadata Path", &path);
        text.push_str(&render_section("Metadata", &Value::Object(metadata)));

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
            text.push_str(&render_section(&format!("Version {number}"), version));
        }
        cx.print(&text)
    }
}

/// The flags of `kv metadata put` and `kv metadata patch`, serialized as the request body.
#[derive(Args, Serialize)]
struct KvMetadataArgs {
    /// Require check-and-set (-cas) for every write to the secret.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    cas_required: Option<bool>,
    /// Time after which a new version is deleted [default: the mount's setting].
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    delete_version_after: Option<String>,
    /// Number of versions to keep [default: the mount's setting].
    #[arg(long, value_name = "NUMBER")]
    max_versions: Option<u64>,
    /// Custom metadata to set; can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    #[serde(skip)]
    custom_metadata: Vec<(String, String)>,
}

impl KvMetadataArgs {
    /// Builds the request body. `removed_keys` are the custom metadata keys to remove, which are
    /// sent as null.
    fn into_body(self, removed_keys: Vec<String>) -> Value {
        let mut body = flags_to_body(&self);
        let custom = self.custom_metadata.into_iter();
        let mut custom: Map<String, Value> = custom
            .map(|(name, value)| (name, Value::from(value)))
            .collect();
        custom.extend(removed_keys.into_iter().map(|name| (name, Value::Null)));
        if !custom.is_empty()
            && let Some(body) = body.as_object_mut()
        {
            body.insert("custom_metadata".to_owned(), Value::Object(custom));
        }
        body
    }
}

/// `kv metadata put`.
#[derive(Args)]
pub struct KvMetadataPutCommand {
    #[command(flatten)]
    settings: KvMetadataArgs,
    #[command(flatten)]
    path_args: KvPathArgs,
}

impl RunCommand for KvMetadataPutCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let (mut api, path) = resolve_metadata_path(cx, &self.path_args)?;
        let response = api.call(
            Method::PUT,
            &path,
            Some(&self.settings.into_body(Vec::new())),
        );
        print_write_result(cx, &path, response)
    }
}

/// `kv metadata patch`.
#[derive(Args)]
pub struct KvMetadataPatchCommand {
    #[command(flatten)]
    settings: KvMetadataArgs,
    /// Custom metadata key to remove; can be repeated.
    #[arg(long, value_name = "KEY")]
    remove_custom_metadata: Vec<String>,
    #[command(flatten)]
    path_args: KvPathArgs,
}

impl RunCommand for KvMetadataPatchCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let (mut api, path) = resolve_metadata_path(cx, &self.path_args)?;
        let body = self.settings.into_body(self.remove_custom_metadata);
        let response = api.call(Method::PATCH, &path, Some(&body));
        print_write_result(cx, &path, response)
    }
}
