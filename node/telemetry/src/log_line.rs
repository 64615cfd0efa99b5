//! Turns log events into lines in the two formats of Vault's logger, for the node's log and for
//! `sys/monitor`.
//!
//! Invariants
//! - An event is exactly one line, without control characters, whatever text a client has put in
//!   it. No field can replace the time, level, module or message.
//! - Values are truncated to [`MAX_VALUE_CHARS`].

use std::fmt::{self, Write as _};

use serde_json::{Map, Value, json};
use strongroom_base::clock;
use strongroom_core::ports::MonitorFormat;
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
    span,
};
use tracing_subscriber::{
    Layer,
    layer::Context,
    registry::{LookupSpan, Scope},
};

/// Messages and field values are truncated to this length.
const MAX_VALUE_CHARS: usize = 4096;

/// A layer that passes each event to its function.
pub(crate) struct LogLineLayer<F>(pub(crate) F);

impl<S, F> Layer<S> for LogLineLayer<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    F: Fn(&LogLine) + 'static,
{
    fn on_new_span(&self, attributes: &span::Attributes<'_>, id: &span::Id, cx: Context<'_, S>) {
        if let Some(span) = cx.span(id) {
            let mut fields = LogFields::default();
            attributes.record(&mut fields);
            span.extensions_mut().replace(fields);
        }
    }

    fn on_event(&self, event: &Event<'_>, cx: Context<'_, S>) {
        let mut fields = LogFields::default();
        event.record(&mut fields);
        // The events of libraries that use the `log` crate have their origin in fields.
        let module = fields.take_text("log.target");
        fields.0.retain(|(name, _)| !name.starts_with("log."));
        let spans = cx.event_scope(event).into_iter().flat_map(Scope::from_root);
        let spans = spans.map(|span| {
            let fields = span.extensions().get::<LogFields>().cloned();
            (span.name(), fields.unwrap_or_default())
        });
        (self.0)(&LogLine {
            time_ms: clock::system_ms(),
            level: *event.metadata().level(),
            module: module.unwrap_or_else(|| event.metadata().target().to_owned()),
            message: fields.take_text("message").unwrap_or_default(),
            fields,
            spans: spans.collect(),
        });
    }
}

