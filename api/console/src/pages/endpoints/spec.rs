//! What an engine can do, from the help that it gives itself: its paths, what can be done there, and which fields that takes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock, Mutex, PoisonError},
};

use serde_json::{Map, Value};

use crate::{
    client::api::{Method, at, text_at},
    layout::text,
    request::{outcome::Stop, user::User},
};

/// Kinds of engines that are remembered; there are a few dozen.
const MOST_KNOWN: usize = 200;
const BETWEEN: &str = "\n---\n";

/// All endpoints of a kind of engine.
#[derive(Debug, Default)]
pub(super) struct Spec {
    /// One sentence.
    pub(super) about: String,
    pub(super) paths: Vec<Path>,
}

/// A path below the mount, such as `role/{name}`; with a slash at its end it lists names.
#[derive(Debug)]
pub(super) struct Path {
    pub(super) pattern: String,
    pub(super) operations: Vec<Operation>,
}

#[derive(Debug)]
pub(super) struct Operation {
    pub(super) method: Method,
    pub(super) about: String,
    pub(super) fields: Vec<Field>,
    /// The parameters of the path.
    pub(super) parameters: Vec<Field>,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) about: String,
    pub(super) kind: Kind,
    pub(super) needed: bool,
    /// The allowed values, or those of a list's items; empty if any value is allowed.
    pub(super) choices: Vec<String>,
    /// As it would be typed; empty if none is declared.
    pub(super) default: String,
}

/// How a field is typed in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    /// A text with line breaks.
    Lines,
    /// Covered while nobody types.
    Secret,
    Number,
    /// Typed with a unit, and read back as seconds.
    Duration,
    Truth,
    /// One value in a line.
    List,
    /// Texts with line breaks, with [`BETWEEN`] between them.
    Blocks,
    /// As JSON.
    Json,
}

impl Spec {
    /// The endpoints at `mount`. They are the same for all mounts of a kind, and secret to nobody who has a token.
    pub(super) async fn of(user: &User, kind: &str, mount: &str) -> Result<Arc<Self>, Stop> {
        static KNOWN: LazyLock<Mutex<BTreeMap<String, Arc<Spec>>>> = LazyLock::new(Mutex::default);
        let known = || KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
        // But for `sys`, which has more in the root namespace.
        let is_less = mount.trim_end_matches('/') == "sys" && !user.api.namespace().is_empty();
        let kind = if is_less { "ns_system" } else { kind };
        if let Some(spec) = known().get(kind) {
            return Ok(Arc::clone(spec));
        }
        let said = user.expect(user.get_with(mount, &[("help", "1")]).await)?;
        let spec = Arc::new(Self::parse(&said.body));
        let mut known = known();
        if known.len() < MOST_KNOWN && !spec.paths.is_empty() {
            known.insert(kind.to_owned(), Arc::clone(&spec));
        }
        Ok(spec)
    }

    fn parse(help: &Value) -> Self {
        let text = at(help, "help").as_str().unwrap_or_default();
        let about = text.split("\n\n").nth(1).unwrap_or_default();
        let paths = at(at(help, "openapi"), "paths").as_object();
        let paths = paths.into_iter().flatten().map(|(pattern, operations)| {
            let operations = operations.as_object().into_iter().flatten();
            Path {
                pattern: pattern.trim_start_matches('/').to_owned(),
                operations: operations
                    .filter_map(|(method, operation)| Operation::parse(pattern, method, operation))
                    .collect(),
            }
        });
        Self {
            about: about.trim().to_owned(),
            paths: paths.collect(),
        }
    }

    /// The path that `inner` is an example of: the one with the most words in common.
    pub(super) fn find(&self, inner: &str) -> Option<&Path> {
        let fitting = self
            .paths
            .iter()
            .filter_map(|path| Some((fit(&path.pattern, inner)?, path)));
        fitting.max_by_key(|(fit, _)| *fit).map(|(_, path)| path)
    }

