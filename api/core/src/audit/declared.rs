//! The audit settings of a node's configuration, and how its devices combine with the stored ones.
//!
//! A *declared* device comes from an `audit` stanza. It is never stored, so it needs no leader and
//! no feature level, and no request, restore or DR primary can remove it.

use std::{collections::BTreeMap, sync::Arc};

use strongroom_kit::Secret;
use zeroize::Zeroizing;

use super::{
    AuditDeviceRecord, AuditTable, check_file_unused,
    settings::{AuditDeviceSettings, AuditTarget},
    sink,
};

/// The audit settings of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAuditConfig {
    /// The declared devices. Their salts are empty until [`NodeAuditConfig::with_salts`].
    declared: AuditTable,
    /// `unsafe_allow_api_audit_creation = false`.
    pub forbids_api_creation: bool,
    /// `allow_audit_log_prefixing = false`.
    pub forbids_prefix: bool,
}

/// Why a node cannot have a device.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AuditConfigError {
    /// The configuration allows only declared devices.
    #[error(
        "the server's configuration sets unsafe_allow_api_audit_creation = false; declare the \
         device in an audit stanza"
    )]
    ApiCreationForbidden,
    /// The configuration allows no prefix.
    #[error(
        "the server's configuration sets allow_audit_log_prefixing = false; remove the option \
         \"prefix\""
    )]
    PrefixForbidden,
    /// The device's path, options or target cannot be used.
    #[error("device \"{path}/\": {reason}")]
    Unusable {
        /// The device's path.
        path: String,
        /// For the operator.
        reason: String,
    },
}

fn unusable(path: &str, reason: &impl ToString) -> AuditConfigError {
    AuditConfigError::Unusable {
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}

impl NodeAuditConfig {
    /// Adds a device, without opening its target. Its salt is ignored.
    ///
    /// # Errors
    /// Fails if its options are invalid or forbidden, or if its path or file is in use.
    pub fn declare(
        &mut self,
        path: &str,
        device: AuditDeviceRecord,
    ) -> Result<(), AuditConfigError> {
        let path = path.trim_matches('/');
        self.check_prefix(&device)?;
        let checked = self
            .declared
            .check_can_enable(path)
            .and_then(|()| device.validate());
        checked.map_err(|reason| unusable(path, &reason))?;
        if let Some(file) = device.file_path() {
            check_file_unused(&file, &self.declared.files())
                .map_err(|error| unusable(path, &error))?;
        }
        self.declared.devices.insert(path.to_owned(), device);
        Ok(())
    }

    /// The declared devices, by path.
    #[must_use]
    pub fn devices(&self) -> &BTreeMap<String, AuditDeviceRecord> {
        &self.declared.devices
    }

    /// Opens the target of each device that is new or has changed since `previous`.
    ///
    /// # Errors
    /// The first device that cannot be opened.
    pub async fn probe_changes(&self, previous: &Self) -> Result<(), AuditConfigError> {
        for (path, device) in self.devices() {
            if previous.devices().get(path) != Some(device) {
                let probed = device.probe(&AuditTable::default()).await;
                probed.map_err(|error| unusable(path, &error))?;
            }
        }
        Ok(())
    }

    /// One message for each device of `stored` that this node would use, and cannot open.
    pub async fn unusable_devices(&self, stored: &AuditTable) -> Vec<String> {
        let mut probes = Vec::new();
        for (path, device) in &stored.devices {
            if self.replaces((path, device)) {
                continue;
            }
            // Only a new device is refused for this option.
            let mut device = device.clone();
            device.options.remove("exclude");
            probes.push(async move {
                let error = device.probe(&AuditTable::default()).await.err()?;
                Some(format!("{path}/: {error}"))
            });
        }
        let failures = futures_util::future::join_all(probes).await;
        failures.into_iter().flatten().collect()
    }

    /// Whether a node with these settings and `stored` has devices, but only with filters. A
    /// fallback device never has one.
    pub(crate) fn has_only_filtered_devices(&self, stored: &AuditTable) -> bool {
        let stored = stored.devices.iter().filter(|it| !self.replaces(*it));
        let mut devices = stored.chain(self.devices()).peekable();
        devices.peek().is_some() && devices.all(|(_, device)| device.options.contains_key("filter"))
    }

    /// The devices of `stored` that write their own output, under the path of a declared device.
    pub(crate) fn hidden_devices<'t>(
        &self,
        stored: &'t AuditTable,
    ) -> impl Iterator<Item = (&'t String, &'t AuditDeviceRecord)> {
        let devices = stored.devices.iter();
        devices.filter(|it| self.devices().contains_key(it.0) && !self.replaces(*it))
    }

    /// Whether a declared device has taken over the output of `stored`.
    fn replaces(&self, stored: (&String, &AuditDeviceRecord)) -> bool {
        let mut declared = self.devices().iter();
        declared.any(|declared| is_same_output(stored, declared))
    }

    /// The paths of the declared devices whose salt changes if an import replaces the stored devices
    /// `before` with `after`, and leaves `imported_salts`.
    pub(crate) fn devices_with_new_salts(
        self: &Arc<Self>,
        before: &AuditTable,
        after: &AuditTable,
        imported_salts: &BTreeMap<String, Secret>,
    ) -> Vec<String> {
        let devices = |stored: &AuditTable, imported_salts| {
            let sources = AuditDeviceSources {
                stored: stored.clone(),
                stored_version: 0,
                config: Arc::clone(self),
                imported_salts,
            };
            sources.declared_devices()
        };
        let old = devices(before, BTreeMap::new());
        let mut new = devices(after, imported_salts.clone());
        new.retain(|path, device| old.get(path) != Some(&*device));
        new.into_keys().collect()
    }

    /// Checks that a request may enable `device`.
    pub(crate) fn check_api_creation(
        &self,
        device: &AuditDeviceRecord,
    ) -> Result<(), AuditConfigError> {
        if self.forbids_api_creation {
            return Err(AuditConfigError::ApiCreationForbidden);
        }
        self.check_prefix(device)
    }

    fn check_prefix(&self, device: &AuditDeviceRecord) -> Result<(), AuditConfigError> {
        let prefix = device.options.get("prefix");
        if self.forbids_prefix && prefix.is_some_and(|prefix| !prefix.is_empty()) {
            return Err(AuditConfigError::PrefixForbidden);
        }
        Ok(())
    }

    /// Gives each device the salt that `derive` returns for its path.
    pub(crate) fn with_salts(mut self, derive: impl Fn(&str) -> [u8; 32]) -> Self {
        for (path, device) in &mut self.declared.devices {
            let salt = Zeroizing::new(derive(path));
            device.salt = hex::encode(salt.as_slice()).into();
        }
        self
    }
}

