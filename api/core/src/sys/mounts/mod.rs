//! Mounts, their plugins, their leases and their managed keys.

pub(super) mod catalog;
pub(crate) mod endpoints;
mod external;
pub(crate) mod leases;
pub(super) mod managed_keys;
pub(crate) mod mount_fields;
pub(super) mod plugin_catalog;
pub(super) mod plugins;
pub(super) mod remount;
mod synchronous;
mod unmount_warnings;
