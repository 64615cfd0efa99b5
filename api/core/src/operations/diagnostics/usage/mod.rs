//! Counts of what the cluster stores, for metrics.
//!
//! [`UsageCounts`] is cheap to collect, and has the metrics that monitoring alerts use.
//! [`DetailedUsageCounts`] reads every token and the name of every KV secret. Both pause regularly
//! to limit their load (`scan.rs`), and use memory in proportion to the number of metric series,
//! which is bounded (`tally.rs`).

mod scan;
mod tally;
mod tokens;

use std::sync::atomic::{AtomicUsize, Ordering};

use strongroom_identity::{ENTITY_FOLDER, entity_alias_folder};

use self::scan::PacedScanner;
pub use self::tally::{OVERFLOW, Tally};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::usage::*;
use crate::state::{
    catalog::catalog,
    core::Core,
    effective_policies::POLICIES_FOLDER,
    leases::{self, PendingRevocation},
    mounts::{Mount, MountTable},
    token::{ACCESSORS_FOLDER, DEFAULT_POLICY, LEASES_FOLDER},
};
use crate::{message::error::ApiError, storage::StorageError};

/// The numbers of leases, tokens, entities and mounts.
#[derive(Debug)]
pub struct UsageCounts {
    /// Leases of service tokens and of secrets.
    pub leases: usize,
    /// Irrevocable leases in all namespaces, as `sys/leases/count` defines them. `None` if one
    /// cannot be read.
    pub irrevocable_leases: Option<usize>,
    /// Entities in all namespaces.
    pub entities: usize,
    /// The gauges that have labels.
    pub gauges: [Tally; 3],
}

impl UsageCounts {
    /// Counts from this node's state. It takes time in proportion to the counts, and decrypts only
    /// the mount table and pending revocations.
    ///
    /// # Errors
    /// Fails if storage cannot be read, or while an import is incomplete.
    pub async fn count(core: &Core, now_ms: u64, max_series: usize) -> Result<Self, ApiError> {
        let storage = core.storage();
        let table = core.mounts().current(storage).await?;
        table.import_state().require_complete()?;

        let mut scanner = PacedScanner::new(storage);
        let help = "Service tokens, by namespace";
        let mut tokens = Tally::new("vault.token.count", &["namespace"], help);
        let help = "Identity entities, by namespace";
        let mut entities = Tally::new("vault.identity.entity.count", &["namespace"], help);
        for store in identity_stores(&table) {
            let label = store.namespace.metric_label();
            let folder = store.namespace.storage_path(ACCESSORS_FOLDER.to_owned());
            tokens.add(&[&label], scanner.count(&folder).await?);
            let folder = format!("{}/{ENTITY_FOLDER}", store.folder());
            entities.add(&[&label], scanner.count(&folder).await?);
        }
        let leases = scanner.count(LEASES_FOLDER).await?;

        // The filter counts as a side effect and rejects everything, so nothing is collected.
        let irrevocable = AtomicUsize::new(0);
        let count_only = |revocation: &PendingRevocation| {
            irrevocable.fetch_add(revocation.is_irrevocable(now_ms).into(), Ordering::Relaxed);
            false
        };
        let scan_result =
            leases::list_pending_revocations(storage, None, usize::MAX, count_only).await;

        Ok(Self {
            leases,
            irrevocable_leases: scan_result.ok().map(|_| irrevocable.into_inner()),
            entities: entities.total(),
            gauges: [
                tokens.limited(max_series),
                entities.limited(max_series),
                count_mounts(&table),
            ],
        })
    }
}

/// The gauges that are collected every `usage_gauge_period`.
#[derive(Debug)]
pub struct DetailedUsageCounts {
    /// Each has at most the requested number of series, and one more with the sum of the remaining
    /// series.
    pub gauges: [Tally; 6],
}

