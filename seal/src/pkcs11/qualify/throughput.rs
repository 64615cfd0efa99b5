//! Measures how many data keys a token wraps and unwraps with a growing number of sessions.

use std::{
    thread,
    time::{Duration, Instant},
};

use cryptoki::{
    error::{Error as Pkcs11Error, RvError},
    session::Session,
};

use super::{
    report::Throughput,
    seal_key::TestedKey,
    token::{StepError, Token},
};
use crate::{
    blob::SealCipher as _,
    error::{HsmFault, unavailable},
    pkcs11::{
        config::MAX_THREADS,
        keys::{
            conn::{HsmConnection, SessionAccess},
            single_part, trial,
        },
    },
};

/// A node needs these besides `max_parallel`: one for the login, and one for checks.
const RESERVED_SESSIONS: usize = 2;
/// The measurement continues to this many sessions even if the rate has stopped rising.
const MIN_SESSIONS_TRIED: usize = 4;
const AAD: &[u8] = b"strongroom-qualify/1";
const DATA_KEY: [u8; 32] = [0; 32];

/// The outcome of one measurement.
enum Sample {
    Measured(Throughput),
    /// The token refused a session while this many were open, including the login's.
    SessionLimit(usize),
    /// The module's calls must not overlap.
    Serialized,
}

/// Doubles the sessions until the rate stops rising or `max_sessions` is reached, which is set if
/// the token refuses a session. A configured `max_parallel` is never exceeded, because some modules
/// crash with more threads.
pub(super) async fn measure(
    token: &Token,
    key: &TestedKey,
    duration: Duration,
    max_sessions: &mut Option<u64>,
    rates: &mut Vec<Throughput>,
) -> Result<(), StepError> {
    // Both directions must fit into the deadline of a step.
    let duration = duration.min(token.config.call_deadline.saturating_mul(2));
    let limit = match token.options.kept("max_parallel") {
        Some(_) => token.config.worker_count(),
        None => MAX_THREADS,
    };
    let mut sessions = 1;
    loop {
        let key = key.clone();
        let step = token.step(move |conn, session| sample(conn, session, &key, sessions, duration));
        match step.await? {
            Sample::Measured(rate) => rates.push(rate),
            Sample::SessionLimit(open) => *max_sessions = u64::try_from(open).ok(),
            Sample::Serialized => return Ok(()),
        }
        match next_session_count(rates, *max_sessions).map(|next| next.min(limit)) {
            Some(next) if next != sessions => sessions = next,
            Some(_) | None => return Ok(()),
        }
    }
}

/// Returns the largest `max_parallel` for a token with `max_sessions`.
pub(super) fn possible_parallelism(max_sessions: Option<u64>) -> usize {
    let limit = max_sessions.and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.map_or(MAX_THREADS, |limit| limit.saturating_sub(RESERVED_SESSIONS));
    limit.clamp(1, MAX_THREADS)
}

fn next_session_count(rates: &[Throughput], max_sessions: Option<u64>) -> Option<usize> {
    let last = rates.last()?.sessions;
    let is_rising = recommended_parallelism(rates) == Some(last);
    let next = (last * 2).min(possible_parallelism(max_sessions));
    (next > last && (is_rising || last < MIN_SESSIONS_TRIED)).then_some(next)
}

/// Returns the fewest sessions that reach nine tenths of the best rate.
pub(super) fn recommended_parallelism(rates: &[Throughput]) -> Option<usize> {
    let total = |rate: &Throughput| rate.encryptions_per_second + rate.decryptions_per_second;
    let best = rates.iter().map(total).max()?;
    let enough = rates.iter().find(|rate| total(rate) * 10 >= best * 9)?;
    Some(enough.sessions)
}

fn sample(
    conn: &HsmConnection,
    session: &Session,
    key: &TestedKey,
    sessions: usize,
    duration: Duration,
) -> Result<Sample, HsmFault> {
    if sessions > 1 && conn.call_lock.is_some() {
        return Ok(Sample::Serialized);
    }
    let key = &key.resolve(conn)?.handles;
    trial::detect_encrypt_method(conn, key)?;

    // The worker's session is one of those measured, and the session for checks must be available.
    let mut others = Vec::new();
    for _ in 0..sessions {
        match conn.open_session(SessionAccess::ReadOnly) {
            Ok(session) => others.push(session),
            Err(Pkcs11Error::Pkcs11(RvError::SessionCount, _)) if sessions > 1 => {
                return Ok(Sample::SessionLimit(others.len() + 2));
            }
            Err(error) => return Err(error.into()),
        }
    }
    others.pop();

    let encrypted = key.in_session(session).encrypt(AAD, &DATA_KEY)?;
    // Each thread calls the module as a worker does.
    let functions = conn.single_part;
    let encrypt = |session: &Session| {
        single_part::bind_thread(functions);
        key.in_session(session).encrypt(AAD, &DATA_KEY).map(drop)
    };
    let decrypt = |session: &Session| {
        single_part::bind_thread(functions);
        let cipher = key.in_session(session);
        cipher.decrypt(AAD, encrypted.as_ref()).map(drop)
    };
    Ok(Sample::Measured(Throughput {
        sessions,
        encryptions_per_second: rate(session, &mut others, duration, encrypt)?,
        decryptions_per_second: rate(session, &mut others, duration, decrypt)?,
    }))
}

/// Repeats `operation` in all sessions at once, and returns the operations per second.
fn rate(
    own: &Session,
    others: &mut [Session],
    duration: Duration,
    operation: impl Fn(&Session) -> Result<(), HsmFault> + Sync,
) -> Result<u64, HsmFault> {
    let started = Instant::now();
    let repeat = |session: &Session| -> Result<u128, HsmFault> {
        let mut count = 0;
        while count == 0 || started.elapsed() < duration {
            operation(session)?;
            count += 1;
        }
        Ok(count)
    };

    let failed_thread = || HsmFault::from(unavailable("a measuring thread failed"));
    let count = thread::scope(|scope| {
        let mut threads = Vec::new();
        for session in others {
            let repeat = &repeat;
            let thread = thread::Builder::new().spawn_scoped(scope, move || repeat(session));
            threads.push(thread.map_err(|_| failed_thread())?);
        }
        let mut count = repeat(own)?;
        for thread in threads {
            count += thread.join().map_err(|_| failed_thread())??;
        }
        Ok::<_, HsmFault>(count)
    })?;
    let per_second = count * 1_000_000 / started.elapsed().as_micros().max(1);
    Ok(u64::try_from(per_second).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rates(by_sessions: &[(usize, u64)]) -> Vec<Throughput> {
        let rate = |&(sessions, rate)| Throughput {
            sessions,
            encryptions_per_second: rate,
            decryptions_per_second: rate,
        };
        by_sessions.iter().map(rate).collect()
    }

    #[test]
    fn sessions_double_while_the_rate_rises_and_the_token_has_some() {
        let rising = rates(&[(1, 100), (2, 200), (4, 400)]);
        assert_eq!(next_session_count(&rising, None), Some(8));
        assert_eq!(next_session_count(&rising, Some(8)), Some(6));
        assert_eq!(next_session_count(&rising, Some(6)), None);
        assert_eq!(next_session_count(&rates(&[(64, 1)]), Some(999)), None);

        let flat = rates(&[(1, 100), (2, 195), (4, 200)]);
        assert_eq!(next_session_count(&flat, None), None);
        assert_eq!(recommended_parallelism(&flat), Some(2));
    }
}
