//! An engine's paths, operations and fields, parsed from the OpenAPI document in its mount's
//! response to `?help=1`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
};

use parking_lot::Mutex;
use serde_json::{Map, Value};

use crate::{
    client::api::{ApiMethod, json_field, json_str},
    layout::text,
    request::{
        page_result::EarlyResponse,
        user::{ConsoleUser, PLUGIN_TYPE},
    },
};

/// The maximum number of cached mount types. There are a few dozen.
const MAX_CACHED_SPECS: usize = 200;
/// Separates the items of an [`ExplorerFieldKind::MultilineList`].
const MULTILINE_ITEM_SEPARATOR: &str = "\n---\n";

/// The endpoints of one mount type.
#[derive(Debug, Default)]
pub(super) struct EngineSpec {
    /// A one-sentence description of the engine.
    pub(super) description: String,
    pub(super) paths: Vec<PathSpec>,
}

/// A path pattern below the mount, such as `role/{name}`. A pattern that ends with a slash is a
/// list endpoint.
#[derive(Debug)]
pub(super) struct PathSpec {
    pub(super) pattern: String,
    pub(super) operations: Vec<OperationSpec>,
    /// Whether an external plugin serves it, so that the console does not know its effects.
    pub(super) is_of_plugin: bool,
}

#[derive(Debug)]
pub(super) struct OperationSpec {
    pub(super) method: ApiMethod,
    pub(super) summary: String,
    pub(super) fields: Vec<FieldSpec>,
    /// The parameters of the path.
    pub(super) parameters: Vec<FieldSpec>,
}

#[derive(Debug)]
pub(super) struct FieldSpec {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) kind: ExplorerFieldKind,
    pub(super) is_required: bool,
    /// The allowed values, or those of a list's items; empty if any value is allowed.
    pub(super) choices: Vec<String>,
    /// The default as it would be typed; empty if none is declared.
    pub(super) default: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FieldNecessity {
    Required,
    /// Required for some values of other fields.
    Conditional,
    Optional,
}

/// How a field is entered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExplorerFieldKind {
    Text,
    /// Text with line breaks.
    Multiline,
    /// Masked unless the user is typing in it.
    Secret,
    Number,
    /// Typed with a unit, and read back as seconds.
    Duration,
    Boolean,
    /// One item per line.
    List,
    /// Texts with line breaks, with [`MULTILINE_ITEM_SEPARATOR`] between them.
    MultilineList,
    /// Entered as JSON.
    Json,
}

impl EngineSpec {
    /// Loads the endpoints of `mount`. They are cached by mount type: all mounts of a type have the
    /// same ones, and any token may see them. Those of external plugins are not cached.
    pub(super) async fn load(
        user: &ConsoleUser,
        mount_type: &str,
        mount: &str,
    ) -> Result<Arc<Self>, EarlyResponse> {
        static SPEC_CACHE: LazyLock<Mutex<BTreeMap<String, Arc<EngineSpec>>>> =
            LazyLock::new(Mutex::default);

        // The exception is `sys`, which has more endpoints in the root namespace.
        let is_namespace_sys =
            mount.trim_end_matches('/') == "sys" && !user.api.is_in_root_namespace();
        let mount_type = if is_namespace_sys {
            "ns_system"
        } else {
            mount_type
        };

        if let Some(spec) = SPEC_CACHE.lock().get(mount_type) {
            return Ok(Arc::clone(spec));
        }

        let response = user.require_success(user.get_with_query(mount, &[("help", "1")]).await)?;
        let is_plugin = mount_type == PLUGIN_TYPE;
        let mut spec = Self::parse(&response.body);
        for path in &mut spec.paths {
            path.is_of_plugin = is_plugin;
        }
        let spec = Arc::new(spec);
        let mut cache = SPEC_CACHE.lock();
        if !is_plugin && cache.len() < MAX_CACHED_SPECS && !spec.paths.is_empty() {
            cache.insert(mount_type.to_owned(), Arc::clone(&spec));
        }
        Ok(spec)
    }

