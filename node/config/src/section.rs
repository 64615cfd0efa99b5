//! One block of settings, each read by its declaration from the file and the environment.
//!
//! Every `take_*` reports what does not fit and gives `None`, so that a check runs to its end and all mistakes come
//! out at once. [`Section::finish`] then judges the keys that were not taken: known to Vault and not needed (warning) or
//! unknown (mistake).

use std::time::Duration;

use strongroom_base::environment::{Environment, parse_bool};
use zeroize::Zeroizing;

use super::{
    report::{Origin, Report},
    setting::Setting,
    syntax::{Entry, Node, Value},
    values::{nearest, parse_duration, parse_number},
};

/// A value and where it came from.
#[derive(Clone, Debug)]
pub(super) struct Located<T> {
    pub(super) value: T,
    pub(super) at: Origin,
}

impl<T> Located<T> {
    pub(super) fn new(value: T, at: Origin) -> Self {
        Self { value, at }
    }
}

/// A block being read.
pub(super) struct Section {
    /// For messages, e.g. `listener "tcp"`; empty for the top level.
    pub(super) title: String,
    pub(super) at: Origin,
    pub(super) environment: Environment,
    /// A seal's own name, which those of its variables end with: one HSM's PIN must never reach another.
    pub(super) seal_name: Option<String>,
    entries: Vec<Entry>,
    asked: Vec<&'static str>,
}

/// A block with its label, as in `listener "tcp" { … }`.
pub(super) struct Labelled {
    pub(super) label: String,
    pub(super) at: Origin,
    pub(super) entries: Vec<Entry>,
}

impl Section {
    /// The top level.
    pub(super) fn top(entries: Vec<Entry>, environment: &Environment) -> Self {
        Self {
            title: String::new(),
            at: Origin::Whole,
            environment: environment.clone(),
            seal_name: None,
            entries,
            asked: Vec::new(),
        }
    }

    /// A block inside this one.
    pub(super) fn inner(&self, title: impl Into<String>, at: Origin, entries: Vec<Entry>) -> Self {
        Self {
            title: title.into(),
            at,
            ..Self::top(entries, &self.environment)
        }
    }

    /// `text`, with `_NAME` after it in a seal that has a name.
    pub(super) fn with_seal_name(&self, text: &str) -> String {
        let name = self.seal_name.as_ref();
        name.map_or_else(|| text.to_owned(), |name| format!("{text}_{name}"))
    }

    /// `title.key`, for messages.
    fn name(&self, key: &str) -> String {
        if self.title.is_empty() {
            key.to_owned()
        } else {
            format!("{}: {key}", self.title)
        }
    }

    /// As if `key = "text"` were written at `at`.
    pub(super) fn add_text(&mut self, key: &str, text: Zeroizing<String>, at: &Origin) {
        let (name, value) = (key.to_owned(), Value::Text(text));
        let node = Node {
            at: at.clone(),
            value,
        };
        self.entries.push(Entry {
            name,
            at: at.clone(),
            node,
        });
    }

    /// Removes every entry called `key`.
    pub(super) fn take_all(&mut self, key: &'static str) -> Vec<Entry> {
        self.asked.push(key);
        let (taken, kept) = std::mem::take(&mut self.entries)
            .into_iter()
            .partition(|entry| entry.name == key);
        self.entries = kept;
        taken
    }

    /// Removes the one entry called `key`; a second one is a mistake. `null` counts as absent.
    fn take(&mut self, key: &'static str, report: &mut Report) -> Option<Entry> {
        let mut found = self.take_all(key).into_iter();
        let first = found.next();
        for again in found {
            report.problem(&again.at, format!("{} is set twice", self.name(key)));
        }
        first.filter(|entry| !matches!(entry.node.value, Value::Null))
    }

    fn mismatch(&self, key: &str, node: &Node, wanted: &str, report: &mut Report) {
        report.problem(
            &node.at,
            format!(
                "{} must be {wanted}, not {}",
                self.name(key),
                node.value.kind()
            ),
        );
    }

