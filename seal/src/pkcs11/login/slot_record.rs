//! Records which token was in a slot, for a configuration that selects its token by slot alone.
//!
//! Modules renumber their slots, and the PIN would then count as a wrong one on another token. The
//! record is a file beside the PIN guard, with the slot number and the token's label. It holds no
//! serial number, which changes when a token is restored to another device.

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::guard_file::{remove_durably, write_durably};
use crate::{
    error::{HsmError, misconfigured},
    pkcs11::config::HsmConfig,
};

#[derive(PartialEq, Serialize, Deserialize)]
struct SlotRecord {
    slot: u64,
    label: String,
}

impl SlotRecord {
    /// Returns `None` if `config` also selects the token by its label or serial number.
    fn new(config: &HsmConfig, label: &str) -> Option<Self> {
        let is_named = config.token_label.is_some() || config.token_filter.serial.is_some();
        match config.slot {
            Some(slot) if !is_named => Some(Self {
                slot,
                label: label.to_owned(),
            }),
            Some(_) | None => None,
        }
    }

    fn load(guard: &Path) -> io::Result<Option<Self>> {
        match fs::read(record_path(guard)) {
            Ok(json) => Ok(Some(serde_json::from_slice(&json)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn record_path(guard: &Path) -> PathBuf {
    let mut path = OsString::from(guard);
    path.push(".slot");
    path.into()
}

/// Fails if the configured slot held a token with another label than `label` at the last login.
pub(super) fn check(config: &HsmConfig, label: &str) -> Result<(), HsmError> {
    let Some(current) = SlotRecord::new(config, label) else {
        return Ok(());
    };
    let recorded = SlotRecord::load(&config.pin_guard).map_err(|error| {
        misconfigured(format!(
            "no PIN is tried, because {} cannot be read: {error}",
            record_path(&config.pin_guard).display()
        ))
    })?;

    match recorded {
        Some(recorded) if recorded.slot == current.slot && recorded != current => {
            Err(misconfigured(format!(
                "no PIN is tried, because slot {} held the token `{}` at the last login, and now \
                 holds another; replace slot by token_label, or run `strongroom operator \
                 seal-reset-pin-guard` if the new token is the right one",
                recorded.slot, recorded.label
            )))
        }
        Some(_) | None => Ok(()),
    }
}

/// Records that the token `label` has accepted the PIN.
pub(super) fn save(config: &HsmConfig, label: &str) -> io::Result<()> {
    let current = SlotRecord::new(config, label);
    match current {
        None => clear(&config.pin_guard),
        Some(_) if SlotRecord::load(&config.pin_guard)? == current => Ok(()),
        Some(record) => write_durably(
            &record_path(&config.pin_guard),
            &serde_json::to_vec(&record)?,
        ),
    }
}

/// Removes the record that belongs to the PIN guard at `guard`.
pub(super) fn clear(guard: &Path) -> io::Result<()> {
    remove_durably(&record_path(guard))
}