    /// What is done by the name of a thing at other paths: `issue/{role}` for `roles/{name}`.
    pub(super) fn uses(&self, path: &Path) -> impl Iterator<Item = (&str, &Operation)> {
        let folders: &[&str] = match path.folder() {
            Some("roles") => &["creds", "issue", "sign"],
            Some("static-roles") => &["static-creds", "rotate-role"],
            Some("config") => &["rotate-root", "reset"],
            Some("keys") => &["code", "encrypt", "decrypt", "sign", "verify"],
            _ => &[],
        };
        let all = self
            .paths
            .iter()
            .filter_map(|path| Some((path.folder()?, path.operations.first()?)));
        all.filter(move |(folder, _)| folders.contains(folder))
    }

    /// What follows an entry's path in that of the endpoint that edits it, if writing to the entry's own path only creates it.
    pub(super) fn editor(&self, path: &Path) -> Option<&'static str> {
        let exists = |suffix: &&str| {
            let pattern = format!("{}{suffix}", path.pattern);
            self.paths.iter().any(|other| other.pattern == pattern)
        };
        let suffix = ["/config", "/tune"].into_iter().find(exists);
        suffix.filter(|_| path.creates())
    }

    /// What belongs to one thing: the paths below its own.
    pub(super) fn below<'s>(&'s self, path: &'s Path) -> impl Iterator<Item = &'s Path> {
        let above = format!("{}/", path.pattern.trim_end_matches('/'));
        self.paths.iter().filter(move |path| {
            path.pattern.len() > above.len() && path.pattern.starts_with(&above)
        })
    }
}

/// How well a path fits a pattern: more words in common first, then fewer parameters that swallow slashes. `None`: not at all.
fn fit(pattern: &str, path: &str) -> Option<(usize, std::cmp::Reverse<usize>)> {
    if pattern.ends_with('/') != path.ends_with('/') {
        return None;
    }
    let wanted: Vec<&str> = pattern.trim_end_matches('/').split('/').collect();
    let given: Vec<&str> = path.trim_end_matches('/').split('/').collect();
    let is_parameter = |word: &str| word.starts_with('{');
    // Only the last parameter may stand for several words.
    let more = given.len().checked_sub(wanted.len())?;
    let wide = wanted.iter().rposition(|word| is_parameter(word));
    if more > 0 && wide.is_none() {
        return None;
    }
    let mut common = 0;
    let mut given = given.into_iter();
    for (at, wanted) in wanted.iter().enumerate() {
        let word = given.next()?;
        if is_parameter(wanted) {
            if Some(at) == wide {
                given.by_ref().take(more).for_each(drop);
            }
        } else if *wanted == word {
            common += 1;
        } else {
            return None;
        }
    }
    Some((common, std::cmp::Reverse(more)))
}

impl Path {
    /// What stands in braces.
    pub(super) fn parameters(&self) -> impl Iterator<Item = &str> {
        self.pattern.split(['{', '}']).skip(1).step_by(2)
    }

    pub(super) fn operation(&self, method: Method) -> Option<&Operation> {
        self.operations
            .iter()
            .find(|operation| operation.method == method)
    }

    /// `roles` of `roles/{name}`; `None` if it has another shape.
    pub(super) fn folder(&self) -> Option<&str> {
        let (folder, name) = self.pattern.split_once("/{")?;
        (!name.contains('/')).then_some(folder)
    }

    /// Whether following a link may read it. Some reads make a user or give out a key; what can be written too is as a rule a setting.
    pub(super) fn is_harmless(&self) -> bool {
        let is_setting =
            self.operation(Method::Post).is_some() || self.operation(Method::Delete).is_some();
        let last = self.pattern.rsplit('/').find(|word| !word.starts_with('{'));
        is_setting
            && !matches!(
                last,
                Some(
                    "authorize"
                        | "backup"
                        | "callback"
                        | "client"
                        | "code"
                        | "recovery-key-backup"
                        | "role-id"
                        | "rotate"
                        | "rotate-delta"
                )
            )
    }

    /// Whether a write creates an entry whose name the user chooses.
    pub(super) fn creates(&self) -> bool {
        let methods = [Method::Get, Method::Post, Method::Delete];
        let existing = ["_ref}", "id}", "{setting}", "loggers/{name}"];
        self.pattern.ends_with('}')
            && methods
                .iter()
                .all(|method| self.operation(*method).is_some())
            && !existing.iter().any(|end| self.pattern.ends_with(end))
    }

