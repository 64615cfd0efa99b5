//! The tracing layer behind `sys/monitor`: copies log lines to subscribers.
//!
//! Invariants
//! - Logging never waits for a subscriber. One that is too slow loses lines, and is told how many.
//! - Memory is bounded: [`MAX_SUBSCRIBERS`] buffers of [`BUFFERED_LINES`] lines, whose values are
//!   truncated.
//! - Libraries are streamed only at `warn` and above, whatever level is requested, because their
//!   debug output can contain secrets.
//! - Without a subscriber the layer enables no event, so it costs nothing.

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use strongroom_core::ports::{ClusterError, MonitorFormat};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{Level, Metadata, Subscriber, level_filters::LevelFilter, subscriber::Interest};
use tracing_subscriber::{
    Layer,
    filter::FilterExt,
    layer::{Context, Filter},
    registry::LookupSpan,
};

use super::{
    levels,
    log_line::{LogLine, LogLineLayer},
};

const MAX_SUBSCRIBERS: usize = 16;
/// Buffer size for each subscriber, as in Vault.
const BUFFERED_LINES: usize = 512;

static SUBSCRIBERS: Mutex<Vec<MonitorSubscription>> = Mutex::new(Vec::new());
/// The most verbose level of all subscribers. It has its own lock, because `tracing` reads it while
/// it holds locks of its own.
static MAX_SUBSCRIBED_LEVEL: RwLock<LevelFilter> = RwLock::new(LevelFilter::OFF);
/// Serializes rebuilds of the callsite cache. Concurrent rebuilds could leave a stale level in it.
static CALLSITE_REBUILD_LOCK: Mutex<()> = Mutex::new(());

/// Creates the layer. The node's own log must also use a per-layer filter, because a global one
/// would hide events from this layer.
pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let filter = FilterExt::<S>::and(SubscribedLevelFilter, levels::monitor_filter());
    Layer::<S>::with_filter(LogLineLayer(send_to_subscribers), filter)
}

/// Subscribes until the receiver is dropped or `stop` is cancelled.
pub fn subscribe(
    level: Level,
    format: MonitorFormat,
    stop: CancellationToken,
) -> Result<mpsc::Receiver<Bytes>, ClusterError> {
    let (sender, receiver) = mpsc::channel(BUFFERED_LINES);
    update_subscribers(|subscribers| {
        if subscribers.len() >= MAX_SUBSCRIBERS {
            return Err(ClusterError::Unavailable(format!(
                "this node already streams its log to {MAX_SUBSCRIBERS} clients"
            )));
        }
        subscribers.push(MonitorSubscription {
            level,
            format,
            sender: sender.clone(),
            dropped_lines: 0,
        });
        Ok(())
    })?;

    tokio::spawn(async move {
        stop.run_until_cancelled(sender.closed()).await;
        update_subscribers(|subscribers| {
            subscribers.retain(|other| !other.sender.same_channel(&sender))
        });
    });
    Ok(receiver)
}

fn max_subscribed_level() -> LevelFilter {
    *MAX_SUBSCRIBED_LEVEL.read()
}

/// Updates the subscriber list, and enables the events at the subscribed levels.
fn update_subscribers<T>(update: impl FnOnce(&mut Vec<MonitorSubscription>) -> T) -> T {
    let mut subscribers = SUBSCRIBERS.lock();
    let outcome = update(&mut subscribers);
    let level = subscribers.iter().map(|subscriber| subscriber.level).max();
    *MAX_SUBSCRIBED_LEVEL.write() = level.into();
    drop(subscribers);
    let _rebuilding = CALLSITE_REBUILD_LOCK.lock();
    tracing::callsite::rebuild_interest_cache();
    outcome
}

struct MonitorSubscription {
    level: Level,
    format: MonitorFormat,
    sender: mpsc::Sender<Bytes>,
    /// Lines that were lost since the last one was queued.
    dropped_lines: u64,
}

impl MonitorSubscription {
    fn send(&mut self, line: &LogLine) {
        // After dropped lines, the notice about them needs a slot too.
        if self.sender.capacity() <= usize::from(self.dropped_lines > 0) {
            self.dropped_lines += 1;
            return;
        }
        let dropped = std::mem::take(&mut self.dropped_lines);
        let notice = (dropped > 0).then(|| {
            let message = format!("Monitor dropped {dropped} logs during monitor request");
            LogLine::notice(Level::WARN, module_path!(), message)
        });
        for line in notice.iter().chain([line]) {
            // Capacity was checked, so this fails only if the client has disconnected.
            drop(self.sender.try_send(line.render(self.format).into()));
        }
    }
}

/// Enables the events that at least one subscriber has requested.
struct SubscribedLevelFilter;

impl<S> Filter<S> for SubscribedLevelFilter {
    fn enabled(&self, metadata: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        *metadata.level() <= max_subscribed_level()
    }

    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        if *metadata.level() <= max_subscribed_level() {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(max_subscribed_level())
    }
}

fn send_to_subscribers(line: &LogLine) {
    for subscriber in SUBSCRIBERS.lock().iter_mut() {
        if line.level <= subscriber.level {
            subscriber.send(line);
        }
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    /// The queued lines, without time and level.
    fn drain(lines: &mut mpsc::Receiver<Bytes>) -> Vec<String> {
        let lines = std::iter::from_fn(|| lines.try_recv().ok());
        let text = |line: Bytes| {
            String::from_utf8_lossy(&line)
                .split_once(": ")
                .unwrap()
                .1
                .trim()
                .to_owned()
        };
        lines.map(text).collect()
    }

    /// A single test, because the list of subscribers is global to the process.
    #[tokio::test]
    async fn subscribers_are_bounded_and_independent_of_the_log_level() {
        let own_log = LogLineLayer(|_: &LogLine| {}).with_filter(levels::filter(Level::ERROR));
        let _default = tracing::subscriber::set_default(
            tracing_subscriber::registry().with(own_log).with(layer()),
        );
        let stop = CancellationToken::new();
        let open = |level| subscribe(level, MonitorFormat::Standard, stop.clone());
        let log = || {
            tracing::debug!("debug");
            tracing::debug!(target: "tokio_postgres::query", "a password");
            tracing::warn_span!("request", id = 7).in_scope(|| tracing::warn!("warn"));
        };
        log();
        let (mut debug, mut warn) = (open(Level::DEBUG).unwrap(), open(Level::WARN).unwrap());
        log();
        assert_eq!(drain(&mut debug), ["debug", "warn: id=7"]);
        assert_eq!(drain(&mut warn), ["warn: id=7"]);

        (0..BUFFERED_LINES + 3).for_each(|_| tracing::debug!("many"));
        assert_eq!(drain(&mut debug).len(), BUFFERED_LINES);
        tracing::debug!("next");
        assert_eq!(
            drain(&mut debug),
            ["Monitor dropped 3 logs during monitor request", "next"]
        );

        let others: Vec<_> = (0..MAX_SUBSCRIBERS)
            .map_while(|_| open(Level::ERROR).ok())
            .collect();
        assert_eq!(others.len(), MAX_SUBSCRIBERS - 2);
        drop(debug);
        while max_subscribed_level() != LevelFilter::WARN {
            tokio::task::yield_now().await;
        }
        assert!(open(Level::ERROR).is_ok());
        stop.cancel();
        assert_eq!(warn.recv().await, None);
    }
}
