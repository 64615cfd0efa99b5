//! The tracing layer behind `sys/monitor`: copies log events to subscribers, in the formats of Vault's logger.
//!
//! Invariants
//! - Logging never waits for a subscriber. One that is too slow loses lines, and is told how many.
//! - Memory is bounded: [`MAX_SUBSCRIBERS`] buffers of [`BUFFERED_LINES`] lines, whose values are truncated.
//! - Libraries are heard from `warn` on, whatever is requested: their debug output can contain secrets.
//! - Without a subscriber the layer enables no event, so it costs nothing.

use std::{
    fmt::{self, Write as _},
    sync::{Mutex, MutexGuard, PoisonError, RwLock},
};

use bytes::Bytes;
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
/// For each subscriber; Vault's number.
const BUFFERED_LINES: usize = 512;
/// Characters of a message or of a field's value.
const MAX_VALUE: usize = 4096;

static SUBSCRIBERS: Mutex<Vec<Subscription>> = Mutex::new(Vec::new());
/// The most verbose level of all subscribers. It has its own lock, because `tracing` reads it while it holds locks of its own.
static WANTED: RwLock<LevelFilter> = RwLock::new(LevelFilter::OFF);
/// Two rebuilds of the callsite cache at once could leave the older level in it.
static REBUILDING: Mutex<()> = Mutex::new(());

/// The layer. The node's own log must have a per-layer filter too: a global one would hide events from this layer.
pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let filter = FilterExt::<S>::and(Wanted, levels::monitor_filter());
    Layer::<S>::with_filter(Monitor, filter)
}

/// Subscribes until the receiver is dropped or `stop` is cancelled.
pub fn subscribe(
    level: Level,
    format: MonitorFormat,
    stop: CancellationToken,
) -> Result<mpsc::Receiver<Bytes>, ClusterError> {
    let (lines, receiver) = mpsc::channel(BUFFERED_LINES);
    change(|subscribers| {
        if subscribers.len() >= MAX_SUBSCRIBERS {
            return Err(ClusterError::Unavailable(format!(
                "this node already streams its log to {MAX_SUBSCRIBERS} clients"
            )));
        }
        subscribers.push(Subscription {
            level,
            format,
            lines: lines.clone(),
            dropped: 0,
        });
        Ok(())
    })?;
    tokio::spawn(async move {
        stop.run_until_cancelled(lines.closed()).await;
        change(|subscribers| subscribers.retain(|other| !other.lines.same_channel(&lines)));
    });
    Ok(receiver)
}

fn subscribers() -> MutexGuard<'static, Vec<Subscription>> {
    SUBSCRIBERS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn wanted() -> LevelFilter {
    *WANTED.read().unwrap_or_else(PoisonError::into_inner)
}

/// Changes the subscribers, and enables the events that they want.
fn change<T>(change: impl FnOnce(&mut Vec<Subscription>) -> T) -> T {
    let mut subscribers = subscribers();
    let outcome = change(&mut subscribers);
    let level = subscribers.iter().map(|subscriber| subscriber.level).max();
    *WANTED.write().unwrap_or_else(PoisonError::into_inner) = level.into();
    drop(subscribers);
    let _rebuilding = REBUILDING.lock().unwrap_or_else(PoisonError::into_inner);
    tracing::callsite::rebuild_interest_cache();
    outcome
}

struct Subscription {
    level: Level,
    format: MonitorFormat,
    lines: mpsc::Sender<Bytes>,
    /// Lines that were lost since the last one was queued.
    dropped: u64,
}

impl Subscription {
    fn send(&mut self, line: &Line<'_>) {
        // After a loss, the notice needs room too.
        if self.lines.capacity() <= usize::from(self.dropped > 0) {
            self.dropped += 1;
            return;
        }
        let dropped = std::mem::take(&mut self.dropped);
        let notice = (dropped > 0).then(|| Line {
            time_ms: line.time_ms,
            level: Level::WARN,
            module: module_path!(),
            message: format!("Monitor dropped {dropped} logs during monitor request"),
            fields: Map::new(),
        });
        for line in notice.iter().chain([line]) {
            // There is room, so this fails only if the client has gone.
            drop(self.lines.try_send(line.render(self.format).into()));
        }
    }
}