    fn parse(help: &Value) -> Self {
        let text = json_field(help, "help").as_str().unwrap_or_default();
        let description = text.split("\n\n").nth(1).unwrap_or_default();
        let document = json_field(help, "openapi");
        let paths = json_field(document, "paths").as_object();
        let paths = paths.into_iter().flatten().map(|(pattern, operations)| {
            let operations = operations.as_object().into_iter().flatten();
            PathSpec {
                pattern: pattern.trim_start_matches('/').to_owned(),
                operations: operations
                    .filter_map(|(method, operation)| {
                        OperationSpec::parse(document, pattern, method, operation)
                    })
                    .collect(),
                is_of_plugin: false,
            }
        });
        Self {
            description: description.trim().to_owned(),
            paths: paths.collect(),
        }
    }

    /// The pattern that matches `relative_path` with the most literal segments.
    pub(super) fn best_match(&self, relative_path: &str) -> Option<&PathSpec> {
        let matches = self
            .paths
            .iter()
            .filter_map(|path| Some((match_score(&path.pattern, relative_path)?, path)));
        matches
            .max_by_key(|(score, _)| *score)
            .map(|(_, path)| path)
    }

    /// The operations at other paths that take an entry's name, such as `issue/{role}` for
    /// `roles/{name}`.
    pub(super) fn related_operations(
        &self,
        path: &PathSpec,
    ) -> impl Iterator<Item = (&str, &OperationSpec)> {
        let folders: &[&str] = match path.folder() {
            Some("roles") => &["creds", "issue", "sign"],
            Some("static-roles") => &["static-creds", "rotate-role"],
            Some("role") => &["creds"],
            Some("static-role") => &["static-cred", "rotate-role"],
            Some("config") => &["rotate-root", "reset"],
            Some("keys") => &["code", "encrypt", "decrypt", "sign", "verify"],
            _ => &[],
        };
        let operations = self
            .paths
            .iter()
            .filter_map(|path| Some((path.folder()?, path.operations.first()?)));
        operations.filter(move |(folder, _)| folders.contains(folder))
    }

    /// The suffix of the endpoint that edits an entry, if a write to the entry's own path only
    /// creates it.
    pub(super) fn update_endpoint_suffix(&self, path: &PathSpec) -> Option<&'static str> {
        let exists = |suffix: &&str| {
            let pattern = format!("{}{suffix}", path.pattern);
            self.paths.iter().any(|other| other.pattern == pattern)
        };
        if !path.creates_named_entry() {
            return None;
        }
        ["/config", "/tune"].into_iter().find(exists)
    }

    /// The paths below `path`.
    pub(super) fn subpaths<'s>(&'s self, path: &'s PathSpec) -> impl Iterator<Item = &'s PathSpec> {
        let prefix = format!("{}/", path.pattern.trim_end_matches('/'));
        self.paths.iter().filter(move |path| {
            path.pattern.len() > prefix.len() && path.pattern.starts_with(&prefix)
        })
    }
}

/// Scores how well `path` matches `pattern`: first by more literal segments, then by fewer extra
/// segments in the last parameter. `None` if it does not match.
fn match_score(pattern: &str, path: &str) -> Option<(usize, std::cmp::Reverse<usize>)> {
    if pattern.ends_with('/') != path.ends_with('/') {
        return None;
    }
    let expected: Vec<&str> = pattern.trim_end_matches('/').split('/').collect();
    let segments: Vec<&str> = path.trim_end_matches('/').split('/').collect();
    let is_parameter = |segment: &str| segment.starts_with('{');
    // Only the last parameter may span several segments.
    let extra_segments = segments.len().checked_sub(expected.len())?;
    let last_parameter = expected.iter().rposition(|segment| is_parameter(segment));
    if extra_segments > 0 && last_parameter.is_none() {
        return None;
    }

    let mut literal_matches = 0;
    let mut segments = segments.into_iter();
    for (index, expected) in expected.iter().enumerate() {
        let segment = segments.next()?;
        if is_parameter(expected) {
            if Some(index) == last_parameter {
                segments.by_ref().take(extra_segments).for_each(drop);
            }
        } else if *expected == segment {
            literal_matches += 1;
        } else {
            return None;
        }
    }
    Some((literal_matches, std::cmp::Reverse(extra_segments)))
}

