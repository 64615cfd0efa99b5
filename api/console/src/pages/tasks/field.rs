//! Form fields with a data type ([`InputKind`]), and their conversion between the API's JSON and a
//! form.
//!
//! Each value has one canonical text, whether it was read from the API or submitted. A field was
//! edited if the two texts differ.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::{
    duration, key_values,
    names::{MAX_OPTIONS, ReferenceKind},
};
use crate::{
    client::api::{json_field, json_str, json_strings},
    layout::text,
    request::params::FormParams,
};

/// Prefix of the hidden fields that hold the values with which an edit form was first shown.
pub(super) const ORIGINAL_VALUE_PREFIX: &str = "original.";
/// Prefix of the hidden fields that mark a list which was shown as checkboxes.
pub(super) const CHECKBOX_LIST_PREFIX: &str = "picked.";
/// Prefixes of the inputs beside a picker, in which the user types names.
pub(super) const ADD_PREFIX: &str = "add.";
pub(super) const REMOVE_PREFIX: &str = "remove.";

/// Why the value of a field is rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{label}: {reason}.")]
pub(super) struct FieldError {
    label: &'static str,
    reason: String,
}

/// Value and label of each option of a select.
pub(super) type SelectOptions = &'static [(&'static str, &'static str)];

/// The type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InputKind {
    Text,
    /// One path segment.
    Name,
    /// One attribute of an X.509 subject. Sent as a list, because the API splits a string at its
    /// commas.
    SubjectAttribute,
    /// A database URL, which the API returns with its password redacted.
    ConnectionUrl,
    Password,
    Number,
    Checkbox,
    /// Canonical text: seconds, or empty for 0.
    Duration,
    /// One item per line, or separated by commas.
    List,
    /// A list whose items can contain commas.
    Lines,
    /// A list that the API takes and returns as one string.
    CommaSeparated,
    /// A list of PEM blocks.
    PemList,
    /// A map of strings, with one `key=value` per line.
    KeyValues,
    JsonObject,
    Multiline,
    /// Several lines that are masked, and never sent back to the browser.
    SecretMultiline,
    /// Text whose leading and trailing white space is kept.
    ExactText,
    /// A [`InputKind::ExactText`] that is masked, and never sent back to the browser.
    SecretExactText,
    /// Database statements. Several stored ones are shown as a JSON array, which the API also
    /// accepts.
    Statements,
    Select(SelectOptions),
    /// `key_type` and `key_bits` together. Canonical text: `ec:256`.
    KeyTypeAndBits(SelectOptions),
    /// A select whose options, such as the names of a mount's roles, are listed through the API.
    ServerChoice(ChoiceSource),
    /// Names of ACL policies, shown as checkboxes if the user may list them.
    Policies,
    /// An ID, which the user picks or enters by name.
    Reference(ReferenceKind),
    /// A list of such IDs. Canonical text: the first [`MAX_OPTIONS`] of them.
    References(ReferenceKind),
    Hidden,
}

/// Where the options of an [`InputKind::ServerChoice`] come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChoiceSource {
    /// A listing below the mount.
    FolderInMount(&'static str),
    Issuers,
    OtherPkiMounts,
    PasswordPolicies,
}

/// The forms in which a field of a resource appears.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FieldScope {
    Always,
    Create,
    Edit,
}

/// One field of a form. `name` is the API's.
#[derive(Clone, Copy, Debug)]
pub(super) struct TaskField {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) kind: InputKind,
    /// Names in backticks are shown as code.
    pub(super) hint: &'static str,
    /// Preformatted text below the hint.
    pub(super) example: &'static str,
    /// The canonical text in a new form.
    pub(super) initial: &'static str,
    /// What an empty value means.
    pub(super) when_empty: &'static str,
    pub(super) required: bool,
    /// Shown under "More options".
    pub(super) advanced: bool,
    pub(super) scope: FieldScope,
}

impl TaskField {
    pub(super) const fn new(name: &'static str, label: &'static str, input: InputKind) -> Self {
        Self {
            name,
            label,
            kind: input,
            hint: "",
            example: "",
            initial: "",
            when_empty: "",
            required: false,
            advanced: false,
            scope: FieldScope::Always,
        }
    }

