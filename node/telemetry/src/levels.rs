//! Per-logger log levels, which operators can change at run time (`sys/loggers`).

use parking_lot::Mutex;
use tracing::Level;
use tracing_subscriber::{EnvFilter, reload};

/// Loggers that have their own level. The first covers all other Strongroom crates;
/// `strongroom_api` also covers `strongroom_core`.
const LOGGERS: [&str; 4] = [
    "strongroom",
    "strongroom_api",
    "strongroom_raft",
    "strongroom_seal",
];

/// `None` until logging is initialized.
static LEVELS: Mutex<Option<LogFilterState>> = Mutex::new(None);

struct LogFilterState {
    configured: Level,
    /// The level of each logger, in the order of [`LOGGERS`].
    current: [Level; LOGGERS.len()],
    /// Replaces the active filter.
    reload_filter: Box<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send>,
}

/// A filter that sets all loggers to `level`.
pub fn filter(level: Level) -> EnvFilter {
    build_filter(level, &[level; LOGGERS.len()])
}

/// The upper bound on what `sys/monitor` may stream: all of Strongroom's events, and warnings and
/// errors from libraries.
pub(super) fn monitor_filter() -> EnvFilter {
    build_filter(Level::INFO, &[Level::TRACE; LOGGERS.len()])
}

fn build_filter(configured: Level, current: &[Level; LOGGERS.len()]) -> EnvFilter {
    // At `info`, `debug` and `trace`, libraries log one level less verbosely, or their output would
    // dominate the log.
    let library_level = match configured.as_str() {
        "TRACE" => "debug",
        "DEBUG" => "info",
        "ERROR" => "error",
        _ => "warn",
    };
    // Two libraries are too noisy. cryptoki logs an error for every mechanism that it has no name
    // for. openraft warns about a missed heartbeat, which the transport already reports once.
    // It also logs an error for every membership change that conflicts with another one, although
    // the change is retried, and for every message that arrives after it has stopped, even in a
    // graceful shutdown. The reason why it stopped is still logged.
    let mut directives = format!(
        "{library_level},cryptoki::mechanism=off,openraft=error,openraft::raft=off,\
         openraft::core::heartbeat=off,openraft::core::sm::handle=off"
    );
    // rustls warns about a client's mistakes at any rate. The listener logs them at a bounded one.
    if library_level == "warn" {
        directives.push_str(",rustls=error");
    }
    for (logger, level) in LOGGERS.iter().zip(current) {
        directives.push_str(&format!(",{logger}={level}"));
        if *logger == "strongroom_api" {
            directives.push_str(&format!(",strongroom_core={level}"));
        }
    }
    EnvFilter::new(directives)
}

/// Enables level changes. `handle` replaces the filter that logging was initialized with, at level
/// `configured`.
pub fn register_reload_handle<S: 'static>(configured: Level, handle: reload::Handle<EnvFilter, S>) {
    *LEVELS.lock() = Some(LogFilterState {
        configured,
        current: [configured; LOGGERS.len()],
        reload_filter: Box::new(move |filter| handle.reload(filter)),
    });
}

/// The name and current level of each logger.
pub fn current_levels() -> Vec<(&'static str, Level)> {
    let levels = LEVELS.lock();
    let current = levels.iter().flat_map(|levels| levels.current);
    LOGGERS.into_iter().zip(current).collect()
}

/// Sets the level of one logger, or of all if `logger` is `None`. A `level` of `None` restores the
/// configured level.
pub fn set_level(logger: Option<&str>, level: Option<Level>) -> Result<(), String> {
    let mut levels = LEVELS.lock();
    let levels = levels.as_mut().ok_or("the log was not started")?;
    let mut current = levels.current;
    for (name, logger_level) in LOGGERS.iter().zip(&mut current) {
        if logger.is_none_or(|logger| logger == *name) {
            *logger_level = level.unwrap_or(levels.configured);
        }
    }
    let reloaded = (levels.reload_filter)(build_filter(levels.configured, &current));
    reloaded.map_err(|error| format!("the log's filter was not replaced: {error}"))?;
    levels.current = current;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_logger_enables_the_events_at_its_own_level() {
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(filter(Level::INFO))
            .with_writer(std::io::sink)
            .with_filter_reloading();
        register_reload_handle(Level::INFO, subscriber.reload_handle());
        tracing::subscriber::with_default(subscriber.finish(), || {
            let enabled_events = || {
                [
                    tracing::enabled!(target: "strongroom_raft::log", Level::DEBUG),
                    tracing::enabled!(target: "strongroom_kit", Level::DEBUG),
                    tracing::enabled!(target: "hyper", Level::INFO),
                    tracing::enabled!(target: "strongroom_core::http", Level::DEBUG),
                ]
            };
            for (logger, level, want) in [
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
                set_level(logger, level).unwrap();
                assert_eq!(enabled_events(), want, "{logger:?} {level:?}");
            }
        });
        assert_eq!(current_levels().len(), LOGGERS.len());
        assert!(
            current_levels()
                .iter()
                .all(|(_, level)| *level == Level::ERROR)
        );
    }
}