    /// Whether it writes some settings of the entry above it, and cannot be read itself.
    pub(super) fn edits_parent(&self) -> bool {
        let ends = ["}/config", "}/policies"];
        self.operation(Method::Get).is_none() && ends.iter().any(|end| self.pattern.ends_with(end))
    }

    /// Whether a write changes settings that can be read back.
    pub(super) fn is_editable(&self) -> bool {
        #[rustfmt::skip]
        const ACTIONS: [&str; 8] = ["attempt", "authorize", "code", "feature-level", "init", "lookup", "lookup-self", "verify"];
        let last = self.pattern.rsplit('/').find(|word| !word.starts_with('{'));
        let write = self.operation(Method::Post);
        write.is_some_and(|write| !write.fields.is_empty())
            && (self.operation(Method::Get).is_some() || self.edits_parent())
            && !last.is_some_and(|last| ACTIONS.contains(&last))
    }

    /// Whether it enables and disables a secrets engine or auth method.
    pub(super) fn is_mount(&self) -> bool {
        matches!(self.pattern.as_str(), "mounts/{path}" | "auth/{path}")
    }

    pub(super) fn lists(&self) -> bool {
        self.pattern.ends_with('/') || self.pattern.is_empty()
    }

    /// The pattern with `value` for each parameter.
    pub(super) fn filled<'v>(&self, value: impl Fn(&str) -> &'v str) -> String {
        let parts = self.pattern.split(['{', '}']).enumerate();
        let parts = parts.map(|(at, part)| {
            if at % 2 == 1 {
                value(part).trim()
            } else {
                part
            }
        });
        parts.collect()
    }
}

impl Operation {
    fn parse(pattern: &str, method: &str, operation: &Value) -> Option<Self> {
        let method = match method {
            "get" if pattern.ends_with('/') => Method::List,
            "get" => Method::Get,
            "post" => Method::Post,
            "patch" => Method::Patch,
            "delete" => Method::Delete,
            _ => return None,
        };
        let body = at(at(operation, "requestBody"), "content");
        let schema = at(at(body, "application/json"), "schema");
        let needed = at(schema, "required").as_array();
        let is_needed = |name: &String| needed.into_iter().flatten().any(|needed| needed == name);
        let properties = at(schema, "properties").as_object().into_iter().flatten();
        let fields = properties.map(|(name, schema)| Field::parse(name, schema, is_needed(name)));
        let parameters = at(operation, "parameters").as_array().into_iter().flatten();
        let parameters = parameters.filter(|parameter| at(parameter, "in") == "path");
        let parameters =
            parameters.map(|one| Field::parse(text_at(one, "name"), at(one, "schema"), true));
        // What has another name today still works, and is in nobody's way here.
        let fields = fields.filter(|field| !field.about.starts_with("Older name of"));
        Some(Self {
            method,
            about: at(operation, "summary")
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            fields: fields.collect(),
            parameters: parameters.collect(),
        })
    }
}

impl Field {
    fn parse(name: &str, schema: &Value, needed: bool) -> Self {
        let kind = Kind::of(name, schema);
        let item = if kind == Kind::List {
            at(schema, "items")
        } else {
            schema
        };
        let choices = at(item, "enum").as_array().into_iter().flatten();
        let choices = choices.filter(|choice| !choice.is_null() && *choice != "");
        Self {
            name: name.to_owned(),
            about: text_at(schema, "description").to_owned(),
            kind,
            needed,
            choices: choices.map(text::value).collect(),
            default: kind.text(at(schema, "default")),
        }
    }

    /// One text for all ways to type a value; empty for no value.
    pub(super) fn canonical(&self, text: &str) -> String {
        let Some(mut value) = self.kind.value(text) else {
            return text.trim().to_owned();
        };
        if let (Kind::Duration, Some(seconds)) = (self.kind, seconds(text)) {
            value = seconds.into();
        }
        // Checkboxes are submitted in the order of the page.
        let is_picked = self.is_policies() || !self.choices.is_empty();
        if let Some(items) = value.as_array_mut().filter(|_| is_picked) {
            items.sort_by_key(Value::to_string);
            items.dedup();
        }
        self.kind.text(&value)
    }

