//! The names of release 0.2.0, as deprecated aliases for outside programs. Nothing in the workspace
//! uses them.
//!
//! Each module here is re-exported by the public module of the same name.

use crate::{
    config::{SealConfig, SealKey, ShareConfig},
    error::{HsmError, SealHealth},
    needs::Wrapping,
    physical::{ConfiguredKey, PhysicalKeyName},
    seals::Hsm,
    secret::SecretBytes,
};

/// Deprecates and hides each item. The string after an item is its deprecation note.
macro_rules! deprecated {
    ($($item:item $note:literal)*) => {$(
        #[deprecated(since = "0.3.0", note = $note)]
        #[doc(hidden)]
        $item
    )*};
}

pub(crate) mod barrier {
    deprecated! {
        pub type ActiveKey = crate::barrier::ActiveBarrierKey; "use `ActiveBarrierKey`"
        pub type Child = crate::barrier::DecodedChild; "use `DecodedChild`"
    }
}

pub(crate) mod config {
    deprecated! {
        pub use crate::config::SealConfigError as ConfigError; "use `SealConfigError`"
        pub use crate::config::KeyProtectorKind as KeptBy; "use `KeyProtectorKind`"
        pub type KeptKey = crate::config::ProtectedSealKey; "use `ProtectedSealKey`"
        pub use crate::config::SealKeyState as KeyState; "use `SealKeyState`"
        pub type Recovery = crate::config::ShareConfig; "use `ShareConfig`"
    }
}

pub(crate) mod helper {
    deprecated! { pub type Helper = crate::hsm::helper::HsmHelperConfig; "use `HsmHelperConfig`" }
}

pub(crate) mod hsm {
    deprecated! {
        pub type Encrypted = crate::hsm::RemoteCiphertext; "use `RemoteCiphertext`"
        pub use crate::hsm::SealHealth as Health; "use `SealHealth`"
        pub type KeyFailure = crate::hsm::SealKeyFailure; "use `SealKeyFailure`"
    }
}

pub(crate) mod inspect {
    deprecated! { pub use crate::inspect::StoredKeyName as KeyName; "use `StoredKeyName`" }
}

pub(crate) mod keyring {
    deprecated! { pub type Term = crate::keyring::KeyTerm; "use `KeyTerm`" }
}

pub(crate) mod managed {
    deprecated! {
        pub type KeyName = crate::hsm::managed::ManagedKeyLabel; "use `ManagedKeyLabel`"
        pub use crate::hsm::managed::HsmKeyType as KeyType; "use `HsmKeyType`"
        pub type ManagedKeys = crate::hsm::managed::ManagedKeyPool; "use `ManagedKeyPool`"
        pub type PublicKey = crate::hsm::managed::ManagedPublicKey; "use `ManagedPublicKey`"
        pub type Token = crate::hsm::managed::ManagedKeyToken; "use `ManagedKeyToken`"
    }
}

pub(crate) mod needs {
    deprecated! { pub type Needs = crate::needs::SealKeyRequirements; "use `SealKeyRequirements`" }
}

pub(crate) mod physical {
    deprecated! {
        pub type KeyName = crate::physical::PhysicalKeyName; "use `PhysicalKeyName`"
        pub use crate::physical::have_same_seals as are_alike; "use `have_same_seals`"
    }
}

pub(crate) mod report {
    deprecated! {
        pub type Attributes = crate::report::KeyObjectAttributes; "use `KeyObjectAttributes`"
        pub type Header = crate::report::ProtectionHeader; "use `ProtectionHeader`"
        pub use crate::report::OutermostLayer as Outer; "use `OutermostLayer`"
    }
}

