//! Keeps a core's audit devices in step with the `audit` stanzas.

use strongroom_core::{audit::NodeAuditConfig, core::Core};
use tokio::sync::watch;

/// Replaces the settings in `current` by those of a reloaded configuration, unless one of their new
/// devices cannot be opened.
pub(crate) async fn reload(current: &watch::Sender<NodeAuditConfig>, reloaded: &NodeAuditConfig) {
    let previous = current.borrow().clone();
    if previous == *reloaded {
        return;
    }
    match reloaded.probe_changes(&previous).await {
        Ok(()) => drop(current.send_replace(reloaded.clone())),
        Err(error) => {
            tracing::error!("reloading the audit settings failed, so they are unchanged: {error}");
        }
    }
}

/// Applies each reload to `core`, which has the settings that `settings` has last seen.
pub(super) async fn apply_reloads(
    core: &Core,
    mut settings: watch::Receiver<NodeAuditConfig>,
) -> ! {
    let has_devices = !settings.borrow().devices().is_empty();
    if has_devices {
        // A device that cannot be opened then fails the health check before it fails a request.
        core.audit().reopen().await;
    }
    while settings.changed().await.is_ok() {
        let reloaded = settings.borrow_and_update().clone();
        core.set_audit_config(&reloaded);
        tracing::info!(devices = ?reloaded.devices().keys(), "reloaded the audit settings");
    }
    std::future::pending().await
}
