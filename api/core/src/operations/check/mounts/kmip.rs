//! The CAs, client certificates and object names of KMIP engines.
//!
//! The endpoints authorize and list. The dates come from the stored records, because no endpoint
//! returns them outside a certificate.

use serde::{Deserialize, de::DeserializeOwned};
use strongroom_kit::{Operation, Transaction, time};

use super::objects::{MountTypes::Engine, command};
use crate::{
    operations::check::{
        inspector::{Inspector, NotChecked},
        rule::Findings,
    },
    state::{mount_storage::MountStorage, mounts::Mount},
};

const DAY_SECS: u64 = 24 * 60 * 60;
/// Every client must be given the renewed CA, which takes longer than replacing one certificate.
const CA_NOTICE_SECS: u64 = 90 * DAY_SECS;
const MAX_CLIENT_NOTICE_SECS: u64 = 30 * DAY_SECS;
/// A daily check sees every certificate that has expired, however short its lifetime was.
const MIN_EXPIRED_NOTICE_SECS: u64 = 2 * DAY_SECS;

#[derive(Deserialize)]
struct Config {
    ca_not_after: u64,
}

/// A scope or a role.
#[derive(Deserialize)]
struct FolderOwner {
    folder: String,
}

/// In seconds since the Unix epoch.
#[derive(Deserialize)]
struct Validity {
    not_before: u64,
    not_after: u64,
}

impl Validity {
    /// True in the last quarter of the lifetime, by when automation has renewed a certificate, and
    /// for another lifetime after it.
    fn needs_attention(&self, now: u64) -> bool {
        let lifetime = self.not_after.saturating_sub(self.not_before);
        let before = (lifetime / 4).min(MAX_CLIENT_NOTICE_SECS);
        let after = lifetime.clamp(MIN_EXPIRED_NOTICE_SECS, MAX_CLIENT_NOTICE_SECS);
        (self.not_after.saturating_sub(before)..=self.not_after.saturating_add(after))
            .contains(&now)
    }
}

fn expiry_clause(not_after: u64, now: u64) -> String {
    let verb = if not_after < now {
        "expired"
    } else {
        "expires"
    };
    format!(
        "{verb} at {}",
        time::rfc3339(not_after.saturating_mul(1000))
    )
}

/// Reads a record that is not seal-wrapped. Authorize the caller first.
async fn read_record<T: DeserializeOwned>(
    cluster: &Inspector<'_>,
    mount: &Mount,
    path: &str,
) -> Result<Option<T>, NotChecked> {
    let storage = MountStorage::new(cluster.sys()?.core()?.storage(), mount);
    let stored = Transaction::new(&storage).read(path, false).await?;
    let record = stored.map(|json| serde_json::from_slice(&json)).transpose();
    record.map_err(|_| NotChecked::Other(format!("a record of {} is malformed", mount.path)))
}

fn require_read(cluster: &Inspector<'_>, mount: &Mount, path: &str) -> Result<(), NotChecked> {
    let path = format!("{}{path}", mount.local_path());
    cluster.require(&mount.namespace, Operation::Read, &path)
}

/// Lists `path` in the mount, and notes a failure as not checked.
async fn list(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
    mount: &Mount,
    path: &str,
) -> Vec<String> {
    let path = format!("{}{path}", mount.local_path());
    let names = cluster.list_in(&mount.namespace, &path).await;
    findings.checked(names).unwrap_or_default()
}

pub(super) async fn expiring_cas(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    let now = cluster.now_ms() / 1000;
    for mount in Engine("kmip").mounts(cluster, findings)? {
        if findings
            .checked(require_read(cluster, mount, "ca"))
            .is_none()
        {
            continue;
        }
        let config = read_record(cluster, mount, "config").await;
        if let Some(Config { ca_not_after }) = findings.checked(config).flatten()
            && ca_not_after <= now.saturating_add(CA_NOTICE_SECS)
        {
            findings.add(
                format!("{}ca", mount.path),
                format!(
                    "The CA {}, and no KMIP client can connect after that.",
                    expiry_clause(ca_not_after, now)
                ),
                command(mount, "write -force", "config")
                    + "  # renews it; then give every client the new CA and a new certificate",
            );
        }
    }
    Ok(())
}