impl PathSpec {
    /// The names of the pattern's parameters.
    pub(super) fn parameters(&self) -> impl Iterator<Item = &str> {
        self.pattern.split(['{', '}']).skip(1).step_by(2)
    }

    pub(super) fn operation(&self, method: ApiMethod) -> Option<&OperationSpec> {
        self.operations
            .iter()
            .find(|operation| operation.method == method)
    }

    /// `roles` of `roles/{name}`; `None` if it has another shape.
    pub(super) fn folder(&self) -> Option<&str> {
        let (folder, name) = self.pattern.split_once("/{")?;
        (!name.contains('/')).then_some(folder)
    }

    /// Whether the console may read this path for a GET of a page, without a submitted form. Some
    /// reads create a user or return a key; a path that can also be written is usually a setting.
    pub(super) fn is_safe_to_read(&self) -> bool {
        let is_setting = self.operation(ApiMethod::Post).is_some()
            || self.operation(ApiMethod::Delete).is_some();
        let last_literal = self
            .pattern
            .rsplit('/')
            .find(|segment| !segment.starts_with('{'));
        // Unlike `config/sts/` of the AWS auth method, the AWS engine's `sts/` issues credentials.
        is_setting
            && !self.may_issue_credentials()
            && !self.pattern.starts_with("sts/")
            && !matches!(
                last_literal,
                Some(
                    "authorize"
                        | "backup"
                        | "callback"
                        | "client"
                        | "code"
                        | "creds"
                        | "recovery-key-backup"
                        | "role-id"
                        | "rotate"
                        | "rotate-delta"
                )
            )
    }

    /// A plugin may issue credentials for both a read and a write, so only its configuration and the
    /// entries that can be deleted count as settings.
    fn may_issue_credentials(&self) -> bool {
        self.is_of_plugin
            && self.operation(ApiMethod::Delete).is_none()
            && self.pattern.split('/').next() != Some("config")
    }

    /// Whether a write creates an entry whose name the user chooses.
    pub(super) fn creates_named_entry(&self) -> bool {
        let methods = [ApiMethod::Get, ApiMethod::Post, ApiMethod::Delete];
        let reference_suffixes = ["_ref}", "id}", "{setting}", "loggers/{name}"];
        self.pattern.ends_with('}')
            && methods
                .iter()
                .all(|method| self.operation(*method).is_some())
            && !reference_suffixes
                .iter()
                .any(|suffix| self.pattern.ends_with(suffix))
    }

    /// Whether this path, such as `keys/{name}/config`, writes some settings of the entry at its
    /// parent path, and cannot be read itself.
    pub(super) fn edits_parent_entry(&self) -> bool {
        let ends = ["}/config", "}/policies"];
        self.operation(ApiMethod::Get).is_none()
            && ends.iter().any(|suffix| self.pattern.ends_with(suffix))
    }

    /// Whether a write changes settings that can be read back.
    pub(super) fn is_editable(&self) -> bool {
        #[rustfmt::skip]
        const ACTIONS: [&str; 8] = [
            "attempt", "authorize", "code", "feature-level", "init", "lookup", "lookup-self",
            "verify",
        ];
        let last_literal = self
            .pattern
            .rsplit('/')
            .find(|segment| !segment.starts_with('{'));
        let write = self.operation(ApiMethod::Post);
        write.is_some_and(|write| !write.fields.is_empty())
            && !self.may_issue_credentials()
            && (self.operation(ApiMethod::Get).is_some() || self.edits_parent_entry())
            && !last_literal.is_some_and(|last_literal| ACTIONS.contains(&last_literal))
    }

    /// Whether it enables and disables a secrets engine or auth method.
    pub(super) fn is_mount_endpoint(&self) -> bool {
        matches!(self.pattern.as_str(), "mounts/{path}" | "auth/{path}")
    }

    pub(super) fn is_list(&self) -> bool {
        self.pattern.ends_with('/') || self.pattern.is_empty()
    }