    /// Whether it is a list of names of ACL policies.
    pub(super) fn is_policies(&self) -> bool {
        self.kind == Kind::List && self.name.ends_with("policies")
    }
}

impl Kind {
    fn of(name: &str, schema: &Value) -> Self {
        let is_long = text_at(schema, "description").contains("PEM")
            || [
                "statements",
                "certificate",
                "_cert",
                "_pem",
                "pubkeys",
                "csr",
            ]
            .iter()
            .any(|end| name.ends_with(end))
            || matches!(name, "policy" | "rules" | "template");
        let kind = at(schema, "type");
        // Of something that may be left out: its type, and null.
        let kind = kind.get(0).unwrap_or(kind).as_str().unwrap_or_default();
        match kind {
            _ if at(schema, "format") == "duration" => Self::Duration,
            "integer" | "number" => Self::Number,
            "boolean" => Self::Truth,
            "array" if at(at(schema, "items"), "type") == "object" => Self::Json,
            "array" if is_long => Self::Blocks,
            "array" => Self::List,
            "object" => Self::Json,
            _ if at(schema, "format") == "password" => Self::Secret,
            _ if is_long && schema.get("enum").is_none() => Self::Lines,
            _ => Self::Text,
        }
    }

    /// What was typed, as the API wants it; `None`: nothing was, or it is no JSON.
    pub(super) fn value(self, text: &str) -> Option<Value> {
        if text.trim().is_empty() {
            return None;
        }
        match self {
            // The API takes numbers as texts, and durations such as `1h` too.
            Self::Text | Self::Lines | Self::Secret => Some(text.into()),
            Self::Number | Self::Duration => Some(text.trim().into()),
            Self::Truth => Some((text == "true").into()),
            Self::List => {
                let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
                Some(lines.collect::<Vec<_>>().into())
            }
            Self::Blocks => Some(text.split(BETWEEN).collect()),
            Self::Json => serde_json::from_str(text).ok(),
        }
    }

    /// What a field holds that was emptied.
    pub(super) fn nothing(self) -> Value {
        match self {
            Self::Text | Self::Lines | Self::Secret => "".into(),
            Self::Number => 0.into(),
            Self::Duration => "0".into(),
            Self::Truth => false.into(),
            Self::List | Self::Blocks => Value::Array(Vec::new()),
            Self::Json => Value::Object(Map::new()),
        }
    }

    /// A value as it is typed.
    pub(super) fn text(self, value: &Value) -> String {
        match (self, value) {
            (_, Value::Null) => String::new(),
            (Self::List, Value::Array(values)) => {
                let line = |value: &Value| text::one_line(&text::value(value));
                values.iter().map(line).collect::<Vec<_>>().join("\n")
            }
            (Self::Blocks, Value::Array(values)) => {
                let blocks: Vec<_> = values.iter().map(text::value).collect();
                blocks.join(BETWEEN)
            }
            (Self::Duration, Value::Number(number)) => number
                .as_u64()
                .map_or_else(|| number.to_string(), text::duration),
            (_, value) => text::value(value),
        }
    }

    /// Whether two typed texts mean the same value.
    pub(super) fn is_same(self, one: &str, other: &str) -> bool {
        let items = |text: &str| -> BTreeSet<String> {
            let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
            lines.map(str::to_owned).collect()
        };
        match self {
            Self::Number | Self::Duration if seconds(one).is_some() => {
                seconds(one) == seconds(other)
            }
            Self::List => items(one) == items(other),
            Self::Text
            | Self::Lines
            | Self::Secret
            | Self::Number
            | Self::Duration
            | Self::Truth
            | Self::Blocks
            | Self::Json => self.value(one) == self.value(other),
        }
    }
}

