//! Decides which mounts and database connections are imported onto which external plugin.
//!
//! Invariants
//! - A mount or database connection is imported onto a plugin only if the cluster's catalog has
//!   that entry after the import.
//! - An entry that the cluster had before the import is never replaced.
//! - Below the level of [`Feature::Plugins`](strongroom_kit::Feature::Plugins), nothing runs on a
//!   plugin, and the operator's mappings have no effect.

mod catalog;
mod options;
mod selection;
#[cfg(test)]
mod tests;

pub use self::options::{PluginMapping, PluginOptions};
pub(crate) use self::{
    catalog::{CATALOG_PREFIX, SourcePluginUse, parse_path},
    options::PluginId,
    selection::{PluginSelector, TargetBackend},
};
