//! Uses a key continuously, and records how the supervisor gets through outages.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use super::{
    options::Progress,
    report::{Outage, Recovery, WatchReport},
    seal_key::TestedKey,
    token::{StepError, Token},
};
use crate::{
    blob::{self, SealKeyUse},
    error::{HsmError, HsmFault, SealHealth, describe_pkcs11_error},
    pkcs11::{busy, keys::find::KeySearch},
    sync::lock,
};

const PAUSE: Duration = Duration::from_millis(50);
/// A round trip that takes this much longer than the fastest one is an outage, even if it succeeds.
const STALL: Duration = Duration::from_secs(1);
const MAX_ERRORS_PER_OUTAGE: usize = 16;

/// Identifies a connection, and the login and the initialization of the module that it belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ConnectionId {
    context_id: u64,
    login_generation: u64,
    generation: u64,
}

/// One encryption, with its proof that the key is still the same.
struct RoundTrip {
    started: Instant,
    has_succeeded: bool,
    /// Includes errors after which the supervisor's own retry succeeded.
    errors: Vec<String>,
    /// An error that passed when the same call was repeated.
    refusal: Option<String>,
}

/// Watches until the run is stopped, or for `limit`.
pub(super) async fn observe(
    token: &Token,
    key: &TestedKey,
    limit: Option<Duration>,
    progress: Progress<'_>,
) -> Result<WatchReport, StepError> {
    let config = key.seal_config();
    token.module.open(&config, KeySearch::Always).await?;
    progress("Watching. Fail over or unplug the device now, and press Ctrl-C when it is back");

    let started = Instant::now();
    let mut report = WatchReport::default();
    let mut connection = connection_id(token);
    let mut fastest = Duration::MAX;
    let mut current: Option<Outage> = None;
    while !token.is_stopped() && limit.is_none_or(|limit| started.elapsed() < limit) {
        let mut trip = round_trip(token, key.record.version).await;
        let refusal = trip.refusal.take();
        let elapsed = trip.started.elapsed();
        let recovered = if trip.has_succeeded {
            connection_id(token)
        } else {
            None
        };
        if recovered.is_some() {
            report.round_trips += 1;
            fastest = fastest.min(elapsed);
        }

        let has_stalled = elapsed > fastest.saturating_add(STALL) || refusal.is_some();
        if current.is_none() && (recovered != connection || has_stalled || !trip.errors.is_empty())
        {
            progress("An outage has begun");
            current = Some(Outage {
                start_ms: millis(trip.started.duration_since(started)),
                ..Outage::default()
            });
        }
        if let Some(outage) = &mut current {
            outage.add(trip, token.module.shared().has_failed_proof());
            outage.duration_ms = millis(started.elapsed()).saturating_sub(outage.start_ms);
        }
        if let Some(recovered) = recovered
            && let Some(mut outage) = current.take()
        {
            outage.end(connection.replace(recovered), recovered);
            let refusal = refusal.filter(|code| !outage.errors.contains(code));
            outage.errors.extend(refusal);
            progress(&outage.to_string());
            report.outages.push(outage);
        }
        tokio::time::sleep(PAUSE).await;
    }

    report.outages.extend(current);
    report.duration_ms = millis(started.elapsed());
    Ok(report)
}

impl Outage {
    fn add(&mut self, trip: RoundTrip, has_failed_proof: bool) {
        self.failed_round_trips += u64::from(!trip.has_succeeded);
        if has_failed_proof {
            self.same_key = Some(false);
        }
        for error in trip.errors {
            if self.errors.len() < MAX_ERRORS_PER_OUTAGE && !self.errors.contains(&error) {
                self.errors.push(error);
            }
        }
    }

    fn end(&mut self, before: Option<ConnectionId>, after: ConnectionId) {
        self.same_key.get_or_insert(true);
        self.recovery = Some(match before {
            Some(before) if before == after && self.errors.is_empty() => Recovery::Waiting,
            Some(before) if before == after => Recovery::NewSession,
            Some(before) if before.login_generation == after.login_generation => {
                Recovery::NewKeySearch
            }
            Some(before) if before.context_id == after.context_id => Recovery::NewLogin,
            Some(_) | None => Recovery::Reinitialization,
        });
    }
}

async fn round_trip(token: &Token, version: u32) -> RoundTrip {
    let started = Instant::now();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let codes = Arc::clone(&seen);
    // For this use, the cipher also decrypts the canary.
    let call = token
        .module
        .with_key(SealKeyUse::Encrypt(version), move |cipher| {
            blob::self_test(cipher).inspect_err(|fault| {
                if let HsmFault::Module(error) = fault {
                    lock(&codes).push(describe_pkcs11_error(error));
                }
            })?;
            Ok(busy::take_last_refusal())
        });
    let outcome = call.await;

    let mut errors = std::mem::take(&mut *lock(&seen));
    let is_stuck = token.module.shared().health() == SealHealth::Stuck;
    errors.extend(match &outcome {
        Ok(_) => None,
        Err(_) if is_stuck => Some(HsmError::Timeout.to_string()),
        Err(HsmError::Unavailable { why } | HsmError::Misconfigured { why }) => Some(why.clone()),
        Err(error) => Some(error.to_string()),
    });
    RoundTrip {
        started,
        has_succeeded: outcome.is_ok(),
        errors,
        refusal: outcome.ok().flatten(),
    }
}

fn connection_id(token: &Token) -> Option<ConnectionId> {
    let conn = token.module.shared().gate.current_connection()?;
    Some(ConnectionId {
        context_id: conn.context_id,
        login_generation: conn.login_generation,
        generation: conn.generation,
    })
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
