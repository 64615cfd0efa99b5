//! Whether this node may run plugins now.

use std::sync::Arc;

use strongroom_plugins::PluginHost;

use crate::{
    message::error::ApiError,
    state::{
        core::{Core, PluginRuntime},
        mounts::MountTable,
    },
};

/// A core that can run plugins.
#[derive(Clone, Copy)]
pub(crate) struct Plugins<'a> {
    pub(super) core: &'a Core,
    pub(super) runtime: &'a PluginRuntime,
}

impl Core {
    /// The host of this core's plugins, if [one is set](Core::enable_plugins).
    #[must_use]
    pub fn plugin_host(&self) -> Option<&Arc<PluginHost>> {
        Some(&self.plugin_runtime().get()?.host)
    }

    pub(crate) fn plugins(&self) -> Result<Plugins<'_>, ApiError> {
        let runtime = self.plugin_runtime().get().ok_or_else(|| {
            ApiError::bad_request("external plugins cannot run until the cluster is initialized")
        })?;
        Ok(Plugins {
            core: self,
            runtime,
        })
    }
}

impl Plugins<'_> {
    /// The term in which this node leads, if it may run plugins. Stops the plugins of any other term.
    pub(super) fn term(self, mounts: &MountTable) -> Result<u64, ApiError> {
        let storage = self.core.storage();
        let mut running_term = self.runtime.term.lock();
        let may_lead = (self.runtime.may_act)() && !storage.barrier().dr_role().is_secondary();
        let term = storage.leading_term().filter(|_| may_lead);
        let allowed = mounts.import_state().require_external_changes_allowed();
        let term = allowed.and(term.ok_or(ApiError::NotLeader));

        let current = term.as_ref().ok().copied();
        if std::mem::replace(&mut *running_term, current).is_some_and(|old| Some(old) != current) {
            self.runtime.host.stop_all();
        }
        term
    }
}