    pub(super) const fn hint(self, hint: &'static str) -> Self {
        Self { hint, ..self }
    }

    pub(super) const fn example(self, example: &'static str) -> Self {
        Self { example, ..self }
    }

    pub(super) const fn initial(self, initial: &'static str) -> Self {
        Self { initial, ..self }
    }

    pub(super) const fn when_empty(self, when_empty: &'static str) -> Self {
        Self { when_empty, ..self }
    }

    pub(super) const fn required(self) -> Self {
        Self {
            required: true,
            ..self
        }
    }

    pub(super) const fn advanced(self) -> Self {
        Self {
            advanced: true,
            ..self
        }
    }

    pub(super) const fn only_in(self, scope: FieldScope) -> Self {
        Self { scope, ..self }
    }

    pub(super) fn is_secret(&self) -> bool {
        matches!(
            self.kind,
            InputKind::Password | InputKind::SecretMultiline | InputKind::SecretExactText
        )
    }

    pub(super) fn is_reference(&self) -> bool {
        matches!(
            self.kind,
            InputKind::Reference(_) | InputKind::References(_)
        )
    }

    pub(super) fn is_text_list(&self) -> bool {
        matches!(
            self.kind,
            InputKind::List | InputKind::Lines | InputKind::CommaSeparated
        )
    }

