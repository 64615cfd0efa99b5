//! Log levels of the server's parts, which operators can change at run time (`sys/loggers`).

use std::sync::{Mutex, MutexGuard, PoisonError};

use tracing::Level;
use tracing_subscriber::{EnvFilter, reload};

/// Crates that have levels of their own; the first stands for all others of ours.
const PARTS: [&str; 4] = [
    "strongroom",
    "strongroom_api",
    "strongroom_raft",
    "strongroom_seal",
];

/// `None` until the log is started.
static LEVELS: Mutex<Option<Levels>> = Mutex::new(None);

struct Levels {
    configured: Level,
    /// As `PARTS`.
    now: [Level; PARTS.len()],
    /// Puts another filter in place.
    put: Box<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send>,
}

fn lock() -> MutexGuard<'static, Option<Levels>> {
    LEVELS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The filter by which all parts log from `level` on.
pub fn filter(level: Level) -> EnvFilter {
    filter_of(level, &[level; PARTS.len()])
}

/// The most that `sys/monitor` may stream: everything of ours, and the warnings of libraries.
pub(super) fn monitor_filter() -> EnvFilter {
    filter_of(Level::INFO, &[Level::TRACE; PARTS.len()])
}

fn filter_of(configured: Level, now: &[Level; PARTS.len()]) -> EnvFilter {
    // Libraries speak from one level higher, or an info log would be mostly theirs.
    let quieter = match configured.as_str() {
        "TRACE" => "debug",
        "DEBUG" => "info",
        "ERROR" => "error",
        _ => "warn",
    };
    // Two libraries overdo it: cryptoki reports every mechanism it has no name for as an error. openraft warns of every missed heartbeat, which
    // our own transport reports once, and has an error for every change of the membership that another one overtook, which is planned anew,
    // and for every message that finds it stopped, also at an orderly stop. Why it has stopped is logged all the same.
    let mut text = format!(
        "{quieter},cryptoki::mechanism=off,openraft=error,openraft::raft=off,openraft::core::heartbeat=off,openraft::core::sm::handle=off"
    );
    for (part, level) in PARTS.iter().zip(now) {
        text.push_str(&format!(",{part}={level}"));
        if *part == "strongroom_api" {
            text.push_str(&format!(",strongroom_core={level}"));
        }
    }
    EnvFilter::new(text)
}

/// The log was started with the filter for `configured`, which `handle` can replace.
pub fn keep<S: 'static>(configured: Level, handle: reload::Handle<EnvFilter, S>) {
    *lock() = Some(Levels {
        configured,
        now: [configured; PARTS.len()],
        put: Box::new(move |filter| handle.reload(filter)),
    });
}

/// Parts of the server, and the level of each.
pub fn all() -> Vec<(&'static str, Level)> {
    let levels = lock();
    let now = levels.iter().flat_map(|levels| levels.now);
    PARTS.into_iter().zip(now).collect()
}

/// Changes the level of a part, or of all; `None`: as configured.
pub fn set(part: Option<&str>, level: Option<Level>) -> Result<(), String> {
    let mut levels = lock();
    let levels = levels.as_mut().ok_or("the log was not started")?;
    let mut now = levels.now;
    for (name, of_part) in PARTS.iter().zip(&mut now) {
        if part.is_none_or(|part| part == *name) {
            *of_part = level.unwrap_or(levels.configured);
        }
    }
    let put = (levels.put)(filter_of(levels.configured, &now));
    put.map_err(|error| format!("the log's filter was not replaced: {error}"))?;
    levels.now = now;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_speaks_from_its_level_on() {
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(filter(Level::INFO))
            .with_writer(std::io::sink)
            .with_filter_reloading();
        keep(Level::INFO, subscriber.reload_handle());
        tracing::subscriber::with_default(subscriber.finish(), || {
            let speaks = || {
                [
                    tracing::enabled!(target: "strongroom_raft::log", Level::DEBUG),
                    tracing::enabled!(target: "strongroom_kit", Level::DEBUG),
                    tracing::enabled!(target: "hyper", Level::INFO),
                    tracing::enabled!(target: "strongroom_core::http", Level::DEBUG),
                ]
            };
            for (part, level, want) in [
                (None, None, [false, false, false, false]),
                (
                    Some("strongroom_raft"),
                    Some(Level::DEBUG),
                    [true, false, false, false],
                ),
                (
                    Some("strongroom"),
                    Some(Level::TRACE),
                    [true, true, false, false],
                ),
                (Some("strongroom_raft"), None, [false, true, false, false]),
                (
                    Some("strongroom_api"),
                    Some(Level::DEBUG),
                    [false, true, false, true],
                ),
                (None, Some(Level::ERROR), [false, false, false, false]),
            ] {
                set(part, level).unwrap();
                assert_eq!(speaks(), want, "{part:?} {level:?}");
            }
        });
        assert_eq!(all().len(), PARTS.len());
        assert!(all().iter().all(|(_, level)| *level == Level::ERROR));
    }
}
