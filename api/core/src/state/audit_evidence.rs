//! Connects a core to the node's chains and system events, which outlive it.

use std::{sync::Arc, time::Instant};

use strongroom_kit::Feature;

use super::core::Core;
use crate::{
    audit::{AuditChains, SystemEventQueue},
    message::error::ApiError,
};

/// Makes the devices of `core` report to `chains`, and its commands to `events`. It must precede
/// the start of the first device. Only the first call counts.
pub fn attach(core: &Core, chains: &Arc<AuditChains>, events: &Arc<SystemEventQueue>) {
    core.audit().track_chains(chains);
    let events = Arc::clone(events);
    core.storage()
        .set_event_receiver(Box::new(move |committed| events.report(committed)));
}

/// Waits until this node knows the cluster's current devices. A node that has just joined may have
/// an older table, and would discard the events of its own start. A node that already has a device
/// for them does not wait, so it records its start also without a quorum.
///
/// # Errors
/// When there is no leader by `deadline`.
pub async fn load_devices(core: &Core, deadline: Instant) -> Result<(), ApiError> {
    if !wants_system_records(core).await? {
        core.storage().linearize(deadline).await?;
        core.mount_table().await?.configure_audit(core.audit());
        core.audit().refresh_recipient().await;
    }
    Ok(())
}

async fn wants_system_records(core: &Core) -> Result<bool, ApiError> {
    core.mount_table().await?.configure_audit(core.audit());
    // An earlier version would refuse a file that has only system records.
    let is_allowed = core.storage().feature_level() >= Feature::SystemAuditRecords.level();
    Ok(is_allowed && core.audit().wants_system_records())
}

/// Writes the queued events to the devices that take them, or discards them if there is none.
///
/// # Errors
/// When the list of devices cannot be read, or all of them fail.
pub async fn write_system_records(core: &Core, events: &SystemEventQueue) -> Result<(), ApiError> {
    if wants_system_records(core).await? {
        events.write_to(core.audit()).await?;
    } else {
        events.discard();
    }
    Ok(())
}

/// Waits until the devices have written all records that are queued. The caller limits the time.
pub async fn drain_devices(core: &Core) {
    core.audit().drain().await;
}