pub(super) async fn expiring_clients(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    for mount in Engine("kmip").mounts(cluster, findings)? {
        for scope in list(cluster, findings, mount, "scope").await {
            for role in list(cluster, findings, mount, &format!("scope/{scope}/role")).await {
                let result = check_role(cluster, findings, mount, (&scope, &role)).await;
                findings.checked(result);
            }
        }
    }
    Ok(())
}

async fn check_role(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
    mount: &Mount,
    (scope, role): (&str, &str),
) -> Result<(), NotChecked> {
    let path = format!("scope/{scope}/role/{role}/credential");
    require_read(cluster, mount, &format!("{path}/lookup"))?;
    let Some(folder) = credential_folder(cluster, mount, scope, role).await? else {
        return Ok(());
    };
    let now = cluster.now_ms() / 1000;
    for serial in list(cluster, findings, mount, &path).await {
        // Cached reads never wait, and thousands of them would hold up other requests.
        tokio::task::coop::consume_budget().await;
        let validity =
            read_record::<Validity>(cluster, mount, &format!("{folder}/{serial}")).await?;
        if let Some(validity) = validity.filter(|validity| validity.needs_attention(now)) {
            findings.add(
                format!("{}{path}/{serial}", mount.path),
                format!(
                    "The client certificate {}, and a client that still uses it cannot get its \
                     keys after that.",
                    expiry_clause(validity.not_after, now)
                ),
                format!(
                    "{}  # once the client has a new one: {} serial_number={serial}",
                    command(mount, "write -force", &format!("{path}/generate")),
                    command(mount, "write", &format!("{path}/revoke")),
                ),
            );
        }
    }
    Ok(())
}

/// The folder of a role's stored certificates. `None` if the role has just been deleted.
async fn credential_folder(
    cluster: &Inspector<'_>,
    mount: &Mount,
    scope: &str,
    role: &str,
) -> Result<Option<String>, NotChecked> {
    let scope = read_record::<FolderOwner>(cluster, mount, &format!("scope/{scope}")).await?;
    let Some(FolderOwner { folder }) = scope else {
        return Ok(None);
    };
    let role = read_record::<FolderOwner>(cluster, mount, &format!("role/{folder}/{role}")).await?;
    Ok(role.map(|role| format!("credential/{folder}/{}", role.folder)))
}

#[derive(Deserialize)]
struct Duplicates {
    duplicates: Vec<Duplicate>,
}

#[derive(Deserialize)]
struct Duplicate {
    name: String,
    count: usize,
    unique_identifiers: Vec<String>,
}

pub(super) async fn duplicate_names(
    cluster: &Inspector<'_>,
    findings: &mut Findings,
) -> Result<(), NotChecked> {
    for mount in Engine("kmip").mounts(cluster, findings)? {
        for scope in list(cluster, findings, mount, "scope").await {
            let path = format!("scope/{scope}/duplicate-names");
            let local_path = format!("{}{path}", mount.local_path());
            let found = cluster.read_in::<Duplicates>(&mount.namespace, &local_path);
            let found = findings.checked(found.await).flatten();
            for duplicate in found.into_iter().flat_map(|it| it.duplicates) {
                findings.add(
                    format!("{}scope/{scope}/{}", mount.path, duplicate.name),
                    format!(
                        "{} objects have this name, so a client that locates it may get the wrong \
                         key; from the oldest: {}.",
                        duplicate.count,
                        duplicate.unique_identifiers.join(", ")
                    ),
                    command(mount, "read", &path)
                        + "  # with a KMIP client, rename all but the object that is in use",
                );
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notice_follows_the_lifetime() {
        const HOUR: u64 = 3600;
        // The lifetime, and the first and the last age with a finding, in hours.
        for (lifetime, first, last) in [(24, 18, 72), (240, 180, 480), (8760, 8040, 9480)] {
            let validity = Validity {
                not_before: 0,
                not_after: lifetime * HOUR,
            };
            let found = [first - 1, first, last, last + 1];
            let found = found.map(|age| validity.needs_attention(age * HOUR));
            assert_eq!(found, [false, true, true, false], "{lifetime}");
        }
    }
}