    /// What the setting's environment variable says.
    pub(super) fn variable(
        &self,
        setting: Setting<impl Copy>,
    ) -> Option<Located<Zeroizing<String>>> {
        let plain = setting.plain_variables.iter().find_map(|name| {
            let name = self.with_seal_name(name);
            self.environment.get(&name).map(|value| (name, value))
        });
        let prefixed = || {
            self.environment
                .find(&self.with_seal_name(setting.variable?))
        };
        let (name, value) = plain.or_else(prefixed)?;
        Some(Located::new(Zeroizing::new(value), Origin::Env(name)))
    }

    /// What the file says; numbers and booleans count as what was written.
    fn take_written(
        &mut self,
        setting: Setting<impl Copy>,
        report: &mut Report,
    ) -> Option<Located<Zeroizing<String>>> {
        let key = setting.key;
        let Entry { node, .. } = self.take(key, report)?;
        match node.value {
            Value::Text(text) => Some(Located::new(text, node.at)),
            Value::Number(number) if setting.is_verbatim => {
                Some(Located::new(number.written, node.at))
            }
            Value::Number(number) => {
                if matches!(number.written.as_bytes(), [b'0', b'0'..=b'9', ..]) {
                    let what = "is read as a decimal number without its leading zeros; put it in quotes to keep them";
                    report.warn(&node.at, format!("{} {what}", self.name(key)));
                }
                Some(Located::new(number.normalized, node.at))
            }
            Value::Bool(boolean) => {
                Some(Located::new(Zeroizing::new(boolean.to_string()), node.at))
            }
            Value::Null | Value::List(_) | Value::Table(_) => {
                self.mismatch(key, &node, "a string", report);
                None
            }
        }
    }

    /// A text from the file or the environment. Both are looked at, so that neither hides a mistake.
    pub(super) fn take_text(
        &mut self,
        setting: Setting<impl Copy>,
        report: &mut Report,
    ) -> Option<Located<Zeroizing<String>>> {
        setting.choose(self.take_written(setting, report), self.variable(setting))
    }

    /// A text that is no secret and, when given, not empty: the empty one counts as absent.
    pub(super) fn take_string(
        &mut self,
        setting: Setting<impl Copy>,
        report: &mut Report,
    ) -> Option<Located<String>> {
        self.take_text(setting, report)
            .map(|text| Located::new((*text.value).clone(), text.at))
            .filter(|text| !text.value.is_empty())
    }

    /// A list of texts, or one text with commas in it; from the file only.
    pub(super) fn take_list(
        &mut self,
        Setting { key, .. }: Setting,
        report: &mut Report,
    ) -> Vec<Located<String>> {
        let mut found = Vec::new();
        for node in self
            .take(key, report)
            .into_iter()
            .flat_map(|entry| flatten(entry.node))
        {
            let Value::Text(text) = &node.value else {
                self.mismatch(key, &node, "a list of strings", report);
                continue;
            };
            let parts = text
                .split(',')
                .map(str::trim)
                .filter(|part| !part.is_empty());
            found.extend(parts.map(|part| Located::new(part.to_owned(), node.at.clone())));
        }
        found
    }

    /// Takes a scalar and parses its text.
    pub(super) fn take_parsed<T>(
        &mut self,
        setting: Setting<impl Copy>,
        wanted: &str,
        parse: impl Fn(&str) -> Option<T>,
        report: &mut Report,
    ) -> Option<Located<T>> {
        let in_file = self.take_written(setting, report);
        let mut parsed = |text: Located<Zeroizing<String>>, subject: &str| {
            let parsed = parse(&text.value);
            if parsed.is_none() {
                report.problem(&text.at, format!("{subject}must be {wanted}"));
            }
            Some(Located::new(parsed?, text.at))
        };
        let subject = format!("{} ", self.name(setting.key));
        let in_file = in_file.and_then(|text| parsed(text, &subject));
        // The origin of a variable names it already.
        let in_environment = self.variable(setting).and_then(|text| parsed(text, ""));
        setting.choose(in_file, in_environment)
    }

    /// A boolean; also `"true"`, `1` and what else Go takes.
    pub(super) fn take_bool(
        &mut self,
        setting: Setting<impl Copy>,
        report: &mut Report,
    ) -> Option<bool> {
        self.take_parsed(setting, "true or false", parse_bool, report)
            .map(|found| found.value)
    }

    /// A boolean, or its default.
    pub(super) fn take_flag(&mut self, setting: Setting<bool>, report: &mut Report) -> bool {
        self.take_bool(setting, report).unwrap_or(setting.default)
    }