/// Enables what some subscriber wants.
struct Wanted;

impl<S> Filter<S> for Wanted {
    fn enabled(&self, metadata: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        *metadata.level() <= wanted()
    }

    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        if *metadata.level() <= wanted() {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(wanted())
    }
}

struct Monitor;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Monitor {
    fn on_new_span(&self, attributes: &span::Attributes<'_>, id: &span::Id, cx: Context<'_, S>) {
        if let Some(span) = cx.span(id) {
            let mut fields = Fields::default();
            attributes.record(&mut fields);
            span.extensions_mut().replace(fields);
        }
    }

    fn on_event(&self, event: &Event<'_>, cx: Context<'_, S>) {
        let mut fields = Fields::default();
        for span in cx.event_scope(event).into_iter().flat_map(Scope::from_root) {
            if let Some(Fields(inherited)) = span.extensions().get::<Fields>() {
                fields.0.extend(inherited.clone());
            }
        }
        // Before the lock is taken: formatting a value may log.
        event.record(&mut fields);
        let Fields(mut fields) = fields;
        let message = fields.remove("message");
        let line = Line {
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
        for subscriber in subscribers()
            .iter_mut()
            .filter(|subscriber| line.level <= subscriber.level)
        {
            subscriber.send(&line);
        }
    }
}

/// The fields of an event or a span.
#[derive(Default)]
struct Fields(Map<String, Value>);

impl Visit for Fields {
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
        let start: String = value.chars().take(MAX_VALUE).collect();
        self.0.insert(field.name().to_owned(), start.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

struct Line<'a> {
    time_ms: u64,
    level: Level,
    module: &'a str,
    message: String,
    fields: Map<String, Value>,
}

impl Line<'_> {
    /// Exactly one line, with its line break.
    fn render(&self, format: MonitorFormat) -> String {
        let time = i64::try_from(self.time_ms)
            .ok()
            .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let time = time.unwrap_or_default();
        match format {
            MonitorFormat::Standard => {
                let (level, message) = (
                    format!("[{}]", self.level),
                    self.message.replace(char::is_control, " "),
                );
                let mut text = format!("{time:.3} {level:<7} {}: {message}", self.module);
                for (at, (name, value)) in self.fields.iter().enumerate() {
                    let separator = if at == 0 { ": " } else { " " };
                    let is_plain = |text: &&str| {
                        !text.is_empty()
                            && text
                                .bytes()
                                .all(|byte| byte.is_ascii_graphic() && byte != b'"')
                    };
                    let _ = match value.as_str().filter(is_plain) {
                        Some(plain) => write!(text, "{separator}{name}={plain}"),
                        None => write!(text, "{separator}{name}={value}"),
                    };
                }
                text + "\n"
            }
            MonitorFormat::Json => {
                let own = [
                    ("@level", self.level.as_str().to_ascii_lowercase()),
                    ("@message", self.message.clone()),
                    ("@module", self.module.to_owned()),
                    ("@timestamp", format!("{time:.6}")),
                ];
                let own = own
                    .into_iter()
                    .map(|(name, value)| (name.to_owned(), Value::from(value)));
                format!(
                    "{}\n",
                    Value::Object(own.chain(self.fields.clone()).collect())
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn lines_have_vaults_formats() {
        let line = Line {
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

    /// One test, because the subscribers belong to the process.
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
        while wanted() != LevelFilter::WARN {
            tokio::task::yield_now().await;
        }
        assert!(open(Level::ERROR).is_ok());
        stop.cancel();
        assert_eq!(warn.recv().await, None);
    }
}
