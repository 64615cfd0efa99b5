//! Typed form fields, and their conversion between the API's JSON and a form.
//!
//! Each value has one canonical text, whether it was read from the API or submitted. A field was edited if the two texts differ.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::duration;
use crate::{
    client::api::{at, text_at, texts},
    layout::text,
    request::pairs::Pairs,
};

/// Prefix of the hidden fields that hold the values with which an edit form was first shown.
pub(super) const ORIGINAL: &str = "original.";
/// Prefix of the hidden fields that mark a list whose items are checkboxes.
pub(super) const PICKED: &str = "picked.";

/// Value and label of each option of a select.
pub(super) type Options = &'static [(&'static str, &'static str)];

/// The type of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Input {
    Text,
    /// One path segment.
    Name,
    /// One attribute of an X.509 subject. Sent as a list, because the API splits a string at its commas.
    Attribute,
    /// A database URL, which the API returns with its password redacted.
    ConnectionUrl,
    Password,
    Number,
    Checkbox,
    /// Canonical text: seconds, or empty for 0.
    Duration,
    /// One item per line, or separated by commas.
    List,
    Multiline,
    /// Several lines that are masked, and never sent back to the browser.
    SecretLines,
    /// Text in which leading and trailing white space counts.
    Message,
    /// A [`Input::Message`] that is masked, and never sent back to the browser.
    SecretMessage,
    /// Database statements. Several stored ones are shown as a JSON array, which the API also accepts.
    Statements,
    Select(Options),
    /// `key_type` and `key_bits` together. Canonical text: `ec:256`.
    Key(Options),
    /// One of the names that the server has.
    Pick(Source),
    Policies,
    Hidden,
}

/// Where the options of a picker come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// A listing below the mount.
    Mount(&'static str),
    Issuers,
    OtherPkiMounts,
    PasswordPolicies,
}

/// The forms in which a field of a resource appears.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Always,
    Create,
    Edit,
}

/// One field of a form. `name` is the API's.
#[derive(Clone, Copy, Debug)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) input: Input,
    /// Names in backticks are shown as code.
    pub(super) hint: &'static str,
    /// Preformatted text below the hint.
    pub(super) example: &'static str,
    /// The canonical text in a new form.
    pub(super) initial: &'static str,
    /// What an empty value means.
    pub(super) empty: &'static str,
    pub(super) required: bool,
    /// Shown under "More options".
    pub(super) advanced: bool,
    pub(super) scope: Scope,
}

impl Field {
    pub(super) const fn new(name: &'static str, label: &'static str, input: Input) -> Self {
        Self {
            name,
            label,
            input,
            hint: "",
            example: "",
            initial: "",
            empty: "",
            required: false,
            advanced: false,
            scope: Scope::Always,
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

    pub(super) const fn empty(self, empty: &'static str) -> Self {
        Self { empty, ..self }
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

    pub(super) const fn only(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }

    pub(super) fn is_secret(&self) -> bool {
        matches!(
            self.input,
            Input::Password | Input::SecretLines | Input::SecretMessage
        )
    }

    /// The canonical text of this field in the API's `data`.
    pub(super) fn stored(&self, data: &Value) -> String {
        let value = at(data, self.name);
        let lines = || -> Vec<String> { texts(value).into_iter().map(text::one_line).collect() };
        match (self.input, value) {
            (_, Value::Null) => String::new(),
            (Input::Key(_), _) => format!("{}:{}", text_at(data, "key_type"), at(data, "key_bits")),
            (Input::Checkbox, _) => {
                let is_set = matches!(text::value(value).as_str(), "true" | "1");
                String::from(if is_set { "true" } else { "" })
            }
            (Input::Duration | Input::Number, _) if *value == 0 => String::new(),
            (Input::Policies, _) => sorted(lines().iter().map(String::as_str).collect()),
            (Input::List, Value::Array(_)) => lines().join("\n").trim().to_owned(),
            (Input::Statements, Value::Array(all)) if all.len() > 1 => format!("{value:#}"),
            (_, Value::Array(_)) => texts(value).join("\n").trim().to_owned(),
            (_, _) => text::value(value).trim().to_owned(),
        }
    }

    /// The canonical text with which an edit form first showed this field.
    pub(super) fn original<'f>(&self, form: &'f Pairs) -> &'f str {
        form.get(&format!("{ORIGINAL}{}", self.name))
    }

    /// The items of a submitted list. Only what the user typed is split at commas: a stored `dev-a,admin` is one policy.
    fn items<'f>(&self, form: &'f Pairs) -> Vec<&'f str> {
        let is_picked = form.has(&format!("{PICKED}{}", self.name));
        let stored: BTreeSet<&str> = self.original(form).lines().collect();
        let mut items = Vec::new();
        for line in form.all(self.name).flat_map(str::lines).map(str::trim) {
            if is_picked || stored.contains(line) || is_one_url(line) {
                items.push(line);
            } else {
                items.extend(line.split(',').map(str::trim));
            }
        }
        items.retain(|item| !item.is_empty());
        items
    }

    /// The canonical text of this field in a submitted form, or why it is invalid.
    pub(super) fn submitted(&self, form: &Pairs) -> Result<String, String> {
        let raw = form.get(self.name);
        Ok(match (self.input, raw.trim()) {
            (Input::Password | Input::Message | Input::SecretMessage, _) => raw.to_owned(),
            (Input::List, _) => self.items(form).join("\n"),
            (Input::Policies, _) => sorted(self.items(form)),
            (Input::Duration, number) if !number.is_empty() => {
                match duration::seconds(number, form.get(&duration::unit_field(self.name))) {
                    Some(0) => String::new(),
                    Some(seconds) => seconds.to_string(),
                    None => return Err(self.invalid("enter a whole number and choose a unit")),
                }
            }
            (_, text) => text.to_owned(),
        })
    }

    /// Adds the value with the canonical `text` to a request's body.
    pub(super) fn write(&self, text: &str, body: &mut Map<String, Value>) -> Result<(), String> {
        let or_zero = if text.is_empty() { "0" } else { text };
        let value = match self.input {
            Input::Checkbox => json!(!text.is_empty()),
            Input::Duration => json!(format!("{or_zero}s")),
            Input::Number => {
                let number = or_zero.parse::<u64>();
                json!(number.map_err(|_| self.invalid("enter a whole number"))?)
            }
            Input::List | Input::Policies | Input::Attribute => {
                json!(text.lines().collect::<Vec<_>>())
            }
            Input::Key(_) => {
                let (kind, bits) = text.split_once(':').unwrap_or((text, ""));
                let bits = bits.parse::<u64>().unwrap_or_default();
                body.insert("key_bits".to_owned(), json!(bits));
                json!(kind)
            }
            // These become one segment of a path. With a slash they would address another endpoint.
            Input::Name | Input::Pick(Source::Mount(_)) if text.contains('/') => {
                return Err(self.invalid("a name cannot contain a slash"));
            }
            Input::ConnectionUrl if text.contains(":xxxxx@") => {
                return Err(self.invalid("replace the redacted password xxxxx with {{password}}, and enter it under Password"));
            }
            Input::Text
            | Input::Name
            | Input::ConnectionUrl
            | Input::Password
            | Input::Multiline
            | Input::SecretLines
            | Input::Message
            | Input::SecretMessage
            | Input::Statements
            | Input::Select(_)
            | Input::Pick(_)
            | Input::Hidden => json!(text),
        };
        body.insert(self.name.to_owned(), value);
        Ok(())
    }

    /// An error message about this field.
    pub(super) fn invalid(&self, why: &str) -> String {
        format!("{}: {why}.", self.label)
    }
}