impl ConfiguredKey {
    deprecated! { #[must_use] pub fn is_met_by(&self, part: &SealKey, config: &SealConfig) -> bool { self.is_satisfied_by(part, config) } "use `is_satisfied_by`" }
}

#[expect(clippy::disallowed_methods, reason = "aliases of the ciphers")]
impl Hsm {
    deprecated! {
        pub fn allow_move(&self) { self.allow_migration(); } "use `allow_migration`"
        #[must_use] pub fn direct_refusal(&self) -> Option<String> { self.direct_unsupported_reason() } "use `direct_unsupported_reason`"
        pub fn forget_shared_key(&self) { self.clear_operator_keys(); } "use `clear_operator_keys`"
        pub async fn keep_older(&self, config: &SealConfig, now_ms: u64) -> Result<SealConfig, HsmError> { self.rewrap_older_keys(config, now_ms).await } "use `rewrap_older_keys`"
        pub async fn kept_anew(&self, config: &SealConfig) -> Result<Option<SealConfig>, HsmError> { self.rewrap_active_key(config).await } "use `rewrap_active_key`"
        #[must_use] pub fn lacks_shared_key(&self, config: &SealConfig) -> bool { self.lacks_unseal_key(config) } "use `lacks_unseal_key`"
        pub async fn look_again(&self, config: &SealConfig) -> Result<(), HsmError> { self.reopen(config).await } "use `reopen`"
        #[must_use] pub fn may_move(&self) -> bool { self.is_migration_allowed() } "use `is_migration_allowed`"
        pub async fn mend(&self) { self.open_missing_parts().await; } "use `open_missing_parts`"
        #[must_use] pub fn moves(&self, config: &SealConfig) -> bool { self.is_migration(config) } "use `is_migration`"
        #[must_use] pub fn recall_shared_key(&self, record: &[u8]) -> bool { self.restore_unseal_key(record) } "use `restore_unseal_key`"
        #[must_use] pub fn seals_away<'a>(&self, config: &'a SealConfig) -> Vec<&'a str> { self.unavailable_seals(config) } "use `unavailable_seals`"
        pub fn take_shared_key(&self, key: &[u8]) { self.set_unseal_key(key); } "use `set_unseal_key`"
        #[must_use] pub fn take_snapshot_key(&self, config: &SealConfig, key: SecretBytes) -> bool { self.set_snapshot_unseal_key(config, key) } "use `set_snapshot_unseal_key`"
        pub fn with_shared_key(&self, config: &SealConfig, key: &[u8]) -> Result<SealConfig, HsmError> { self.with_unseal_key(config, key) } "use `with_unseal_key`"
        pub async fn ready_for(&self, config: &SealConfig) { self.wait_until_openable(config).await } "use `wait_until_openable`"
        pub async fn try_any_seal(&self, config: &SealConfig) -> Result<(), HsmError> { self.prove_any_seal(config).await } "use `prove_any_seal`"
        pub async fn try_seals<'a>(&'a self, config: &'a SealConfig) -> Vec<(&'a str, Result<(), HsmError>)> { self.prove_each_seal(config).await } "use `prove_each_seal`"
        pub async fn wrap_core_by(&self, version: u32, path: &str, plaintext: &[u8]) -> Result<Vec<u8>, HsmError> { self.wrap_core_with_key_version(version, path, plaintext).await } "use `wrap_core_with_key_version`"
        pub async fn wrap_core_by_any(&self, path: &str, plaintext: &[u8]) -> Result<Vec<u8>, HsmError> { self.wrap_core_with_available_seals(path, plaintext).await } "use `wrap_core_with_available_seals`"
        pub async fn wrap_core_by_any_of(&self, version: u32, path: &str, plaintext: &[u8]) -> Result<Vec<u8>, HsmError> { self.wrap_core_with_available_seals_and_key_version(version, path, plaintext).await } "use `wrap_core_with_available_seals_and_key_version`"
    }
}

impl PhysicalKeyName {
    deprecated! { #[must_use] pub fn is_shared(&self) -> bool { self.is_unseal_key() } "use `is_unseal_key`" }
}

impl SealConfig {
    deprecated! {
        #[must_use] pub fn given_up(&self) -> Self { self.with_prepared_key_abandoned() } "use `with_prepared_key_abandoned`"
        #[must_use] pub fn is_first(&self) -> bool { self.has_initial_keys() } "use `has_initial_keys`"
        #[must_use] pub fn is_wanted(&self, next: &SealKey, configured: &[ConfiguredKey]) -> bool { self.is_acceptable_next_key(next, configured) } "use `is_acceptable_next_key`"
        #[must_use] pub fn preparing(&self, key: SealKey) -> Self { self.with_prepared_key(key) } "use `with_prepared_key`"
        #[must_use] pub fn shared_as(&self, recovery: ShareConfig) -> Self { self.after_rekey(recovery) } "use `after_rekey`"
        #[must_use] pub fn taken_over(&self) -> Option<Self> { self.with_prepared_key_activated() } "use `with_prepared_key_activated`"
    }
}

impl SealHealth {
    deprecated! { #[must_use] pub fn refusal(&self) -> Option<HsmError> { self.call_error() } "use `call_error`" }
}

impl SealKey {
    deprecated! { #[must_use] pub fn direct_refusal(&self) -> Option<String> { self.direct_unsupported_reason() } "use `direct_unsupported_reason`" }
}

impl Wrapping {
    deprecated! { #[must_use] pub fn of(stored: &[u8]) -> Option<Self> { Self::from_stored(stored) } "use `from_stored`" }
}
