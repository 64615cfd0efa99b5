//! Registers the built-in secrets engines and auth methods with the core's catalog.
//!
//! *Monotonic records* hold counters, such as CRL numbers, that a restore must not move back.

use async_trait::async_trait;
use strongroom_core::catalog::{
    CatalogRegistration, EngineCatalog, MonotonicRecords, MountOptions,
};
use strongroom_kit::{Endpoints, Failure, StorageWrite, Transaction};

inventory::submit!(CatalogRegistration(&BuiltinCatalog));

struct BuiltinCatalog;

#[async_trait]
impl EngineCatalog for BuiltinCatalog {
    fn engine(&self, kind: &str, options: Option<&MountOptions>) -> Option<&'static Endpoints> {
        strongroom_engines::table(kind, options)
            .or_else(|| strongroom_database::table(kind))
            .or_else(|| strongroom_credentials::table(kind))
            .or_else(|| (kind == "kmip").then(strongroom_kmip::table))
    }

    fn engines(&self) -> Vec<(&'static str, &'static Endpoints)> {
        let mut kinds = strongroom_engines::kinds().to_vec();
        kinds.extend(strongroom_database::table("database").map(|table| ("database", table)));
        kinds.extend(strongroom_credentials::kinds());
        kinds.push(("kmip", strongroom_kmip::table()));
        kinds
    }

    fn auth_method(&self, kind: &str) -> Option<&'static Endpoints> {
        strongroom_methods::table(kind)
    }

    fn auth_methods(&self) -> Vec<&'static str> {
        strongroom_methods::kinds().collect()
    }

    fn database_plugins(&self) -> Vec<&'static str> {
        strongroom_database::plugins()
    }

    async fn count_plugin_connections(
        &self,
        store: &Transaction<'_>,
        name: &str,
        version: &str,
    ) -> Result<usize, Failure> {
        strongroom_database::count_plugin_connections(store, name, version).await
    }

    fn kv_internal_folder(&self) -> &'static str {
        strongroom_engines::KV_INTERNAL
    }

    fn kv_metadata_folder(&self) -> &'static str {
        strongroom_engines::KV_METADATA
    }

    fn kv_upgrade(&self, now_ms: u64) -> StorageWrite {
        strongroom_engines::kv_upgrade(now_ms)
    }

    fn monotonic_records(&self, kind: &str) -> Option<MonotonicRecords> {
        (kind == "pki").then_some(MonotonicRecords {
            folder: strongroom_engines::CRL_STATE_FOLDER,
            advance: strongroom_engines::advance_restored_crl,
        })
    }
}
