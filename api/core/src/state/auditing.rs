//! Stores the fact that the cluster is audited, and keeps a node in step with it between requests.

use std::{sync::Arc, time::Instant};

use super::{core::Core, mounts, settings::put_setting};
use crate::{
    audit::ClusterAuditing,
    message::error::ApiError,
    ports::RequestId,
    storage::{Batch, ReadSetGuard},
};

impl Core {
    /// On a node with an `audit` stanza, marks the cluster as audited. On a node without a device,
    /// searches for one that has a device. Every node calls this periodically.
    ///
    /// # Errors
    /// Fails if storage is unavailable until `deadline`, or after a concurrent change.
    pub async fn maintain_auditing(&self, deadline: Instant) -> Result<(), ApiError> {
        let table = self.mount_table().await?;
        table.configure_audit(self.audit());
        self.audit().refresh_recipient().await;
        if table.auditing().audited
            || !self.audit().has_declared_devices()
            || self.storage().barrier().dr_role().is_secondary()
        {
            return Ok(());
        }

        let auditing = ClusterAuditing {
            audited: true,
            required: false,
        };
        let mut batch = Batch::default();
        put_setting(&auditing, &mut batch)?;
        mounts::bump_version_if_settings_change(&table, &mut batch)?;
        // `guarded` storage sends its commands to the leader.
        let guard = Arc::new(ReadSetGuard::new(Vec::new()));
        let storage = self.storage().guarded(guard);
        storage
            .commit(batch, &RequestId::random(), deadline)
            .await?;
        Ok(())
    }
}