/// Whether the commas of a line belong to one URL, as in `ldap://host/CN=a,DC=b`.
fn is_one_url(line: &str) -> bool {
    let mut parts = line.split(',').filter(|part| !part.trim().is_empty());
    parts.next().is_some_and(|first| first.contains("://"))
        && parts.any(|part| !part.contains("://"))
}

fn sorted(mut names: Vec<&str>) -> String {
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
            (Input::Duration, json!(5_400), "f=90&f_unit=minutes"),
            (Input::Duration, json!(0), "f=&f_unit=hours"),
            (Input::Policies, json!(["b", "a"]), "f=a&f=b"),
            (Input::List, json!(["b", "a"]), "f=b%0D%0Aa"),
            (Input::Checkbox, json!(false), ""),
            (Input::Checkbox, json!("true"), "f=true"),
            (Input::Statements, json!(["a;\nb"]), "f=a;%0D%0Ab"),
        ] {
            let field = Field::new("f", "F", input);
            let submitted = field.submitted(&Pairs::parse(form.as_bytes()));
            assert_eq!(
                submitted,
                Ok(field.stored(&json!({ "f": stored }))),
                "{form}"
            );
        }
    }

    #[test]
    fn only_typed_lists_are_split_at_commas() {
        for (form, want) in [
            ("f=a,+b", "a\nb"),
            ("f=a,b&picked.f=", "a,b"),
            ("f=a,b%0D%0Ac,d&original.f=a,b", "a,b\nc\nd"),
            ("f=ldap://h/CN%3Da,DC%3Db", "ldap://h/CN=a,DC=b"),
            ("f=http://a,http://b,", "http://a\nhttp://b"),
        ] {
            for input in [Input::List, Input::Policies] {
                let text = Field::new("f", "F", input).submitted(&Pairs::parse(form.as_bytes()));
                assert_eq!(text.as_deref(), Ok(want), "{form}");
            }
        }
    }

    #[test]
    fn a_stored_item_takes_one_line() {
        let data = json!({ "f": ["dev-a\nadmin"] });
        for input in [Input::List, Input::Policies] {
            assert_eq!(Field::new("f", "F", input).stored(&data).lines().count(), 1);
        }
    }

    #[test]
    fn values_are_written_with_their_types() {
        for (input, text, want) in [
            (Input::Duration, "", Some(json!("0s"))),
            (Input::List, "", Some(json!([]))),
            (Input::Attribute, "Bank, Inc.", Some(json!(["Bank, Inc."]))),
            (Input::Number, "x", None),
            (Input::Name, "ann/password", None),
        ] {
            let mut body = Map::new();
            let written = Field::new("f", "F", input).write(text, &mut body);
            assert_eq!(written.ok().and(body.remove("f")), want, "{text}");
        }
    }
}
