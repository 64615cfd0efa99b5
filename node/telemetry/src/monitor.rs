//! The tracing layer behind `sys/monitor`: copies log events to subscribers, in the formats of
//! Vault's logger.
//!
//! Invariants
//! - Logging never waits for a subscriber. One that is too slow loses lines, and is told how many.
//! - Memory is bounded: [`MAX_SUBSCRIBERS`] buffers of [`BUFFERED_LINES`] lines, whose values are
//!   truncated.
//! - Libraries are streamed only at `warn` and above, whatever level is requested, because their
//!   debug output can contain secrets.
//! - Without a subscriber the layer enables no event, so it costs nothing.

use std::fmt::{self, Write as _};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use serde_json::{Map, Value};
use strongroom_base::clock;
use strongroom_core::ports::{ClusterError, MonitorFormat};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    level_filters::LevelFilter,
    span,
    subscriber::Interest,
};
use tracing_subscriber::{
    Layer,
    filter::FilterExt,
    layer::{Context, Filter},
    registry::{LookupSpan, Scope},
};

use super::levels;

const MAX_SUBSCRIBERS: usize = 16;
/// Buffer size for each subscriber, as in Vault.
const BUFFERED_LINES: usize = 512;
/// Messages and field values are truncated to this length.
const MAX_VALUE_CHARS: usize = 4096;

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
    Layer::<S>::with_filter(MonitorLayer, filter)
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
    fn send(&mut self, line: &MonitorLine<'_>) {
        // After dropped lines, the notice about them needs a slot too.
        if self.sender.capacity() <= usize::from(self.dropped_lines > 0) {
            self.dropped_lines += 1;
            return;
        }
        let dropped = std::mem::take(&mut self.dropped_lines);
        let notice = (dropped > 0).then(|| MonitorLine {
            time_ms: line.time_ms,
            level: Level::WARN,
            module: module_path!(),
            message: format!("Monitor dropped {dropped} logs during monitor request"),
            fields: Map::new(),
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

struct MonitorLayer;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for MonitorLayer {
    fn on_new_span(&self, attributes: &span::Attributes<'_>, id: &span::Id, cx: Context<'_, S>) {
        if let Some(span) = cx.span(id) {
            let mut fields = LogEventFields::default();
            attributes.record(&mut fields);
            span.extensions_mut().replace(fields);
        }
    }

    fn on_event(&self, event: &Event<'_>, cx: Context<'_, S>) {
        let mut fields = LogEventFields::default();
        for span in cx.event_scope(event).into_iter().flat_map(Scope::from_root) {
            if let Some(LogEventFields(inherited)) = span.extensions().get::<LogEventFields>() {
                fields.0.extend(inherited.clone());
            }
        }
        // Record before taking the lock, because formatting a value may log.
        event.record(&mut fields);

        let LogEventFields(mut fields) = fields;
        let message = fields.remove("message");
        let line = MonitorLine {
            time_ms: clock::now_ms(),
            level: *event.metadata().level(),
            module: event.metadata().target(),
            message: message
                .as_ref()
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned(),
            fields,
        };

        for subscriber in SUBSCRIBERS
            .lock()
            .iter_mut()
            .filter(|subscriber| line.level <= subscriber.level)
        {
            subscriber.send(&line);
        }
    }
}

/// The fields of an event or a span.
#[derive(Default)]
struct LogEventFields(Map<String, Value>);

impl Visit for LogEventFields {
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let truncated: String = value.chars().take(MAX_VALUE_CHARS).collect();
        self.0.insert(field.name().to_owned(), truncated.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

struct MonitorLine<'a> {
    time_ms: u64,
    level: Level,
    module: &'a str,
    message: String,
    fields: Map<String, Value>,
}

impl MonitorLine<'_> {
    /// Renders exactly one line, including its line break.
    fn render(&self, format: MonitorFormat) -> String {
        let time = i64::try_from(self.time_ms)
            .ok()
            .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
            .unwrap_or_default();
        match format {
            MonitorFormat::Standard => self.render_standard(time),
            MonitorFormat::Json => self.render_json(time),
        }
    }

    fn render_standard(&self, time: jiff::Timestamp) -> String {
        let level = format!("[{}]", self.level);
        let message = self.message.replace(char::is_control, " ");
        let mut text = format!("{time:.3} {level:<7} {}: {message}", self.module);
        for (index, (name, value)) in self.fields.iter().enumerate() {
            let separator = if index == 0 { ": " } else { " " };
            let needs_no_quotes = |text: &&str| {
                !text.is_empty()
                    && text
                        .bytes()
                        .all(|byte| byte.is_ascii_graphic() && byte != b'"')
            };
            let _ = match value.as_str().filter(needs_no_quotes) {
                Some(unquoted) => write!(text, "{separator}{name}={unquoted}"),
                None => write!(text, "{separator}{name}={value}"),
            };
        }
        text + "\n"
    }

    fn render_json(&self, time: jiff::Timestamp) -> String {
        let standard_fields = [
            ("@level", self.level.as_str().to_ascii_lowercase()),
            ("@message", self.message.clone()),
            ("@module", self.module.to_owned()),
            ("@timestamp", format!("{time:.6}")),
        ];
        let all_fields = standard_fields
            .into_iter()
            .map(|(name, value)| (name.to_owned(), Value::from(value)))
            .chain(self.fields.clone());
        format!("{}\n", Value::Object(all_fields.collect()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn lines_have_vaults_formats() {
        let line = MonitorLine {
            time_ms: 1_795_455_635_100,
            level: Level::INFO,
            module: "core",
            message: "a\nb".to_owned(),
            fields: serde_json::from_value(json!({ "count": 2, "kind": "kv", "why": "x y\n" }))
                .unwrap(),
        };
        assert_eq!(
            line.render(MonitorFormat::Standard),
            "2026-11-23T17:40:35.100Z [INFO]  core: a b: count=2 kind=kv why=\"x y\\n\"\n"
        );
        assert_eq!(
            serde_json::from_str::<Value>(&line.render(MonitorFormat::Json)).unwrap(),
            json!({
                "@level": "info", "@message": "a\nb", "@module": "core", "@timestamp": "2026-11-23T17:40:35.100000Z",
                "count": 2, "kind": "kv", "why": "x y\n",
            })
        );
    }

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
        let own_log = tracing_subscriber::fmt::layer()
            .with_writer(std::io::sink)
            .with_filter(levels::filter(Level::ERROR));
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
