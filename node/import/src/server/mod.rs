//! Reads a running Vault or OpenBao server through `sys/raw`, which returns decrypted records. This
//! works with every storage backend and seal, and needs none of the source's keys.
//!
//! In: connections to the source. Out: a [`SourceSnapshot`].
//!
//! A *pass* lists all records, and then reads those that the import needs. Passes are not atomic,
//! so they are repeated until two in a row agree.
//!
//! Invariants
//! - Only `GET` requests are sent, and at most one at a time on each connection.
//! - A record that is needed and cannot be read stops the import, unless the operator has named it.
//! - The source's root key and keyring are never requested.
//! - Values reach the disk only under a key that this process generates and never stores.

mod api;
mod changes;
mod copy;
mod enterprise;
mod mount_index;
mod pass;
#[cfg(test)]
mod tests;
mod workers;

use std::time::Duration;

pub use self::api::{SourceConnection, SourceConnectionError};
use self::{
    api::{SourceApi, SourceHealth},
    changes::PassDifference,
    copy::SourceCopy,
    mount_index::MountIndex,
    pass::Pass,
};
use crate::{
    FindingEffect, ImportError, SourceProduct, SourceSnapshot,
    snapshot::version::{self, SourceVersion},
    source::{SourceOrigin, storage_finding},
};

/// The pause before each pass after the first, in seconds.
const PAUSES_SECS: [u64; 4] = [0, 1, 2, 4];
/// The maximum number of records that an error or a report names as changing.
const MAX_NAMED_CHANGES: usize = 10;

/// The operator's options for reading a server.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SourceServerOptions {
    /// Continues with the second pass even if it differs from the first, and reports that.
    pub allow_changes: bool,
    /// The storage paths to leave out. One that ends with a slash stands for all records below it.
    pub skipped_paths: Vec<String>,
}

/// Receives the name of a stage, the work that is done, and the stage's total.
pub type SourceServerProgressFn<'a> = dyn FnMut(&str, u64, u64) + 'a;

/// Reads all records, with one thread for each of `connections`. Returns them with their SHA-256,
/// in hexadecimal. `now_ms` is used if the source does not tell its time.
pub fn read(
    connections: Vec<Box<dyn SourceConnection>>,
    options: &SourceServerOptions,
    now_ms: &dyn Fn() -> u64,
    progress: &mut SourceServerProgressFn<'_>,
) -> Result<(SourceSnapshot, String), ImportError> {
    let mut apis = connections.into_iter().map(SourceApi::new);
    let too_few = || ImportError::Source("reading a server needs two connections".to_owned());
    let mut api = apis.next().ok_or_else(too_few)?;
    let mut readers: Vec<_> = apis.collect();
    if readers.is_empty() {
        return Err(too_few());
    }

    let health = api.first_health()?;
    let version = identify(&mut api, &health)?;
    let reports_enterprise = health.is_enterprise();
    if reports_enterprise {
        // A locked namespace or a missing capability then shows before the long part.
        enterprise::list_namespaces(&mut api)?;
    }

    let mut copy = SourceCopy::new()?;
    let mut pass = Pass::new(version.product, &options.skipped_paths);
    let mut difference = PassDifference::default();
    let mut source_ms = 0;
    for (index, pause_secs) in [0].into_iter().chain(PAUSES_SECS).enumerate() {
        require_current_data(&mut readers, version.product)?;
        api.wait(Duration::from_secs(pause_secs));
        let changes = pass.run(index + 1, &mut readers, &mut copy, progress)?;
        source_ms = api.health()?.time_ms().unwrap_or_else(now_ms);
        if index > 0 {
            difference = PassDifference::new(changes, &mut copy, source_ms)?;
            if difference.changed_paths.is_empty() || options.allow_changes {
                break;
            }
        }
    }
    require_current_data(&mut readers, version.product)?;

    let mut findings = pass.findings();
    let may_differ = !findings.is_empty() || !difference.changed_paths.is_empty();
    findings.extend(version.finding);
    if !difference.changed_paths.is_empty() {
        let names = name_changes(&difference.changed_paths, &mut copy)?;
        if !options.allow_changes {
            return Err(keeps_changing(&names));
        }
        let reason = "this changed while the source was read, so the copy may be inconsistent; \
                      block the source's clients before the cut-over";
        let finding = |name: &String| storage_finding(FindingEffect::NotImported, name, reason);
        findings.extend(names.iter().map(finding));
    }
    let sha256 = copy.sha256()?;
    difference.keep_ended_tokens(&mut copy)?;

    let mut origin = SourceOrigin::Server;
    if reports_enterprise
        || (version.product == SourceProduct::Vault && enterprise::has_records(&copy))
    {
        let namespaces = enterprise::list_namespaces(&mut api)?;
        let namespace_by_identity_id =
            enterprise::rearrange(&mut copy, &namespaces, &mut findings)?;
        origin = SourceOrigin::EnterpriseServer {
            namespace_by_identity_id,
        };
    }

    let mut source = copy.into_snapshot(version.product, version.number)?;
    source.saved_ms = Some(source_ms);
    source.origin = origin;
    source.may_differ = may_differ;
    source.findings = findings;
    Ok((source, sha256))
}