/// Seconds in `90`, `1h30m` or `7d`; 0 in an empty text. `None` for any other form.
fn seconds(text: &str) -> Option<u64> {
    let mut parts = text.trim().split_inclusive(['d', 'h', 'm', 's']);
    parts.try_fold(0_u64, |sum, part| {
        let number = part.trim_end_matches(['d', 'h', 'm', 's']);
        let unit = match part.get(number.len()..)? {
            "d" => 86_400,
            "h" => 3_600,
            "m" => 60,
            _ => 1,
        };
        sum.checked_add(number.parse::<u64>().ok()?.checked_mul(unit)?)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn spec(patterns: &[&str]) -> Spec {
        let path = |pattern: &&str| Path {
            pattern: (*pattern).to_owned(),
            operations: Vec::new(),
        };
        Spec {
            about: String::new(),
            paths: patterns.iter().map(path).collect(),
        }
    }

    #[test]
    fn a_path_finds_its_pattern() {
        let spec = spec(&[
            "role/",
            "role/{name}",
            "role/{name}/secret-id",
            "role/{name}/{setting}",
            "policies/acl/{name}",
            "mounts/{path}/tune",
            "mounts/{path}",
        ]);
        for (path, want) in [
            ("role/", Some("role/")),
            ("role/a", Some("role/{name}")),
            ("role/a/secret-id", Some("role/{name}/secret-id")),
            ("role/a/token-ttl", Some("role/{name}/{setting}")),
            ("policies/acl/a/b", Some("policies/acl/{name}")),
            ("mounts/a/b/tune", Some("mounts/{path}/tune")),
            ("mounts/a/b", Some("mounts/{path}")),
            ("none", None),
            ("", None),
        ] {
            let found = spec.find(path).map(|path| path.pattern.as_str());
            assert_eq!(found, want, "{path}");
        }
    }

    #[test]
    fn fields_are_typed_as_the_api_takes_them() {
        for (schema, text, want) in [
            (json!({ "type": "string" }), "a b", json!("a b")),
            (json!({ "type": ["integer", "null"] }), " 1h ", json!("1h")),
            (json!({ "type": "boolean" }), "false", json!(false)),
            (
                json!({ "type": "array", "items": { "type": "string" } }),
                "a\n b \n\n",
                json!(["a", "b"]),
            ),
            (json!({ "type": "object" }), "{\"a\":1}", json!({ "a": 1 })),
        ] {
            let kind = Kind::of("a", &schema);
            assert_eq!(kind.value(text), Some(want.clone()), "{schema}");
            let again = kind.text(&want);
            assert_eq!(kind.value(&again), Some(want), "{again}");
            assert_eq!(kind.value(" "), None);
        }
    }

    #[test]
    fn fields_have_choices_durations_and_defaults() {
        let schema = json!({ "type": "integer", "enum": [6, 8], "default": 6 });
        let digits = Field::parse("digits", &schema, false);
        assert_eq!(digits.choices, ["6", "8"]);
        assert_eq!(digits.default, "6");
        let schema = json!({ "type": "array", "items": { "type": "string", "enum": ["a"] } });
        assert_eq!(Field::parse("usage", &schema, false).choices, ["a"]);
        let ttl = Kind::of("ttl", &json!({ "type": "string", "format": "duration" }));
        assert_eq!(ttl.text(&json!(5_400)), "1h30m");
        assert!(ttl.is_same("24h", "1d") && ttl.is_same("1h0m0s", "3600") && ttl.is_same("0", ""));
        assert!(!ttl.is_same("1h", "1m") && !ttl.is_same("1m", "1ms"));
    }

    #[test]
    fn a_stored_item_is_not_submitted_as_two() {
        let shown = Kind::List.text(&json!(["dev-a\nadmin"]));
        assert_eq!(
            Kind::List.value(&shown),
            Some(json!(["dev-a\u{fffd}admin"]))
        );
    }

    #[test]
    fn patterns_are_filled() {
        let spec = spec(&["role/{name}/custom/{id}"]);
        let path = &spec.paths[0];
        assert_eq!(path.parameters().collect::<Vec<_>>(), ["name", "id"]);
        let filled = path.filled(|name| if name == "id" { "2" } else { " x" });
        assert_eq!(filled, "role/x/custom/2");
    }
}