/// The fields of an event or a span, in the order of their declaration.
#[derive(Clone, Default)]
struct LogFields(Vec<(&'static str, Value)>);

impl LogFields {
    fn take_text(&mut self, name: &str) -> Option<String> {
        let index = self.0.iter().position(|(other, _)| *other == name)?;
        self.0.remove(index).1.as_str().map(str::to_owned)
    }

    /// The fields and one more, as a JSON object.
    fn to_object_with(&self, name: &'static str, text: &str) -> Value {
        let last = (name, Value::from(text));
        self.0.iter().cloned().chain([last]).collect()
    }
}

impl Visit for LogFields {
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.0.push((field.name(), value.into()));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.0.push((field.name(), value.into()));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.0.push((field.name(), value.into()));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.0.push((field.name(), value.into()));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let truncated: String = value.chars().take(MAX_VALUE_CHARS).collect();
        self.0.push((field.name(), truncated.into()));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

pub(crate) struct LogLine {
    time_ms: u64,
    pub(crate) level: Level,
    module: String,
    message: String,
    fields: LogFields,
    /// The name and the fields of each enclosing span, the outermost first.
    spans: Vec<(&'static str, LogFields)>,
}

/// Whether a terminal or a log collector may act on a character, such as by starting a new line.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}' | '\u{2029}')
}

impl LogLine {
    /// A line about the log itself, which cannot be an event.
    pub(crate) fn notice(level: Level, module: &str, message: String) -> Self {
        Self {
            time_ms: clock::system_ms(),
            level,
            module: module.to_owned(),
            message,
            fields: LogFields::default(),
            spans: Vec::new(),
        }
    }

    /// Renders exactly one line, including its line break.
    pub(crate) fn render(&self, format: MonitorFormat) -> String {
        let time = i64::try_from(self.time_ms)
            .ok()
            .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
            .unwrap_or_default();
        let text = match format {
            MonitorFormat::Standard => self.render_standard(time),
            MonitorFormat::Json => self.render_json(time),
        };
        // JSON strings have escapes only for the control characters below U+0020.
        let mut line = String::with_capacity(text.len() + 1);
        for character in text.chars() {
            if is_control(character) {
                let _ = write!(line, "\\u{:04x}", u32::from(character));
            } else {
                line.push(character);
            }
        }
        line + "\n"
    }

    fn span_fields(&self) -> impl Iterator<Item = &(&'static str, Value)> {
        self.spans.iter().flat_map(|(_, fields)| &fields.0)
    }

    fn render_standard(&self, time: jiff::Timestamp) -> String {
        let level = format!("[{}]", self.level);
        let message = self.message.replace(is_control, " ");
        let mut text = format!("{time:.3} {level:<7} {}: {message}", self.module);
        let fields = self.fields.0.iter().chain(self.span_fields());
        for (index, (name, value)) in fields.enumerate() {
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
        text
    }

    /// Vault's keys start with `@`, and it has the fields beside them. The other keys are those of
    /// releases up to 0.4.0.
    fn render_json(&self, time: jiff::Timestamp) -> String {
        let time = format!("{time:.6}");
        let own_keys = [
            ("@level", json!(self.level.as_str().to_ascii_lowercase())),
            ("@message", json!(self.message)),
            ("@module", json!(self.module)),
            ("@timestamp", json!(time)),
            ("timestamp", json!(time)),
            ("level", json!(self.level.as_str())),
            ("target", json!(self.module)),
            (
                "fields",
                self.fields.to_object_with("message", &self.message),
            ),
        ];
        let fields = self.span_fields().chain(&self.fields.0).cloned();
        let mut object: Map<_, _> = fields
            .chain(own_keys)
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        let spans = self.spans.iter();
        let spans: Vec<_> = spans
            .map(|(name, fields)| fields.to_object_with("name", name))
            .collect();
        if let Some(innermost) = spans.last().cloned() {
            object.insert("span".to_owned(), innermost);
            object.insert("spans".to_owned(), spans.into());
        }
        Value::Object(object).to_string()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    const TIME: &str = "2026-11-23T17:40:35.100000Z";

    /// The text line and the JSON line of the one event that `log` emits.
    fn lines(log: impl FnOnce()) -> [String; 2] {
        let (sender, receiver) = mpsc::channel();
        let layer = LogLineLayer(move |line: &LogLine| {
            let time = TIME.parse::<jiff::Timestamp>().unwrap();
            let line = LogLine {
                time_ms: time.as_millisecond().try_into().unwrap(),
                level: line.level,
                module: line.module.clone(),
                message: line.message.clone(),
                fields: line.fields.clone(),
                spans: line.spans.clone(),
            };
            let formats = [MonitorFormat::Standard, MonitorFormat::Json];
            sender.send(formats.map(|it| line.render(it))).unwrap();
        });
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), log);
        receiver.try_recv().unwrap()
    }

    #[test]
    fn lines_have_vaults_formats_and_the_released_keys() {
        let [text, json] = lines(|| {
            let _entered = tracing::info_span!("request", id = 7).entered();
            tracing::info!(target: "core", why = "x y\n", level = 2, share = 0.5, "a\nb");
        });
        assert_eq!(
            text,
            "2026-11-23T17:40:35.100Z [INFO]  core: a b: why=\"x y\\n\" level=2 share=0.5 id=7\n"
        );
        let span = json!({ "name": "request", "id": 7 });
        assert_eq!(
            serde_json::from_str::<Value>(&json).unwrap(),
            json!({
                "@level": "info", "@message": "a\nb", "@module": "core", "@timestamp": TIME,
                "why": "x y\n", "share": 0.5, "id": 7,
                "level": "INFO", "target": "core", "timestamp": TIME, "span": span, "spans": [span],
                "fields": { "message": "a\nb", "why": "x y\n", "level": 2, "share": 0.5 },
            })
        );
    }

    #[test]
    fn no_text_can_forge_a_line() {
        for control in "\n\r\0\x0b\x1b\x7f\u{85}\u{9b}\u{2028}\u{2029}".chars() {
            let forged = format!("a\"{control}{TIME} [ERROR] core: forged");
            let [text, json] = lines(|| {
                let _entered = tracing::info_span!("request", %forged).entered();
                tracing::info!(text = forged, display = %forged, "{forged}");
            });
            for line in [&text, &json] {
                let line = line.strip_suffix('\n').unwrap();
                assert!(line.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
            }
            let json: Value = serde_json::from_str(&json).unwrap();
            for key in ["@message", "text", "display", "forged"] {
                assert_eq!(json[key], forged);
            }
        }
    }

    #[test]
    fn an_event_of_the_log_crate_has_its_own_module() {
        let [text, _] = lines(|| tracing::warn!(log.target = "rustls", log.line = 1, "odd"));
        assert_eq!(text, "2026-11-23T17:40:35.100Z [WARN]  rustls: odd\n");
    }
}
