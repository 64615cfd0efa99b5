//! An import from Vault or OpenBao: its steps, and how its items are stored.
//!
//! The importer calls [`begin`], [`load`] for each batch of items, and [`finish`]. An operator then
//! either activates the import, or deletes its data again with [`discard`].
//!
//! Invariant: every command that stores or deletes imported data is conditional on the [progress
//! record](progress), so a delayed one from an earlier request writes nothing.

pub(crate) mod begin;
pub(crate) mod credentials;
pub(crate) mod discard;
pub(crate) mod finish;
pub(crate) mod item;
mod levels;
pub(crate) mod load;
mod mounts;
pub(crate) mod outage;
pub(crate) mod plugins;
pub(crate) mod progress;

use crate::state::settings::{put_setting, setting_path};

/// The folders of `sys/` and `auth/token/` that an import may write in. The path of an imported
/// entry is one of them, or lies below one.
pub(crate) const SYSTEM_FOLDERS: [&str; 5] =
    ["policy", "policy-password", "quotas", "web", "token/role"];