    /// A whole number within `range`.
    pub(super) fn take_number(
        &mut self,
        setting: Setting<impl Copy>,
        range: std::ops::RangeInclusive<u64>,
        report: &mut Report,
    ) -> Option<u64> {
        let wanted = if *range.end() == u64::MAX {
            format!("a whole number of at least {}", range.start())
        } else {
            format!("a whole number from {} to {}", range.start(), range.end())
        };
        let parse = |text: &str| parse_number(text).filter(|number| range.contains(number));
        self.take_parsed(setting, &wanted, parse, report)
            .map(|found| found.value)
    }

    /// A duration; a bare number is seconds.
    pub(super) fn take_duration(
        &mut self,
        setting: Setting<impl Copy>,
        report: &mut Report,
    ) -> Option<Located<Duration>> {
        self.take_parsed(
            setting,
            "a duration such as \"30s\" or \"1h\"",
            parse_duration,
            report,
        )
    }

    /// Every block called `key` that has no label, as `retry_join { … }` or a JSON list of objects.
    pub(super) fn take_blocks(
        &mut self,
        key: &'static str,
        report: &mut Report,
    ) -> Vec<Located<Vec<Entry>>> {
        let mut found = Vec::new();
        for entry in self.take_all(key) {
            for node in flatten(entry.node) {
                match node.value {
                    Value::Table(entries) => found.push(Located::new(entries, node.at)),
                    Value::Null => {}
                    Value::Bool(_) | Value::Number(_) | Value::Text(_) | Value::List(_) => {
                        self.mismatch(key, &node, "a block", report);
                    }
                }
            }
        }
        found
    }

    /// Every block called `key` that has one label, as `listener "tcp" { … }`; `type = "tcp"` inside does too.
    pub(super) fn take_labelled(
        &mut self,
        key: &'static str,
        report: &mut Report,
    ) -> Vec<Labelled> {
        let mut found = Vec::new();
        for block in self.take_blocks(key, report) {
            let Located {
                value: mut entries,
                at,
            } = block;
            let named = entries.iter().position(|entry| {
                entry.name == "type" && matches!(entry.node.value, Value::Text(_))
            });
            if let Some(position) = named {
                let kind = entries.remove(position);
                if let Value::Text(label) = kind.node.value {
                    found.push(Labelled {
                        label: (*label).clone(),
                        at,
                        entries,
                    });
                }
                continue;
            }
            if entries.is_empty() {
                report.problem(&at, format!("{key} needs a type: {key} \"…\" {{ … }}"));
            }
            for inner in entries {
                labelled(key, inner, &mut found, report);
            }
        }
        found
    }

    /// Judges the keys that were not taken.
    pub(super) fn finish(self, known: &[(&'static str, &str)], report: &mut Report) {
        let mut candidates = self.asked.clone();
        candidates.extend(known.iter().map(|(name, _)| *name));
        for entry in &self.entries {
            if let Some((_, why)) = known.iter().find(|(name, _)| *name == entry.name) {
                report.warn(
                    &entry.at,
                    format!("{} has no effect: {why}", self.name(&entry.name)),
                );
                continue;
            }
            let hint = nearest(&entry.name, &candidates)
                .map(|name| format!("; did you mean {name}?"))
                .unwrap_or_default();
            report.problem(
                &entry.at,
                format!("{} is not a known setting{hint}", self.name(&entry.name)),
            );
        }
    }
}

fn labelled(key: &str, inner: Entry, found: &mut Vec<Labelled>, report: &mut Report) {
    for node in flatten(inner.node) {
        match node.value {
            Value::Table(entries) => found.push(Labelled {
                label: inner.name.clone(),
                at: inner.at.clone(),
                entries,
            }),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::Text(_) | Value::List(_) => {
                report.problem(
                    &inner.at,
                    format!("{key} needs a type in front of its settings: {key} \"…\" {{ … }}"),
                );
            }
        }
    }
}

/// The elements of a list, lists in it included; a single value is a list of one.
fn flatten(node: Node) -> Vec<Node> {
    match node.value {
        Value::List(items) => items.into_iter().flat_map(flatten).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Text(_) | Value::Table(_) => {
            vec![node]
        }
    }
}
