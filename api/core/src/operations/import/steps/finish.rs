//! The last command of an import, which enables its audit devices and lets the cluster serve
//! clients.
//!
//! In the progress record, `offset` counts the stored items of a batch that is only partly stored.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use serde::Deserialize;
use strongroom_kit::Failure;
use tokio::time::{Instant, timeout_at};

use super::{
    progress::{ImportProgress, PendingDevice},
    put_setting,
};
use crate::{
    audit::{AuditDeviceRecord, AuditTable, AuditedHeader, MAX_HEADERS, NodeAuditConfig},
    state::{
        core::Core,
        effective_policies,
        import_state::{ImportPhase, ImportState},
        mounts::MountTable,
    },
    storage::Batch,
};

/// The total time for testing all devices, so that the request finishes before its deadline.
const DEVICE_TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The body of the request that would enable a device.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ImportedDeviceSettings {
    r#type: String,
    description: String,
    local: bool,
    options: Option<BTreeMap<String, String>>,
}

/// The results of [`test_devices`] on the other nodes.
#[derive(Default)]
pub(crate) struct PeerDeviceTestResults {
    /// The error of each device that fails on some node, by device path.
    pub(crate) failures: BTreeMap<String, String>,
    /// Names of the nodes that did not respond.
    pub(crate) untested_nodes: Vec<String>,
}

/// Tests the audit devices of the import in progress on this node. Returns the errors by device
/// path.
pub(crate) async fn test_devices(
    core: &Core,
    table: &MountTable,
) -> Result<BTreeMap<String, String>, Failure> {
    let (progress, _) = ImportProgress::read(core.storage())
        .await?
        .unwrap_or_default();
    let config = core.audit().config();
    let mut tests = Vec::new();
    for (path, pending) in &progress.devices {
        tests.push(test_device(path, pending, table.audit_table(), &config));
    }
    let outcomes = join_all(tests).await;
    let outcomes_by_path = progress.devices.keys().zip(outcomes);
    let failures =
        outcomes_by_path.filter_map(|(path, outcome)| Some((path.clone(), outcome.err()?)));
    Ok(failures.collect())
}

/// Marks `import` as loaded, and builds the command that stores it. `items` is the number of items
/// that the client has sent.
pub(crate) async fn finish(
    core: &Core,
    table: &MountTable,
    import: &mut ImportState,
    (id, items): (&str, u64),
    peer_results: &PeerDeviceTestResults,
) -> Result<Batch, Failure> {
    let (progress, progress_index) = ImportProgress::read_for_import(core.storage(), id).await?;
    if progress.items != items || progress.offset != 0 {
        return Err(Failure::BadRequest(format!(
            "the import is incomplete: {items} items were sent, and {} are stored",
            progress.items
        )));
    }

    import.phase = ImportPhase::Loaded;
    import.batches = progress.batches;
    import.items = progress.items;
    let mut audit = AuditTable::clone(table.audit_table());
    add_headers(progress.headers, &mut audit, import);
    let config = core.audit().config();
    add_devices(progress.devices, peer_results, &config, &mut audit, import).await;
    for path in config.devices_with_new_salts(table.audit_table(), &audit, &import.unused_salts) {
        import.warnings.push(format!(
            "the declared audit device \"{path}/\" now uses the HMAC key of the source's device, \
             so a search for a value works in the source's logs, but not in this cluster's \
             records from before the import"
        ));
    }

    let mut batch = Batch::default();
    if audit != *table.audit_table() {
        put_setting(&audit, &mut batch)?;
    }
    ImportProgress::delete(progress_index, &mut batch);
    effective_policies::bump_version(&mut batch);
    import.store(table, &mut batch)?;
    Ok(batch)
}

/// Adds the imported audited headers. A header that the cluster already audits keeps its setting.
fn add_headers(headers: BTreeMap<String, bool>, audit: &mut AuditTable, import: &mut ImportState) {
    for (name, hmac) in headers {
        let problem = match audit.headers.get(&name) {
            Some(existing) if existing.hmac == hmac => continue,
            Some(_) => "this cluster audits it with another hmac setting".to_owned(),
            None if audit.headers.len() >= MAX_HEADERS => {
                format!("cannot audit more than {MAX_HEADERS} request headers")
            }
            None => {
                audit.headers.insert(name.clone(), AuditedHeader { hmac });
                import.added_headers.insert(name);
                continue;
            }
        };
        import.warnings.push(format!(
            "the audited header {name:?} was not imported: {problem}"
        ));
    }
}

/// Enables the imported audit devices that work on every node. The others are skipped, because a
/// node whose devices all fail rejects every request.
async fn add_devices(
    devices: BTreeMap<String, PendingDevice>,
    peer_results: &PeerDeviceTestResults,
    config: &NodeAuditConfig,
    audit: &mut AuditTable,
    import: &mut ImportState,
) {
    let deadline = Instant::now() + DEVICE_TEST_TIMEOUT;
    for (path, pending) in devices {
        let test_result = timeout_at(
            deadline,
            Box::pin(test_device(&path, &pending, audit, config)),
        )
        .await;
        let test_result = test_result.unwrap_or_else(|_| Err("its test timed out".to_owned()));
        let peer_failure = peer_results.failures.get(&path).cloned();
        match test_result.and_then(|device| peer_failure.map_or(Ok(device), Err)) {
            Ok(device) => {
                if !peer_results.untested_nodes.is_empty() {
                    import.warnings.push(format!(
                        "the audit device \"{path}/\" was enabled, but not tested on these nodes: \
                         {}; check that they can write to it",
                        peer_results.untested_nodes.join(", ")
                    ));
                }
                audit.devices.insert(path.clone(), device);
                import.enabled_devices.insert(path, pending.salt);
            }
            Err(reason) => {
                let heir = if config.devices().contains_key(&path) {
                    ""
                } else {
                    "; the next device that is enabled at this path gets its salt"
                };
                import.warnings.push(format!(
                    "the audit device \"{path}/\" was not enabled: {reason}{heir}"
                ));
                import.unused_salts.insert(path, pending.salt);
            }
        }
    }
}

/// Runs the checks of `sys/audit`, and returns the device's record if they pass.
async fn test_device(
    path: &str,
    pending: &PendingDevice,
    audit: &AuditTable,
    config: &NodeAuditConfig,
) -> Result<AuditDeviceRecord, String> {
    let request: ImportedDeviceSettings = serde_json::from_str(pending.request.reveal())
        .map_err(|_| "its settings are malformed".to_owned())?;
    audit.check_can_enable(path)?;
    let device = AuditDeviceRecord {
        kind: request.r#type,
        description: request.description,
        local: request.local,
        options: request.options.unwrap_or_default(),
        salt: pending.salt.clone(),
    };
    config
        .check_api_creation(&device)
        .map_err(|error| error.to_string())?;
    device
        .probe(audit)
        .await
        .map_err(|error| error.to_string())?;
    Ok(device)
}
