//! `operator import -verify-against`: compares a running Vault or OpenBao with the cluster that its
//! data was imported into.
//!
//! Invariants
//! - The data of both servers is only read. Some `GET` requests issue credentials or generate keys,
//!   so only known endpoints are called, and only in a mount that has the same type on both servers.
//!   The one write tells the cluster the result, if its import needs a comparison.
//! - The report has paths, accessors, capabilities and the names of settings, but no value, and no
//!   key of a secret.
//! - What could not be read never counts as equal.

mod capabilities;
mod catalog;
mod fields;
mod mounts;
mod policies;
mod report;
mod servers;
mod source_acl;
mod tokens;

use http::Method;
use serde_json::{Value, json};

use self::{report::ComparisonReport, servers::ComparedServers};
use super::{
    server::MigrationSource,
    source_access::{self, SourceTlsFlags},
};
use crate::{CliError, CommandContext, api::CliClient};

/// Compares the source at `address` with the cluster of `cx`, and prints the report.
pub fn run(
    cx: &mut CommandContext<'_>,
    address: String,
    tls: SourceTlsFlags,
) -> Result<(), CliError> {
    let mut target = cx.api()?;
    if target.preview_only {
        let reason = "-verify-against does not support -output-curl-string or -output-policy";
        return Err(CliError::Local(reason.to_owned()));
    }
    let mut source = tls.client(cx, address, None)?;
    for api in [&mut source, &mut target] {
        api.clear_namespace();
        api.disable_wrapping();
        api.forbid_remote_cleartext();
    }
    let source_id = cluster_id(&source, "Error reaching the source")?;
    let target_id = cluster_id(&target, "Error reaching the target")?;
    if source.address() == target.address() || (source_id.is_some() && source_id == target_id) {
        return Err(CliError::Local(
            "The source and the target are the same cluster. Point VAULT_ADDR at the imported \
             cluster, and -verify-against at its source."
                .to_owned(),
        ));
    }
    let import_id = require_import(&mut target)?;
    source.set_token(source_access::read_token(cx)?);

    let mut servers = ComparedServers {
        source: MigrationSource::new(source),
        target: MigrationSource::named("target", target.try_clone()?),
        kv_data_folders: Vec::new(),
        report: ComparisonReport::default(),
    };
    let outcome = servers.compare_namespaces(cx);
    servers.report.finished = outcome.is_ok();
    servers.report.print(cx)?;
    outcome.map_err(|error| CliError::Remote(format!("Stopped: {error}")))?;
    let result = servers.report.to_exit_code();
    if let Some(id) = import_id {
        let body = json!({ "equal": result.is_ok() });
        let recorded = target.call(
            Method::POST,
            &format!("sys/import/comparison/{id}"),
            Some(&body),
        );
        recorded.map_err(|error| error.with_context("Error recording the comparison"))?;
    }
    result
}

/// Reads a server's cluster ID, without a token.
fn cluster_id(api: &CliClient, context: &str) -> Result<Option<Value>, CliError> {
    let mut api = api.try_clone()?;
    api.clear_token();
    let status = api.get("sys/seal-status");
    let status = status.map_err(|error| error.with_context(context))?;
    Ok(status.and_then(|status| status.get("cluster_id").cloned()))
}

/// Fails unless the cluster holds an import. Returns its ID if it needs a comparison.
fn require_import(target: &mut CliClient) -> Result<Option<String>, CliError> {
    let status = target.get("sys/import");
    let status =
        status.map_err(|error| error.with_context("Error reading the state of the import"))?;
    let status = status.unwrap_or_default();
    let text = |pointer| status.pointer(pointer).and_then(Value::as_str);
    let needs_verification = status.pointer("/data/needs_verification") == Some(&Value::Bool(true))
        || text("/data/verification_time").is_some();
    match text("/data/state") {
        Some("loaded") if needs_verification => Ok(text("/data/id").map(str::to_owned)),
        Some("loaded" | "active") => Ok(None),
        _ => Err(CliError::Remote(
            "The cluster holds no complete import to compare.".to_owned(),
        )),
    }
}