    /// What the user typed into the input with this prefix.
    pub(super) fn typed_names<'f>(&self, prefix: &str, form: &'f FormParams) -> &'f str {
        form.get(&format!("{prefix}{}", self.name))
    }

    pub(super) fn check_required(&self, is_empty: bool) -> Result<(), FieldError> {
        if self.required && is_empty {
            return Err(self.error("a value is required"));
        }
        Ok(())
    }

    /// The canonical text of this field in the API's `data`.
    pub(super) fn stored_text(&self, data: &Value) -> String {
        let value = json_field(data, self.name);
        let lines = || -> Vec<String> {
            json_strings(value)
                .into_iter()
                .map(text::to_single_line)
                .collect()
        };
        match (self.kind, value) {
            (_, Value::Null) => String::new(),
            (InputKind::KeyTypeAndBits(_), _) => format!(
                "{}:{}",
                json_str(data, "key_type"),
                json_field(data, "key_bits")
            ),
            (InputKind::Checkbox, _) => {
                let is_set = matches!(text::format_value(value).as_str(), "true" | "1");
                String::from(if is_set { "true" } else { "" })
            }
            (InputKind::Duration | InputKind::Number, _) if *value == 0 => String::new(),
            (InputKind::Policies, _) => join_sorted(lines().iter().map(String::as_str).collect()),
            (InputKind::References(_), _) => {
                join_sorted(json_strings(value).into_iter().take(MAX_OPTIONS).collect())
            }
            (InputKind::KeyValues, Value::Object(map)) => key_values::format(map),
            (InputKind::JsonObject, Value::Object(map)) if map.is_empty() => String::new(),
            (InputKind::CommaSeparated, Value::String(items)) => {
                text::to_single_line(items).replace(',', "\n")
            }
            (InputKind::List | InputKind::Lines, Value::Array(_)) => {
                lines().join("\n").trim().to_owned()
            }
            (InputKind::Statements, Value::Array(statements)) if statements.len() > 1 => {
                format!("{value:#}")
            }
            (_, Value::Array(_)) => json_strings(value).join("\n").trim().to_owned(),
            (_, _) => text::format_value(value).trim().to_owned(),
        }
    }

    /// The canonical text with which an edit form first showed this field.
    pub(super) fn original_text<'f>(&self, form: &'f FormParams) -> &'f str {
        form.get(&format!("{ORIGINAL_VALUE_PREFIX}{}", self.name))
    }

    /// The items of a submitted list. Only what the user typed is split at commas: a stored
    /// `dev-a,admin` is one policy.
    fn submitted_items<'f>(&self, form: &'f FormParams) -> Vec<&'f str> {
        let uses_checkboxes = form.has(&format!("{CHECKBOX_LIST_PREFIX}{}", self.name));
        let stored: BTreeSet<&str> = self.original_text(form).lines().collect();
        let mut items = Vec::new();
        for line in form.get_all(self.name).flat_map(str::lines).map(str::trim) {
            if uses_checkboxes
                || self.kind == InputKind::Lines
                || stored.contains(line)
                || is_url_with_commas(line)
            {
                items.push(line);
            } else {
                items.extend(line.split(',').map(str::trim));
            }
        }
        items.extend(
            self.typed_names(ADD_PREFIX, form)
                .split([',', '\n'])
                .map(str::trim),
        );
        items.retain(|item| !item.is_empty());
        items
    }

    /// The canonical text of this field in a submitted form, or why it is invalid.
    pub(super) fn submitted_text(&self, form: &FormParams) -> Result<String, FieldError> {
        let raw = form.get(self.name);
        Ok(match (self.kind, raw.trim()) {
            (InputKind::Password | InputKind::ExactText | InputKind::SecretExactText, _) => {
                raw.to_owned()
            }
            (InputKind::References(_), _) => join_sorted(form.get_all(self.name).collect()),
            (_, _) if self.is_text_list() => self.submitted_items(form).join("\n"),
            (InputKind::Policies, _) => join_sorted(self.submitted_items(form)),
            (InputKind::Duration, number) if !number.is_empty() => {
                match duration::parse_seconds(
                    number,
                    form.get(&duration::unit_field_name(self.name)),
                ) {
                    Some(0) => String::new(),
                    Some(seconds) => seconds.to_string(),
                    None => {
                        return Err(self.error("enter a whole number and choose a unit"));
                    }
                }
            }
            (_, text) => text.to_owned(),
        })
    }

    /// Adds the value with the canonical `text` to a request's body.
    pub(super) fn write_to_body(
        &self,
        text: &str,
        body: &mut Map<String, Value>,
    ) -> Result<(), FieldError> {
        let or_zero = if text.is_empty() { "0" } else { text };

        let value = match self.kind {
            InputKind::Checkbox => json!(!text.is_empty()),
            InputKind::Duration => json!(format!("{or_zero}s")),
            InputKind::Number => {
                let number = or_zero.parse::<u64>();
                json!(number.map_err(|_| self.error("enter a whole number"))?)
            }
            InputKind::CommaSeparated => json!(text.replace('\n', ",")),
            InputKind::PemList => json!(split_pem_blocks(text)),
            InputKind::KeyValues if !text.starts_with('{') => Value::Object(
                key_values::parse(text)
                    .ok_or_else(|| self.error("enter one key=value per line, and each key once"))?,
            ),
            InputKind::JsonObject if text.is_empty() => json!({}),
            InputKind::JsonObject | InputKind::KeyValues => Value::Object(
                serde_json::from_str(text)
                    .map_err(|error| self.error(&format!("enter a JSON object ({error})")))?,
            ),
            InputKind::Lines
            | InputKind::References(_)
            | InputKind::List
            | InputKind::Policies
            | InputKind::SubjectAttribute => {
                json!(text.lines().collect::<Vec<_>>())
            }
            InputKind::KeyTypeAndBits(_) => {
                let (key_type, bits) = text.split_once(':').unwrap_or((text, ""));
                let bits = bits.parse::<u64>().unwrap_or_default();
                body.insert("key_bits".to_owned(), json!(bits));
                json!(key_type)
            }
            // These become one segment of a path. With a slash they would address another endpoint.
            InputKind::Name | InputKind::ServerChoice(ChoiceSource::FolderInMount(_))
                if text.contains('/') =>
            {
                return Err(self.error("a name cannot contain a slash"));
            }
            InputKind::ConnectionUrl if text.contains(":xxxxx@") => {
                return Err(self.error(
                    "replace the redacted password xxxxx with {{password}}, and enter it under \
                     Password",
                ));
            }
            InputKind::Text
            | InputKind::Name
            | InputKind::ConnectionUrl
            | InputKind::Password
            | InputKind::Multiline
            | InputKind::SecretMultiline
            | InputKind::ExactText
            | InputKind::SecretExactText
            | InputKind::Statements
            | InputKind::Select(_)
            | InputKind::ServerChoice(_)
            | InputKind::Reference(_)
            | InputKind::Hidden => json!(text),
        };

        body.insert(self.name.to_owned(), value);
        Ok(())
    }

    pub(super) fn error(&self, reason: &str) -> FieldError {
        FieldError {
            label: self.label,
            reason: reason.trim_end_matches('.').to_owned(),
        }
    }
}