    /// The pattern with `value` for each parameter.
    pub(super) fn fill_parameters<'v>(&self, value: impl Fn(&str) -> &'v str) -> String {
        let parts = self.pattern.split(['{', '}']).enumerate();
        let parts = parts.map(|(index, part)| {
            if index % 2 == 1 {
                value(part).trim()
            } else {
                part
            }
        });
        parts.collect()
    }
}

impl OperationSpec {
    fn parse(document: &Value, pattern: &str, method: &str, operation: &Value) -> Option<Self> {
        let method = match method {
            "get" if pattern.ends_with('/') => ApiMethod::List,
            "get" => ApiMethod::Get,
            "post" => ApiMethod::Post,
            "patch" => ApiMethod::Patch,
            "delete" => ApiMethod::Delete,
            _ => return None,
        };

        let body = json_field(json_field(operation, "requestBody"), "content");
        let schema = json_field(json_field(body, "application/json"), "schema");
        // Plugins declare their request bodies among the document's components.
        let pointer = json_str(schema, "$ref").strip_prefix('#');
        let schema = pointer
            .and_then(|it| document.pointer(it))
            .unwrap_or(schema);
        let required = json_field(schema, "required").as_array();
        let is_required = |name: &String| {
            required
                .into_iter()
                .flatten()
                .any(|required| required == name)
        };
        let properties = json_field(schema, "properties")
            .as_object()
            .into_iter()
            .flatten();
        let fields = properties.map(|(name, schema)| FieldSpec {
            is_required: is_required(name),
            ..FieldSpec::parse(name, schema)
        });

        let parameters = json_field(operation, "parameters")
            .as_array()
            .into_iter()
            .flatten();
        let parameters = parameters.filter(|parameter| json_field(parameter, "in") == "path");
        let parameters = parameters.map(|declaration| FieldSpec {
            is_required: true,
            ..FieldSpec::parse(
                json_str(declaration, "name"),
                json_field(declaration, "schema"),
            )
        });

        // Deprecated aliases of fields still work, but are left out of the form.
        let fields = fields.filter(|field| !field.description.starts_with("Older name of"));
        Some(Self {
            method,
            summary: json_field(operation, "summary")
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            fields: fields.collect(),
            parameters: parameters.collect(),
        })
    }
}

impl FieldSpec {
    /// The schema of an endpoint that also updates has no required fields. Their descriptions have
    /// a sentence that begins with "Required".
    pub(super) fn necessity(&self) -> FieldNecessity {
        let mut sentences = self.description.split('.').map(str::trim);
        match sentences.find_map(|sentence| sentence.strip_prefix("Required")) {
            _ if self.is_required => FieldNecessity::Required,
            Some(condition)
                if condition.is_empty()
                    || condition.starts_with(" unless")
                    || condition == " for a write"
                    || condition.contains(" creat")
                    || condition.contains(" new ") =>
            {
                FieldNecessity::Required
            }
            Some(_) => FieldNecessity::Conditional,
            None => FieldNecessity::Optional,
        }
    }

    /// An optional field with this JSON schema.
    fn parse(name: &str, schema: &Value) -> Self {
        let kind = ExplorerFieldKind::from_schema(name, schema);
        let item = if kind == ExplorerFieldKind::List {
            json_field(schema, "items")
        } else {
            schema
        };
        let choices = json_field(item, "enum").as_array().into_iter().flatten();
        let choices = choices.filter(|choice| !choice.is_null() && *choice != "");
        Self {
            name: name.to_owned(),
            description: json_str(schema, "description").to_owned(),
            kind,
            is_required: false,
            choices: choices.map(text::format_value).collect(),
            default: kind.format_value(json_field(schema, "default")),
        }
    }

    /// The canonical text: the same for all ways to type a value, so that
    /// [`baseline`](crate::request::baseline) can compare values. Empty for no value.
    pub(super) fn canonical_text(&self, text: &str) -> String {
        let Some(mut value) = self.kind.parse_value(text) else {
            return text.trim().to_owned();
        };
        if let (ExplorerFieldKind::Duration, Some(seconds)) = (self.kind, parse_seconds(text)) {
            value = seconds.into();
        }
        // Checkboxes are submitted in the order of the page.
        let uses_checkboxes = self.is_policy_list() || !self.choices.is_empty();
        if uses_checkboxes && let Some(items) = value.as_array_mut() {
            items.sort_by_key(Value::to_string);
            items.dedup();
        }
        self.kind.format_value(&value)
    }

