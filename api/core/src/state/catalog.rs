//! The engines and auth methods of this program.
//!
//! `strongroom-api` registers them when the program is linked, so that the core does not depend on
//! their crates and none of its public functions needs them as an argument.

use std::collections::BTreeMap;

use async_trait::async_trait;
use strongroom_kit::{Endpoints, Failure, StorageWrite, Transaction};

/// The options of a mount.
pub type MountOptions = BTreeMap<String, String>;

/// The secrets engines and auth methods that can be mounted. Each program has exactly one catalog.
#[async_trait]
pub trait EngineCatalog: Sync {
    /// The secrets engine for a mount of type `kind`.
    fn engine(&self, kind: &str, options: Option<&MountOptions>) -> Option<&'static Endpoints>;

    /// Every secrets engine, under the name by which operators enable it.
    fn engines(&self) -> Vec<(&'static str, &'static Endpoints)>;

    /// The auth method for a mount of type `kind`.
    fn auth_method(&self, kind: &str) -> Option<&'static Endpoints>;

    /// The types of all auth methods.
    fn auth_methods(&self) -> Vec<&'static str>;

    /// The names of the database plugins.
    fn database_plugins(&self) -> Vec<&'static str>;

    /// The number of connections in the store of a database mount that use this version of an
    /// external plugin.
    async fn count_plugin_connections(
        &self,
        store: &Transaction<'_>,
        name: &str,
        version: &str,
    ) -> Result<usize, Failure> {
        let _ = (store, name, version);
        Ok(0)
    }

    /// The folder of a KV mount that holds all data of KV version 2.
    fn kv_internal_folder(&self) -> &'static str;

    /// The folder in which each secret of KV version 2 has exactly one value.
    fn kv_metadata_folder(&self) -> &'static str;

    /// The write that marks a KV mount as upgraded to version 2.
    fn kv_upgrade(&self, now_ms: u64) -> StorageWrite;

    /// The records whose counters a restore must increase in a mount of type `kind`.
    fn monotonic_records(&self, kind: &str) -> Option<MonotonicRecords> {
        let _ = kind;
        None
    }
}

/// Returns the value to store, given the snapshot's value, the value that the restore replaces and
/// the time in milliseconds since the Unix epoch. `None` if the snapshot's value is malformed.
pub type AdvanceFn = fn(&[u8], Option<&[u8]>, u64) -> Option<Vec<u8>>;

/// Records with a published counter, such as a CRL number, which must not decrease when a snapshot
/// is restored.
#[derive(Clone, Copy)]
pub struct MonotonicRecords {
    /// Their folder in the mount. They must not be seal-wrapped.
    pub folder: &'static str,
    /// See [`AdvanceFn`].
    pub advance: AdvanceFn,
}

/// The value for `inventory::submit!`.
pub struct CatalogRegistration(pub &'static dyn EngineCatalog);

inventory::collect!(CatalogRegistration);

/// This program's catalog.
#[expect(
    clippy::expect_used,
    reason = "decided by the linker: such a program cannot serve any request"
)]
pub(crate) fn catalog() -> &'static dyn EngineCatalog {
    let registered = inventory::iter::<CatalogRegistration>().next();
    registered.expect("the program must link strongroom-api").0
}

/// The catalog of this crate's unit tests: KV, and PKI with periodic work. Neither has endpoints.
#[cfg(test)]
mod tests {
    use std::{sync::LazyLock, time::Duration};

    use strongroom_kit::{Cx, Failure};

    use super::*;

    static KV: LazyLock<Endpoints> = LazyLock::new(|| Endpoints::new("kv", "", []));
    static PKI: LazyLock<Endpoints> = LazyLock::new(|| {
        Endpoints::new("pki", "", []).with_periodic_task(Duration::from_secs(60), idle)
    });

    async fn idle(_: Cx<'_>, (): ()) -> Result<(), Failure> {
        Ok(())
    }

    struct Minimal;

    inventory::submit!(CatalogRegistration(&Minimal));

    impl EngineCatalog for Minimal {
        fn engine(&self, kind: &str, _: Option<&MountOptions>) -> Option<&'static Endpoints> {
            match kind {
                "kv" | "generic" => Some(&KV),
                "pki" => Some(&PKI),
                _ => None,
            }
        }

        fn engines(&self) -> Vec<(&'static str, &'static Endpoints)> {
            vec![("kv-v1", &KV), ("kv-v2", &KV), ("pki", &PKI)]
        }

        fn auth_method(&self, _: &str) -> Option<&'static Endpoints> {
            None
        }

        fn auth_methods(&self) -> Vec<&'static str> {
            Vec::new()
        }

        fn database_plugins(&self) -> Vec<&'static str> {
            Vec::new()
        }

        fn kv_internal_folder(&self) -> &'static str {
            panic!("counting secrets needs the real catalog: test it in api/tests")
        }

        fn kv_metadata_folder(&self) -> &'static str {
            panic!("counting secrets needs the real catalog: test it in api/tests")
        }

        fn kv_upgrade(&self, _: u64) -> StorageWrite {
            panic!("upgrading a mount needs the real catalog: test it in api/tests")
        }
    }
}
