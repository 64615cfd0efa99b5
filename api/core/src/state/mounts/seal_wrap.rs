//! A mount's seal wrap mode, the cluster's default for it, and how a mount's seal wrap has changed
//! since it was enabled.

use std::ops::Not;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{StoredRecord, record};

use super::Mount;
use crate::storage::{Layer, LayerSource, Storage, StorageError, WriteRules};

/// The way out of a conversion that has skipped values.
pub(crate) const SKIPPED_VALUES_ADVICE: &str = "the leader retries them, and its log has the \
    reason. Overwrite or delete those that are damaged: after a write to sys/sealwrap/rewrap, its \
    `unreadable` names them";

/// How the seal encrypts seal-wrapped values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub(crate) enum SealWrapMode {
    // The seal wraps a data key, which encrypts values in the server's memory.
    #[default]
    Envelope,
    // The HSM encrypts each value.
    Direct,
    // Like `Direct`, and the HSM also decrypts the value for every read.
    DirectUncached,
}

impl SealWrapMode {
    /// Parses the name that requests use.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        serde_json::from_value(name.into()).ok()
    }

    pub(crate) fn is_envelope(&self) -> bool {
        *self == Self::Envelope
    }

    /// Whether this mode gives less protection than `other`.
    pub(crate) fn is_weaker_than(self, other: Self) -> bool {
        (self as u8) < (other as u8)
    }

    pub(super) fn layer(self) -> Layer {
        match self {
            Self::Envelope => Layer::SealWrapped,
            Self::Direct => Layer::Direct { cached: true },
            Self::DirectUncached => Layer::Direct { cached: false },
        }
    }
}

/// The cluster's seal wrap settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct SealWrapConfig {
    /// The mode of seal-wrapped mounts that have no `seal_wrap_mode` of their own, in all
    /// namespaces. With `envelope`, the seal wraps data keys. With `direct`, the HSM encrypts each
    /// value. With `direct-uncached`, it also decrypts the value for every read.
    pub(crate) default_mode: SealWrapMode,
}

impl StoredRecord for SealWrapConfig {
    const FOLDER: &str = "sealwrap-config";
}

impl SealWrapConfig {
    /// Returns the stored configuration, or the default.
    pub(crate) async fn load(storage: &Storage) -> Result<Self, StorageError> {
        let path = format!("sys/{}", Self::FOLDER);
        let Some(stored) = storage.get(&path, Layer::Barrier).await? else {
            return Ok(Self::default());
        };
        stored.to_record(Self::FOLDER)
    }
}

/// How the seal wrap of a mount has changed since it was enabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SealWrapChange {
    /// The number of changes.
    pub(crate) count: u64,
    /// Whether some values may still have the layer from before the last change. The leader
    /// re-encrypts ("converts") them in the background.
    pub(crate) converting: bool,
    /// Whether the server setting `disable_sealwrap` has suspended seal wrap.
    pub(crate) suspended: bool,
    /// The last change affected only the mode, so all secrets were already seal-wrapped. A value
    /// without seal wrap is then other data, such as metadata, and is not converted.
    #[serde(rename = "only_mode", skip_serializing_if = "Not::not")]
    pub(crate) only_mode_changed: bool,
    /// Only the mode has ever changed, so the server has never written a secret of this mount
    /// without seal wrap, and such a value must be forged.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) always_wrapped: bool,
    /// Whether the mount had direct seal wrap before a change, so that such values may remain until
    /// the conversion ends.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) from_direct: bool,
    /// The number of values that the last complete scan could not convert, if any. Needs
    /// [`strongroom_kit::feature::Feature::SkippedConversions`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) skipped: Option<u64>,
}

impl Mount {
    /// Whether the mount's seal wrap can be changed. The core reads the data of `sys/`, the token
    /// store and the cubbyhole itself, and expects a fixed layer for each value.
    pub(crate) fn may_change_seal_wrap(&self) -> bool {
        !matches!(self.kind.as_str(), "system" | "token" | "cubbyhole")
    }

    /// Whether the mount uses seal wrap when that is not suspended. Engines that store keys, and
    /// external plugins, always use it.
    pub(crate) fn wants_seal_wrap(&self) -> bool {
        self.seal_wrap
            || self.is_credential_engine()
            || self.plugin().is_some()
            || matches!(
                self.kind.as_str(),
                "database" | "identity" | "kmip" | "pki" | "rabbitmq" | "ssh" | "totp" | "transit"
            )
    }

    /// The mount's own mode, or else the default that it last inherited.
    pub(crate) fn effective_seal_wrap_mode(&self) -> SealWrapMode {
        self.seal_wrap_mode.unwrap_or(self.inherited_seal_wrap_mode)
    }

    /// The mode that responses show. `None` if the mount has no mode of its own and uses envelopes
    /// or no seal wrap.
    pub(crate) fn reported_seal_wrap_mode(&self) -> Option<SealWrapMode> {
        let mode = self.effective_seal_wrap_mode();
        if self.seal_wrap_mode.is_none() && mode.is_envelope() {
            return None;
        }
        Some(mode)
    }

