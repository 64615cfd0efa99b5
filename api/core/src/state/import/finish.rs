//! The last command of an import, which enables its audit devices and lets the cluster serve.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use serde::Deserialize;
use strongroom_kit::Failure;
use tokio::time::{Instant, timeout_at};

use super::{
    progress::{PendingDevice, Progress},
    put_setting,
};
use crate::{
    audit::{Device, Header, MAX_HEADERS, Table},
    state::{
        import_state::{Import, Phase},
        mounts::MountTable,
        rights,
    },
    storage::{Batch, Storage},
};

/// For the tests of all devices together, so that the request ends before its deadline.
const DEVICE_TESTS: Duration = Duration::from_secs(20);

/// The body of the request that would enable a device.
#[derive(Default, Deserialize)]
#[serde(default)]
struct DeviceRequest {
    r#type: String,
    description: String,
    local: bool,
    options: Option<BTreeMap<String, String>>,
}

/// What the other nodes have found with [`test_devices`].
#[derive(Default)]
pub(crate) struct MemberTests {
    /// Why a device fails on one of them, by path.
    pub(crate) failures: BTreeMap<String, String>,
    /// Names of the nodes that did not respond.
    pub(crate) untested: Vec<String>,
}

/// Why devices of the import that is being loaded fail on this node, by path.
pub(crate) async fn test_devices(
    storage: &Storage,
    table: &MountTable,
) -> Result<BTreeMap<String, String>, Failure> {
    let (progress, _) = Progress::read(storage).await?.unwrap_or_default();
    let mut tests = Vec::new();
    for (path, pending) in &progress.devices {
        tests.push(test(path, pending, &table.audit.1));
    }
    let outcomes = join_all(tests).await;
    let all = progress.devices.keys().zip(outcomes);
    let failures = all.filter_map(|(path, outcome)| Some((path.clone(), outcome.err()?)));
    Ok(failures.collect())
}

/// The command that stores `import` as loaded, which is updated. The client has sent `items`.
pub(crate) async fn finish(
    storage: &Storage,
    table: &MountTable,
    import: &mut Import,
    (id, items): (&str, u64),
    members: &MemberTests,
) -> Result<Batch, Failure> {
    let (progress, written_at) = Progress::of(storage, id).await?;
    if progress.items != items || progress.offset != 0 {
        return Err(Failure::BadRequest(format!(
            "the import is incomplete: {items} items were sent, and {} are stored",
            progress.items
        )));
    }
    import.phase = Phase::Loaded;
    (import.batches, import.items) = (progress.batches, progress.items);
    let mut audit = Table::clone(&table.audit.1);
    add_headers(progress.headers, &mut audit, import);
    add_devices(progress.devices, members, &mut audit, import).await;
    let mut batch = Batch::default();
    if audit != *table.audit.1 {
        put_setting(&audit, &mut batch)?;
    }
    Progress::delete(written_at, &mut batch);
    rights::changed(&mut batch);
    import.store(table, &mut batch)?;
    Ok(batch)
}

/// The cluster's own setting of a header stays.
fn add_headers(headers: BTreeMap<String, bool>, audit: &mut Table, import: &mut Import) {
    for (name, hmac) in headers {
        let problem = match audit.headers.get(&name) {
            Some(own) if own.hmac == hmac => continue,
            Some(_) => "this cluster audits it with another hmac setting".to_owned(),
            None if audit.headers.len() >= MAX_HEADERS => {
                format!("cannot audit more than {MAX_HEADERS} request headers")
            }
            None => {
                audit.headers.insert(name.clone(), Header { hmac });
                import.added_headers.insert(name);
                continue;
            }
        };
        import.warnings.push(format!(
            "the audited header {name:?} was not imported: {problem}"
        ));
    }
}

/// A device must work on every node: one whose devices all fail refuses every request.
async fn add_devices(
    devices: BTreeMap<String, PendingDevice>,
    members: &MemberTests,
    audit: &mut Table,
    import: &mut Import,
) {
    let until = Instant::now() + DEVICE_TESTS;
    for (path, pending) in devices {
        let tested = timeout_at(until, Box::pin(test(&path, &pending, audit))).await;
        let tested = tested.unwrap_or_else(|_| Err("its test timed out".to_owned()));
        let elsewhere = members.failures.get(&path).cloned();
        match tested.and_then(|device| elsewhere.map_or(Ok(device), Err)) {
            Ok(device) => {
                if !members.untested.is_empty() {
                    import.warnings.push(format!(
                        "the audit device \"{path}/\" was enabled, but not tested on these nodes: {}; check that they can write to it",
                        members.untested.join(", ")
                    ));
                }
                audit.devices.insert(path.clone(), device);
                import.enabled_devices.insert(path, pending.salt);
            }
            Err(why) => {
                import.warnings.push(format!(
                    "the audit device \"{path}/\" was not enabled: {why}; the next device that is enabled at this path gets its salt"
                ));
                import.unused_salts.insert(path, pending.salt);
            }
        }
    }
}

/// The device, if it passes the checks of `sys/audit`.
async fn test(path: &str, pending: &PendingDevice, audit: &Table) -> Result<Device, String> {
    let request: DeviceRequest = serde_json::from_str(pending.request.reveal())
        .map_err(|_| "its settings are malformed".to_owned())?;
    audit.check_room(path)?;
    let device = Device {
        kind: request.r#type,
        description: request.description,
        local: request.local,
        options: request.options.unwrap_or_default(),
        salt: pending.salt.clone(),
    };
    device.try_out(audit).await?;
    Ok(device)
}