    /// Whether it is a list of names of ACL policies.
    pub(super) fn is_policy_list(&self) -> bool {
        self.kind == ExplorerFieldKind::List && self.name.ends_with("policies")
    }
}

impl ExplorerFieldKind {
    fn from_schema(name: &str, schema: &Value) -> Self {
        let is_multiline = json_str(schema, "description").contains("PEM")
            || [
                "statements",
                "certificate",
                "_cert",
                "_pem",
                "pubkeys",
                "csr",
            ]
            .iter()
            .any(|suffix| name.ends_with(suffix))
            || matches!(name, "policy" | "rules" | "template");

        let schema_type = json_field(schema, "type");
        // An optional field has two types: its own, and null.
        let schema_type = schema_type
            .get(0)
            .unwrap_or(schema_type)
            .as_str()
            .unwrap_or_default();
        match schema_type {
            _ if json_field(schema, "format") == "duration" => Self::Duration,
            "integer" | "number" => Self::Number,
            "boolean" => Self::Boolean,
            "array" if json_field(json_field(schema, "items"), "type") == "object" => Self::Json,
            "array" if is_multiline => Self::MultilineList,
            "array" => Self::List,
            "object" => Self::Json,
            _ if json_field(schema, "format") == "password" => Self::Secret,
            _ if is_multiline && schema.get("enum").is_none() => Self::Multiline,
            _ => Self::Text,
        }
    }

    /// Converts typed text to the API's JSON; `None` if the text is empty or invalid JSON.
    pub(super) fn parse_value(self, text: &str) -> Option<Value> {
        if text.trim().is_empty() {
            return None;
        }
        match self {
            Self::Text | Self::Multiline | Self::Secret => Some(text.into()),
            // The API accepts numbers as strings, and also durations such as `1h`.
            Self::Number | Self::Duration => Some(text.trim().into()),
            Self::Boolean => Some((text == "true").into()),
            Self::List => {
                let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
                Some(lines.collect::<Vec<_>>().into())
            }
            Self::MultilineList => Some(text.split(MULTILINE_ITEM_SEPARATOR).collect()),
            Self::Json => serde_json::from_str(text).ok(),
        }
    }

    /// The value that clears a field.
    pub(super) fn empty_value(self) -> Value {
        match self {
            Self::Text | Self::Multiline | Self::Secret => "".into(),
            Self::Number => 0.into(),
            Self::Duration => "0".into(),
            Self::Boolean => false.into(),
            Self::List | Self::MultilineList => Value::Array(Vec::new()),
            Self::Json => Value::Object(Map::new()),
        }
    }

    /// Formats a value as it would be typed.
    pub(super) fn format_value(self, value: &Value) -> String {
        match (self, value) {
            (_, Value::Null) => String::new(),
            (Self::List, Value::Array(values)) => {
                let line = |value: &Value| text::to_single_line(&text::format_value(value));
                values.iter().map(line).collect::<Vec<_>>().join("\n")
            }
            (Self::MultilineList, Value::Array(values)) => {
                let blocks: Vec<_> = values.iter().map(text::format_value).collect();
                blocks.join(MULTILINE_ITEM_SEPARATOR)
            }
            (Self::Duration, Value::Number(number)) => number
                .as_u64()
                .map_or_else(|| number.to_string(), text::format_exact_duration),
            (_, value) => text::format_value(value),
        }
    }

    /// Whether two typed texts mean the same value.
    pub(super) fn is_same_value(self, left: &str, right: &str) -> bool {
        let items = |text: &str| -> BTreeSet<String> {
            let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
            lines.map(str::to_owned).collect()
        };
        match self {
            Self::Number | Self::Duration if parse_seconds(left).is_some() => {
                parse_seconds(left) == parse_seconds(right)
            }
            Self::List => items(left) == items(right),
            Self::Text
            | Self::Multiline
            | Self::Secret
            | Self::Number
            | Self::Duration
            | Self::Boolean
            | Self::MultilineList
            | Self::Json => self.parse_value(left) == self.parse_value(right),
        }
    }
}