    /// Whether the mount writes, or may still hold, values with direct seal wrap.
    pub(crate) fn uses_direct_wrap(&self) -> bool {
        !self.effective_seal_wrap_mode().is_envelope()
            || self
                .seal_wrap_changed
                .is_some_and(|change| change.from_direct)
    }

    /// The mode that the mount would inherit from the cluster's `default`.
    fn mode_to_inherit(&self, default: SealWrapMode) -> SealWrapMode {
        let uses_default =
            self.seal_wrap_mode.is_none() && self.wants_seal_wrap() && self.may_change_seal_wrap();
        if uses_default {
            default
        } else {
            SealWrapMode::Envelope
        }
    }

    pub(crate) fn has_inherited_seal_wrap_mode(&self, default: SealWrapMode) -> bool {
        self.inherited_seal_wrap_mode == self.mode_to_inherit(default)
    }

    /// Inherits the cluster's `default`. For a mount with data, call
    /// [`Mount::record_seal_wrap_changes_since`] next.
    pub(crate) fn inherit_seal_wrap_mode(&mut self, default: SealWrapMode) {
        self.inherited_seal_wrap_mode = self.mode_to_inherit(default);
    }

    /// Compares the mount's settings with those of `before`, and records the conversion of stored
    /// values that the difference requires.
    pub(crate) fn record_seal_wrap_changes_since(&mut self, before: &Self) {
        let old_layer = before.data_layer();
        let new_layer = self.data_layer();
        let previous_change = before.seal_wrap_changed.unwrap_or_default();
        if !new_layer.has_same_stored_form_as(old_layer) {
            self.record_seal_wrap_change();
        }
        let Some(changed) = &mut self.seal_wrap_changed else {
            return;
        };
        if !new_layer.has_same_stored_form_as(old_layer) {
            let was_seal_wrapped = old_layer != Layer::Barrier
                && (!previous_change.converting || previous_change.only_mode_changed);
            changed.only_mode_changed = was_seal_wrapped && new_layer != Layer::Barrier;
            changed.always_wrapped = changed.only_mode_changed
                && before
                    .seal_wrap_changed
                    .is_none_or(|change| change.always_wrapped);
        }
        // Update `from_direct` even if the layer is unchanged, as it is while seal wrap is
        // suspended.
        let is_pending = changed.converting || changed.suspended;
        changed.from_direct = is_pending && before.uses_direct_wrap();
    }

    /// The state that responses show while the `seal_wrap` setting does not describe all stored
    /// values.
    pub(crate) fn seal_wrap_state(&self) -> Option<&'static str> {
        let changed = self.seal_wrap_changed?;
        if changed.suspended {
            Some("disabled")
        } else if changed.converting {
            Some("converting")
        } else {
            None
        }
    }

    /// What an operator must know if the conversion has skipped values.
    pub(crate) fn seal_wrap_warning(&self) -> Option<String> {
        let skipped = self.seal_wrap_changed?.skipped?;
        Some(format!(
            "the conversion has skipped {skipped} of the mount's values; {SKIPPED_VALUES_ADVICE}"
        ))
    }

    /// Records a change of the mount's seal wrap, which starts a conversion.
    pub(crate) fn record_seal_wrap_change(&mut self) {
        self.seal_wrap_changed = Some(self.next_seal_wrap_change());
    }

    /// Records that seal wrap is suspended. That starts no conversion, because `disable_sealwrap`
    /// may be set by mistake on the one node that is now the leader.
    pub(crate) fn record_seal_wrap_suspension(&mut self) {
        self.seal_wrap_changed = Some(SealWrapChange {
            converting: false,
            suspended: true,
            ..self.next_seal_wrap_change()
        });
    }

    fn next_seal_wrap_change(&self) -> SealWrapChange {
        let previous_change = self.seal_wrap_changed.unwrap_or_default();
        SealWrapChange {
            count: previous_change.count.saturating_add(1),
            converting: true,
            suspended: false,
            only_mode_changed: false,
            always_wrapped: false,
            from_direct: previous_change.from_direct,
            skipped: None,
        }
    }

    /// Identifies the mount's table entry, which determines the encryption layer of its secrets, so
    /// that a write can be conditional on that layer being unchanged. In a mount that
    /// [can be recovered](Mount::is_recoverable), the write also fails if the mount is disabled
    /// first. The last state that has the mount then has every write that was acknowledged.
    pub(crate) fn layer_source(&self) -> LayerSource {
        LayerSource {
            path: self.stored_path(),
            mod_index: self.written_at,
            rules: self.write_rules(),
            rules_of: |entry| Some(record::decode::<Self>(entry).ok()?.write_rules()),
        }
    }

    fn write_rules(&self) -> WriteRules {
        WriteRules {
            layer: self.data_layer(),
            is_synchronous: self.dr_synchronous,
            is_disabled: self.tainted && self.is_recoverable(),
        }
    }
}