/// The select for an item's type. The other fields depend on it, so it offers only the type in
/// `data`, if that has one.
pub(super) fn chosen_type(name: &'static str, options: SelectOptions, data: &Value) -> TaskField {
    let chosen = options
        .iter()
        .find(|(value, _)| *value == json_str(data, name));
    let options = chosen.map_or(options, std::slice::from_ref);
    TaskField::new(name, "Type", InputKind::Select(options))
        .required()
        .only_in(FieldScope::Create)
}

/// Whether the commas of a line belong to one URL, as in `ldap://host/CN=a,DC=b`.
fn is_url_with_commas(line: &str) -> bool {
    let mut parts = line.split(',').filter(|part| !part.trim().is_empty());
    parts.next().is_some_and(|first| first.contains("://"))
        && parts.any(|part| !part.contains("://"))
}

/// Text after the last block is kept as an item, for the API to reject.
fn split_pem_blocks(text: &str) -> Vec<String> {
    let lines: Vec<_> = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    let blocks = lines.split_inclusive(|line| line.starts_with("-----END"));
    blocks.map(|block| block.join("\n")).collect()
}

fn join_sorted(mut names: Vec<&str>) -> String {
    names.sort_unstable();
    names.dedup();
    names.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_untouched_field_is_submitted_as_it_is_stored() {
        for (input, stored, form) in [
            (InputKind::Duration, json!(5_400), "f=90&f_unit=minutes"),
            (InputKind::Duration, json!(0), "f=&f_unit=hours"),
            (InputKind::Policies, json!(["b", "a"]), "f=a&f=b"),
            (InputKind::List, json!(["b", "a"]), "f=b%0D%0Aa"),
            (InputKind::Checkbox, json!(false), ""),
            (InputKind::Checkbox, json!("true"), "f=true"),
            (InputKind::Statements, json!(["a;\nb"]), "f=a;%0D%0Ab"),
        ] {
            let field = TaskField::new("f", "F", input);
            let submitted = field.submitted_text(&FormParams::parse(form.as_bytes()));
            assert_eq!(
                submitted,
                Ok(field.stored_text(&json!({ "f": stored }))),
                "{form}"
            );
        }
    }

    #[test]
    fn only_items_that_the_user_entered_are_split_at_commas() {
        for (form, want) in [
            ("f=a,+b", "a\nb"),
            ("f=a,b&picked.f=", "a,b"),
            ("f=a,b%0D%0Ac,d&original.f=a,b", "a,b\nc\nd"),
            ("f=ldap://h/CN%3Da,DC%3Db", "ldap://h/CN=a,DC=b"),
            ("f=http://a,http://b,", "http://a\nhttp://b"),
        ] {
            for input in [InputKind::List, InputKind::Policies] {
                let text = TaskField::new("f", "F", input)
                    .submitted_text(&FormParams::parse(form.as_bytes()));
                assert_eq!(text.as_deref(), Ok(want), "{form}");
            }
        }
    }

    #[test]
    fn a_stored_item_takes_one_line() {
        let data = json!({ "f": ["dev-a\nadmin"] });
        for input in [InputKind::List, InputKind::Policies] {
            assert_eq!(
                TaskField::new("f", "F", input)
                    .stored_text(&data)
                    .lines()
                    .count(),
                1
            );
        }
    }

    #[test]
    fn values_are_written_with_their_types() {
        for (input, text, want) in [
            (InputKind::Duration, "", Some(json!("0s"))),
            (InputKind::List, "", Some(json!([]))),
            (
                InputKind::SubjectAttribute,
                "Bank, Inc.",
                Some(json!(["Bank, Inc."])),
            ),
            (InputKind::Number, "x", None),
            (InputKind::CommaSeparated, "a\nb", Some(json!("a,b"))),
            (
                InputKind::PemList,
                "a\n-----END\n\nb",
                Some(json!(["a\n-----END", "b"])),
            ),
            (InputKind::JsonObject, "[]", None),
            (InputKind::Name, "ann/password", None),
        ] {
            let mut body = Map::new();
            let written = TaskField::new("f", "F", input).write_to_body(text, &mut body);
            assert_eq!(written.ok().and(body.remove("f")), want, "{text}");
        }
    }
}
