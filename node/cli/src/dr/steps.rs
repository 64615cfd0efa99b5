//! The steps of a switchover. Each is retried across leader changes, and the cluster's DR status
//! decides whether it has succeeded.
//!
//! Invariant: no promotion is sent with `force`.
//!
//! `old` is the primary before the switchover, and `new` the one after it. The *operator token* is
//! one that a secondary accepts.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use serde_json::{Value, json};
use strongroom_core::ports::replication::{DrMode, DrState, DrStatus};

use super::site::{
    self, ELECTION_TIMEOUT, FailureEffect, SiteClient, SiteError, poll, retry, strings, text,
};

/// Why a demotion or promotion could not be confirmed.
pub(super) struct ModeChangeError {
    pub(super) error: SiteError,
    /// No attempt can have taken effect, and the cluster reports its previous mode.
    pub(super) is_certain: bool,
}

/// Sends a demotion or promotion until the cluster is in `mode`. Returns the server's warnings.
pub(super) fn change_mode(
    cluster: &mut SiteClient,
    token: &str,
    (path, body): (&str, &Value),
    mode: DrMode,
    timeout: Duration,
) -> Result<Vec<String>, ModeChangeError> {
    let mut may_have_changed = false;
    let response = retry(timeout, || {
        if may_have_changed && cluster.status().is_ok_and(|status| status.mode == mode) {
            return Ok(Value::Null);
        }
        let response = cluster.put(token, path, body);
        may_have_changed |=
            matches!(&response, Err(error) if error.outcome == FailureEffect::Unknown);
        response
    });
    let error = match response {
        Ok(response) => return Ok(strings(response.get("warnings"))),
        Err(error) => error,
    };

    let status = retry(ELECTION_TIMEOUT, || {
        let status = cluster.status()?;
        // The retry is rejected if the first attempt took effect. A follower may still report the
        // old mode then, so keep polling.
        if may_have_changed && status.mode != mode {
            return Err(SiteError::unknown("the mode has not changed".to_owned()));
        }
        Ok(status)
    });
    match status {
        Ok(status) if status.mode == mode => Ok(Vec::new()),
        status => Err(ModeChangeError {
            error,
            is_certain: status.is_ok(),
        }),
    }
}

/// Waits until the secondary has every write of the demoted primary, or has been promoted.
pub(super) fn drain(
    (old, new): (&mut SiteClient, &mut SiteClient),
    timeout: Duration,
    interrupted: &AtomicBool,
) -> Result<(), SiteError> {
    let is_interrupted = |_: &SiteError| interrupted.load(Ordering::Relaxed);
    poll(timeout, is_interrupted, || {
        let demoted = old.status()?;
        let secondary = new.status()?;
        let is_drained = demoted.mode == DrMode::Secondary
            && secondary.drained
            && secondary.last_remote_wal == demoted.last_wal;
        if is_drained || secondary.mode == DrMode::Primary {
            return Ok(());
        }
        Err(SiteError::unknown(format!(
            "it has the log through index {} of {}; {}",
            secondary.last_remote_wal,
            demoted.last_wal,
            describe(&secondary)
        )))
    })
}

/// Makes `old` a secondary of the primary `new`. The whole sequence can be repeated.
pub(super) fn attach(
    (old, new): (&mut SiteClient, &mut SiteClient),
    (operator_token, caller_token): (&str, &str),
    allow_without_hsm: bool,
    timeout: Duration,
) -> Result<(), SiteError> {
    poll(timeout, SiteError::is_denied, || {
        // The secondary's ID is derived from its cluster ID, so if `new` already lists that ID, an
        // earlier attempt has added it.
        let seal_status = old.get(None, site::SEAL_STATUS)?;
        let cluster_id = text(&seal_status, "/cluster_id")?;
        let id = format!("cluster-{}", cluster_id.get(..8).unwrap_or(cluster_id));
        let key = old.put(operator_token, site::PUBLIC_KEY, &json!({}))?;
        let primary = new.status()?;
        if primary.mode != DrMode::Primary {
            let why = format!("{} is not the primary", new.address);
            return Err(SiteError::unknown(why));
        }
        if primary.secondaries.iter().any(|peer| peer.node_id == id) {
            new.put(caller_token, site::REVOKE_SECONDARY, &json!({ "id": id }))?;
        }

        let request = json!({
            "id": id,
            "ttl": "5m",
            "secondary_public_key": text(&key, "/data/secondary_public_key")?,
            "allow_without_hsm": allow_without_hsm,
        });
        let issued = new.put(caller_token, site::SECONDARY_TOKEN, &request)?;
        let request = json!({ "token": text(&issued, "/data/token")? });
        old.put(operator_token, site::UPDATE_PRIMARY, &request)
            .map(drop)
    })
}

/// Waits until `secondary` receives the changes of `primary`.
pub(super) fn stream(
    (primary, secondary): (&mut SiteClient, &mut SiteClient),
    timeout: Duration,
) -> Result<(), SiteError> {
    retry(timeout, || {
        let epoch = primary.status()?.epoch;
        let status = secondary.status()?;
        if status.state == DrState::StreamWals && status.promotable && status.epoch == epoch {
            return Ok(());
        }
        Err(SiteError::unknown(describe(&status)))
    })
}

fn describe(status: &DrStatus) -> String {
    let state = json!(status.state);
    match status.last_error.as_str() {
        "" => format!("its state is {state}"),
        error => format!("its state is {state}: {error}"),
    }
}
