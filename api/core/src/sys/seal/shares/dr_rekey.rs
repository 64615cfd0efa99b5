//! What follows from a rekey for DR replication.

use std::time::{Duration, Instant};

use crate::{
    ports::replication::{DrMode, DrStatus},
    sys::Sys,
};

/// Runs after a rekey. On a secondary, revokes the DR operation tokens, which were generated with
/// the old shares. On a primary, waits briefly for the secondaries to confirm that they have the
/// new recovery key. Returns a warning if that fails.
pub(super) async fn after_rekey(sys: &Sys) -> Option<String> {
    const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    let dr = sys.node.dr()?;
    // Use only half of the remaining time: the rekey's response has the only copy of the new
    // shares, so it must not time out.
    let now = Instant::now();
    let deadline = now + sys.deadline.saturating_duration_since(now) / 2;

    if let Ok(core) = sys.core()
        && core.storage().barrier().dr_role().is_secondary()
    {
        core.attempts().operation_token.cancel().await;
        let error = dr.revoke_operation_tokens(None, deadline).await.err()?;
        return Some(format!(
            "the DR operation tokens of the OLD keys may still be valid ({error}); write all=true \
             to sys/replication/dr/secondary/operation-token/revoke"
        ));
    }
    loop {
        let secondaries = unconfirmed_secondaries(&dr.status().await?)?;
        if Instant::now() >= deadline.min(now + CONFIRMATION_TIMEOUT) {
            return Some(format!(
                "these DR secondaries may still require the OLD keys to generate an operation \
                 token: {secondaries}; keep both until recovery_keys_unconfirmed is gone from \
                 sys/replication/dr/status"
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Names the secondaries that are not known to have the current recovery keys, if there are any.
fn unconfirmed_secondaries(status: &DrStatus) -> Option<String> {
    let peers = &status.secondaries;
    if status.mode == DrMode::Primary && peers.is_empty() && !status.last_error.is_empty() {
        return Some("all, because their status is unavailable".to_owned());
    }
    let unconfirmed = peers.iter().filter(|peer| peer.recovery_keys_unconfirmed);
    let ids: Vec<_> = unconfirmed.map(|peer| peer.node_id.as_str()).collect();
    (!ids.is_empty()).then(|| ids.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_that_could_not_be_read_does_not_confirm_a_rekey() {
        let mut status = DrStatus::default();
        status.mode = DrMode::Primary;
        assert_eq!(unconfirmed_secondaries(&status), None);
        status.last_error = "I/O error".to_owned();
        assert!(unconfirmed_secondaries(&status).is_some());
    }
}