/// Seconds in `90`, `1h30m` or `7d`; 0 in an empty text. `None` for any other form.
fn parse_seconds(text: &str) -> Option<u64> {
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

    fn spec(patterns: &[&str]) -> EngineSpec {
        let path = |pattern: &&str| PathSpec {
            pattern: (*pattern).to_owned(),
            operations: Vec::new(),
            is_of_plugin: false,
        };
        EngineSpec {
            description: String::new(),
            paths: patterns.iter().map(path).collect(),
        }
    }

    #[test]
    fn a_plugins_fields_are_resolved_and_only_its_settings_are_read() {
        let schema = json!({ "$ref": "#/components/schemas/Request" });
        let post =
            json!({ "requestBody": { "content": { "application/json": { "schema": schema } } } });
        let mut spec = EngineSpec::parse(&json!({ "openapi": {
            "components": { "schemas": { "Request": { "properties": { "ttl": {} } } } },
            "paths": {
                "/config/access": { "get": {}, "post": post },
                "/roleset/{name}": { "get": {}, "post": post, "delete": {} },
                "/roleset/{name}/key": { "get": {}, "post": post },
            },
        } }));
        for path in &mut spec.paths {
            path.is_of_plugin = true;
            let is_setting = !path.pattern.ends_with("/key");
            assert_eq!(path.operation(ApiMethod::Post).unwrap().fields.len(), 1);
            assert_eq!(path.is_safe_to_read(), is_setting, "{}", path.pattern);
            assert_eq!(path.is_editable(), is_setting, "{}", path.pattern);
        }
        assert_eq!(spec.paths.len(), 3);
    }

    #[test]
    fn a_path_matches_its_most_specific_pattern() {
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
            let found = spec.best_match(path).map(|path| path.pattern.as_str());
            assert_eq!(found, want, "{path}");
        }
    }

    #[test]
    fn entered_text_is_converted_to_the_json_that_the_api_accepts() {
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
            let kind = ExplorerFieldKind::from_schema("a", &schema);
            assert_eq!(kind.parse_value(text), Some(want.clone()), "{schema}");
            let again = kind.format_value(&want);
            assert_eq!(kind.parse_value(&again), Some(want), "{again}");
            assert_eq!(kind.parse_value(" "), None);
        }
    }

    #[test]
    fn fields_have_choices_durations_and_defaults() {
        let schema = json!({ "type": "integer", "enum": [6, 8], "default": 6 });
        let digits = FieldSpec::parse("digits", &schema);
        assert_eq!(digits.choices, ["6", "8"]);
        assert_eq!(digits.default, "6");
        let schema = json!({ "type": "array", "items": { "type": "string", "enum": ["a"] } });
        assert_eq!(FieldSpec::parse("usage", &schema).choices, ["a"]);
        let ttl = ExplorerFieldKind::from_schema(
            "ttl",
            &json!({ "type": "string", "format": "duration" }),
        );
        assert_eq!(ttl.format_value(&json!(5_400)), "1h30m");
        assert!(
            ttl.is_same_value("24h", "1d")
                && ttl.is_same_value("1h0m0s", "3600")
                && ttl.is_same_value("0", "")
        );
        assert!(!ttl.is_same_value("1h", "1m") && !ttl.is_same_value("1m", "1ms"));
    }

    #[test]
    fn a_list_item_with_a_line_break_is_not_submitted_as_two() {
        let shown = ExplorerFieldKind::List.format_value(&json!(["dev-a\nadmin"]));
        assert_eq!(
            ExplorerFieldKind::List.parse_value(&shown),
            Some(json!(["dev-a\u{fffd}admin"]))
        );
    }

    #[test]
    fn parameters_are_substituted_into_a_pattern() {
        let spec = spec(&["role/{name}/custom/{id}"]);
        let path = &spec.paths[0];
        assert_eq!(path.parameters().collect::<Vec<_>>(), ["name", "id"]);
        let filled = path.fill_parameters(|name| if name == "id" { "2" } else { " x" });
        assert_eq!(filled, "role/x/custom/2");
    }
}