/// Everything that determines a node's devices.
#[derive(Default)]
pub(super) struct AuditDeviceSources {
    pub(super) stored: AuditTable,
    /// The log index of `stored`.
    pub(super) stored_version: u64,
    pub(super) config: Arc<NodeAuditConfig>,
    /// The salts of the devices that an import could not enable, by path.
    pub(super) imported_salts: BTreeMap<String, Secret>,
}

impl AuditDeviceSources {
    /// The declared devices. One that succeeds a stored or imported device has its salt, so that
    /// the hashes in the log do not change.
    pub(super) fn declared_devices(&self) -> BTreeMap<String, AuditDeviceRecord> {
        let mut devices = self.config.devices().clone();
        for (path, device) in &mut devices {
            let mut stored = self.stored.devices.iter();
            let replaced = stored.find(|stored| is_same_output(*stored, (path, &*device)));
            let predecessor = replaced.or_else(|| self.stored.devices.get_key_value(path));
            let salt = predecessor.map(|(_, stored)| &stored.salt);
            if let Some(salt) = salt.or_else(|| self.imported_salts.get(path)) {
                device.salt = salt.clone();
            }
        }
        devices
    }

    /// The stored devices whose output no declared device has taken over.
    pub(super) fn stored_devices(&self) -> impl Iterator<Item = (&String, &AuditDeviceRecord)> {
        let devices = self.stored.devices.iter();
        devices.filter(|stored| !self.config.replaces(*stored))
    }
}

/// Whether two devices, each with its path, write one file, or have the same path and destination.
fn is_same_output(
    (first_path, first): (&String, &AuditDeviceRecord),
    (second_path, second): (&String, &AuditDeviceRecord),
) -> bool {
    if let Some((first, second)) = first.file_path().zip(second.file_path()) {
        return first == second || sink::is_same_file(&first, &second);
    }
    let target = |device: &AuditDeviceRecord| -> Option<AuditTarget> {
        Some(
            AuditDeviceSettings::parse(&device.kind, &device.options)
                .ok()?
                .target,
        )
    };
    first_path == second_path && target(first) == target(second)
}
