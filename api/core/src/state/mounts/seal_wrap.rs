//! A mount's seal wrap mode, the cluster's default for it, and how a mount's seal wrap has changed since it was enabled.

use std::ops::Not;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{StoredRecord, record};

use super::Mount;
use crate::storage::{Layer, LayerSource, Storage, StorageError};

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
    // The same, and the HSM decrypts a value for every read.
    DirectUncached,
}

impl SealWrapMode {
    /// As in requests.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        serde_json::from_value(name.into()).ok()
    }

    pub(crate) fn is_envelope(&self) -> bool {
        *self == Self::Envelope
    }

    /// Whether it protects less than `other`.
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
    /// The mode of seal-wrapped mounts that have no `seal_wrap_mode` of their own, in all namespaces. With `envelope`, the seal wraps
    /// data keys. With `direct`, the HSM encrypts each value. With `direct-uncached`, it also decrypts the value for every read.
    pub(crate) default_mode: SealWrapMode,
}

impl StoredRecord for SealWrapConfig {
    const FOLDER: &str = "sealwrap-config";
}

impl SealWrapConfig {
    /// What is stored, or the default.
    pub(crate) async fn load(storage: &Storage) -> Result<Self, StorageError> {
        let path = format!("sys/{}", Self::FOLDER);
        let Some(stored) = storage.get(&path, Layer::Barrier).await? else {
            return Ok(Self::default());
        };
        record::decode(&stored.value).map_err(|_| StorageError::Malformed(Self::FOLDER))
    }
}

/// How the seal wrap of a mount has changed since it was enabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SealWrapChange {
    /// How often.
    pub(crate) count: u64,
    /// Not all values have followed the last change yet.
    pub(crate) converting: bool,
    /// By `disable_sealwrap`.
    pub(crate) suspended: bool,
    /// Only the mode has changed: a value without seal wrap is no secret, and is not converted.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) only_mode: bool,
    /// Only the mode has ever changed, so a secret without seal wrap is a forgery.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) always_wrapped: bool,
    /// Values that the HSM has encrypted directly may remain until the conversion ends.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) from_direct: bool,
}

impl Mount {
    /// Whether its seal wrap can be changed. The system reads its own mounts directly, and names each value's layer.
    pub(crate) fn may_change_seal_wrap(&self) -> bool {
        !matches!(self.kind.as_str(), "system" | "token" | "cubbyhole")
    }

    /// Whether it has seal wrap, unless that is suspended. Engines that store keys always have it.
    pub(crate) fn wants_seal_wrap(&self) -> bool {
        self.seal_wrap
            || matches!(
                self.kind.as_str(),
                "database" | "identity" | "pki" | "rabbitmq" | "ssh" | "totp" | "transit"
            )
    }

    /// Its own mode, or else the cluster's default as it last followed it.
    pub(crate) fn effective_seal_wrap_mode(&self) -> SealWrapMode {
        self.seal_wrap_mode.unwrap_or(self.inherited_seal_wrap_mode)
    }

    /// For clients; `None`: envelopes by default, or no seal wrap.
    pub(crate) fn reported_seal_wrap_mode(&self) -> Option<SealWrapMode> {
        let is_notable =
            self.seal_wrap_mode.is_some() || !self.effective_seal_wrap_mode().is_envelope();
        is_notable.then(|| self.effective_seal_wrap_mode())
    }

    /// Whether it writes, or may still hold, values with direct seal wrap.
    pub(crate) fn uses_direct_wrap(&self) -> bool {
        !self.effective_seal_wrap_mode().is_envelope()
            || self
                .seal_wrap_changed
                .is_some_and(|change| change.from_direct)
    }

    /// What it would inherit from the cluster's `default`.
    fn mode_to_inherit(&self, default: SealWrapMode) -> SealWrapMode {
        let uses_default =
            self.seal_wrap_mode.is_none() && self.wants_seal_wrap() && self.may_change_seal_wrap();
        if uses_default {
            default
        } else {
            SealWrapMode::Envelope
        }
    }

    pub(crate) fn has_inherited_mode(&self, default: SealWrapMode) -> bool {
        self.inherited_seal_wrap_mode == self.mode_to_inherit(default)
    }

    /// Takes over the cluster's `default`. A mount with data needs [`Mount::record_seal_wrap_changes_since`] next.
    pub(crate) fn inherit_mode(&mut self, default: SealWrapMode) {
        self.inherited_seal_wrap_mode = self.mode_to_inherit(default);
    }

    /// Starts the conversion that the settings call for, which were those of `before`.
    pub(crate) fn record_seal_wrap_changes_since(&mut self, before: &Self) {
        let (old, new) = (before.data_layer(), self.data_layer());
        let previous_change = before.seal_wrap_changed.unwrap_or_default();
        if !new.has_same_form_as(old) {
            self.record_seal_wrap_change(false);
        }
        let Some(changed) = &mut self.seal_wrap_changed else {
            return;
        };
        if !new.has_same_form_as(old) {
            let was_wrapped =
                old != Layer::Barrier && (!previous_change.converting || previous_change.only_mode);
            changed.only_mode = was_wrapped && new != Layer::Barrier;
            changed.always_wrapped = changed.only_mode
                && before
                    .seal_wrap_changed
                    .is_none_or(|change| change.always_wrapped);
        }
        // Also while seal wrap is suspended, when the layer stays the same.
        let is_pending = changed.converting || changed.suspended;
        changed.from_direct = is_pending && before.uses_direct_wrap();
    }

    /// For clients, while `seal_wrap` is not the whole truth.
    pub(crate) fn seal_wrap_state(&self) -> Option<&'static str> {
        let changed = self.seal_wrap_changed?;
        changed
            .suspended
            .then_some("disabled")
            .or(changed.converting.then_some("converting"))
    }

    /// Nothing is unwrapped for a suspension: it may be one node's mistake.
    pub(crate) fn record_seal_wrap_change(&mut self, suspended: bool) {
        let previous_change = self.seal_wrap_changed.unwrap_or_default();
        self.seal_wrap_changed = Some(SealWrapChange {
            count: previous_change.count.saturating_add(1),
            converting: !suspended,
            suspended,
            only_mode: false,
            always_wrapped: false,
            from_direct: previous_change.from_direct,
        });
    }

    /// Its entry, which determines the layer of its secrets.
    pub(crate) fn layer_source(&self) -> LayerSource {
        LayerSource {
            path: self.stored_path(),
            mod_index: self.written_at,
            layer: self.data_layer(),
            layer_of: |entry| {
                record::decode::<Self>(entry)
                    .ok()
                    .map(|mount| mount.data_layer())
            },
        }
    }
}