impl DetailedUsageCounts {
    /// Counts from this node's state, without calling the HSM.
    ///
    /// # Errors
    /// Fails if storage cannot be read, or while an import is incomplete.
    pub async fn count(core: &Core, now_ms: u64, max_series: usize) -> Result<Self, ApiError> {
        let table = core.mount_table().await?;
        table.import_state().require_complete()?;
        let scanner = &mut PacedScanner::new(core.storage());
        let [by_auth, by_policy, by_ttl] = tokens::count(scanner, &table, now_ms).await?;
        let gauges = [
            by_auth,
            by_policy,
            by_ttl,
            count_kv_secrets(scanner, &table).await?,
            count_aliases(scanner, &table).await?,
            count_policies(scanner, &table).await?,
        ];
        Ok(Self {
            gauges: gauges.map(|tally| tally.limited(max_series)),
        })
    }
}

/// The mounts that are not being removed.
fn active_mounts(table: &MountTable) -> Vec<&Mount> {
    let all_mounts = table.mounts.values().map(|mount| &**mount);
    all_mounts.filter(|mount| !mount.tainted).collect()
}

/// The identity mounts, one for each namespace.
fn identity_stores(table: &MountTable) -> Vec<&Mount> {
    let mut stores = active_mounts(table);
    stores.retain(|mount| mount.local_path() == "identity/");
    stores
}

fn count_mounts(table: &MountTable) -> Tally {
    let name = "vault.core.mount_table.num_entries";
    let help = "Auth methods and secrets engines in all namespaces";
    let mut tally = Tally::new(name, &["local", "type"], help);
    let all_mounts = active_mounts(table);
    for (is_auth, kind) in [(true, "auth"), (false, "logical")] {
        for local in [false, true] {
            let matches = |mount: &&&Mount| (mount.is_auth(), mount.local) == (is_auth, local);
            tally.add(
                &[&local.to_string(), kind],
                all_mounts.iter().filter(matches).count(),
            );
        }
    }
    tally
}

async fn count_kv_secrets(
    scanner: &mut PacedScanner<'_>,
    table: &MountTable,
) -> Result<Tally, StorageError> {
    let labels = &["mount_point", "namespace"];
    let mut tally = Tally::new("vault.secret.kv.count", labels, "Secrets in a KV mount");
    for mount in active_mounts(table) {
        if !matches!(mount.kind.as_str(), "kv" | "generic") {
            continue;
        }
        // A mount that was upgraded to KV version 2 keeps a secret where version 1 stored it until
        // that secret is changed.
        let folder = mount.folder();
        let version_1 = scanner
            .count_except(&folder, Some(catalog().kv_internal_folder()))
            .await?;
        let version_2 = scanner
            .count(&format!("{folder}/{}", catalog().kv_metadata_folder()))
            .await?;
        let namespace = mount.namespace.metric_label();
        tally.add(&[mount.local_path(), &namespace], version_1 + version_2);
    }
    Ok(tally)
}

async fn count_aliases(
    scanner: &mut PacedScanner<'_>,
    table: &MountTable,
) -> Result<Tally, StorageError> {
    let labels = &["auth_method", "mount_point", "namespace"];
    let help = "Entity aliases, by auth method";
    let mut tally = Tally::new("vault.identity.entity.alias.count", labels, help);
    for mount in active_mounts(table) {
        if !mount.is_auth() {
            continue;
        }
        let Some(store) = table.in_namespace(&mount.namespace).get("identity/") else {
            continue;
        };
        let folder = format!(
            "{}/{}",
            store.folder(),
            entity_alias_folder(&mount.accessor)
        );
        let count = scanner.count(&folder).await?;
        if count > 0 {
            let namespace = mount.namespace.metric_label();
            tally.add(&[mount.type_name(), mount.local_path(), &namespace], count);
        }
    }
    Ok(tally)
}

async fn count_policies(
    scanner: &mut PacedScanner<'_>,
    table: &MountTable,
) -> Result<Tally, StorageError> {
    let help = "ACL policies in all namespaces";
    let mut tally = Tally::new("vault.policy.configured.count", &["policy_type"], help);
    for Mount { namespace, .. } in identity_stores(table) {
        let stored = scanner
            .count(&namespace.storage_path(POLICIES_FOLDER.to_owned()))
            .await?;
        // `default` is stored only once it has been changed.
        let has_default =
            tokens::is_policy_stored(scanner.storage, namespace, DEFAULT_POLICY).await?;
        tally.add(&["acl"], stored + usize::from(!has_default));
    }
    Ok(tally)
}