fn identify(api: &mut SourceApi, health: &SourceHealth) -> Result<SourceVersion, ImportError> {
    let mut paths = Vec::new();
    for folder in ["core/", version::VERSIONS_PREFIX] {
        let names = api.list(folder)?.require(folder)?.unwrap_or_default();
        paths.extend(names.iter().map(|name| [folder, name].concat()));
    }
    let paths = paths.iter().map(String::as_str);
    version::identify(paths, health.is_enterprise(), &mut |path| {
        Ok(api.read(path)?.require(path)?.unwrap_or_default())
    })
}

/// Fails if a node responds from its own copy of the data, because two passes would agree on a copy
/// that is outdated. Vault's other standbys forward every request. Each connection asks, since a
/// load balancer may lead them to different nodes.
fn require_current_data(apis: &mut [SourceApi], product: SourceProduct) -> Result<(), ImportError> {
    for api in apis {
        let health = api.health()?;
        if health.performance_standby || (health.standby && product == SourceProduct::OpenBao) {
            let leader = api.leader_address()?;
            let leader = leader.map_or_else(String::new, |address| format!(", {address:?}"));
            return Err(ImportError::Source(format!(
                "this node is a standby that serves reads from its own data, which may be \
                 outdated; run the command with the address of the active node{leader}"
            )));
        }
    }
    Ok(())
}

fn name_changes(paths: &[Box<str>], copy: &mut SourceCopy) -> Result<Vec<String>, ImportError> {
    let mounts = MountIndex::read(copy)?;
    // One record of each folder comes first, so that many new tokens do not hide a secret.
    let mut by_folder: Vec<_> = paths
        .chunk_by(|left, right| left.split('/').take(2).eq(right.split('/').take(2)))
        .flat_map(|same_folder| same_folder.iter().enumerate())
        .collect();
    by_folder.sort_unstable();
    let named = by_folder.iter().take(MAX_NAMED_CHANGES);
    let mut names: Vec<_> = named.map(|(_, path)| mounts.describe(path)).collect();
    if paths.len() > MAX_NAMED_CHANGES {
        names.push(format!("{} more records", paths.len() - MAX_NAMED_CHANGES));
    }
    Ok(names)
}

fn keeps_changing(names: &[String]) -> ImportError {
    ImportError::Source(format!(
        "the source keeps changing: it was read {} times, and the last two passes differ in\n  {}\n\
         Block its clients and run the command again. For a rehearsal, add -allow-changes.",
        PAUSES_SECS.len() + 1,
        names.join("\n  ")
    ))
}
