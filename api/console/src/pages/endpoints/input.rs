//! The inputs of a generated form, and the request body that they make. An empty input is not sent.

use std::collections::BTreeMap;

use maud::{Markup, html};
use serde_json::{Map, Value};

use super::spec::{Field, Kind};
use crate::{
    layout::{page, text::has_password},
    request::{pairs::Pairs, user::User},
};

/// Prefixes of input names: a path parameter, a field of the body, and a checkbox that adds an item to a list field.
pub(super) const PARAMETER: &str = "in-path.";
const FIELD: &str = "field.";
const PICK: &str = "pick.";
/// Names the fields that had a value when the form was rendered.
pub(super) const HAD: &str = "had";
/// Most names that a picker offers. Others can be typed.
const MAX_OFFERED: usize = 200;
const DURATIONS: [&str; 7] = ["30s", "5m", "1h", "24h", "168h", "720h", "8760h"];

/// Existing names that the fields of a form refer to, by field. A field is missing if the user may not list them.
pub(super) struct Names(BTreeMap<String, Vec<String>>);

impl Names {
    pub(super) async fn of(user: &User, mount: &str, fields: &[Field]) -> Self {
        let mut names = BTreeMap::new();
        for field in fields {
            let path = match field.name.as_str() {
                _ if field.is_policies() => "sys/policies/acl".to_owned(),
                "password_policy" => "sys/policies/password".to_owned(),
                "db_name" => format!("{mount}config"),
                _ => continue,
            };
            if let Some(said) = user.list(&path).await.ok() {
                names.insert(field.name.clone(), said.keys());
            }
        }
        Self(names)
    }

    fn offered(&self, field: &Field) -> Vec<&str> {
        let names = self.0.get(&field.name).into_iter().flatten();
        let names = names.filter(|name| !field.is_policies() || *name != "root");
        // A name with a line break would be submitted as two.
        let names = names.filter(|name| !name.contains(['\r', '\n']));
        names.take(MAX_OFFERED).map(String::as_str).collect()
    }

    /// Policies that the form adds and that do not exist. `before` is what is stored.
    pub(super) fn unknown_policies(
        &self,
        fields: &[&Field],
        given: &Pairs,
        before: &Map<String, Value>,
    ) -> Vec<String> {
        let mut unknown = Vec::new();
        for field in fields.iter().filter(|field| field.is_policies()) {
            let Some(existing) = self.0.get(&field.name) else {
                continue;
            };
            let stored = before.get(&field.name).map(|value| field.kind.text(value));
            let stored = stored.unwrap_or_default();
            let known = || existing.iter().map(String::as_str).chain(stored.lines());
            let is_known = |name: &str| known().any(|known| known.eq_ignore_ascii_case(name));
            let text = typed(field, given);
            let names = text.lines().map(str::trim);
            let names = names.filter(|name| !name.is_empty() && !is_known(name));
            unknown.extend(names.map(str::to_owned));
        }
        unknown
    }
}

/// `Token max TTL` for `token_max_ttl`.
pub(super) fn label(name: &str) -> String {
    let words = name.split('_').map(|word| match word {
        "acme" | "ca" | "cidr" | "cn" | "crl" | "csr" | "db" | "dn" | "dns" | "eab" | "hmac"
        | "iam" | "id" | "ip" | "jwks" | "jwt" | "mfa" | "ocsp" | "oidc" | "otp" | "ou" | "pem"
        | "tls" | "ttl" | "uri" | "url" => word.to_uppercase(),
        "arns" | "cidrs" | "ids" | "sans" | "uris" | "urls" => {
            format!("{}s", word.trim_end_matches('s').to_uppercase())
        }
        _ => word.to_owned(),
    });
    let plain = words.collect::<Vec<_>>().join(" ");
    let mut letters = plain.chars();
    letters.next().map_or(String::new(), |first| {
        first.to_uppercase().chain(letters).collect()
    })
}

/// What the submitted form holds for a field, including its checked boxes.
pub(super) fn typed(field: &Field, given: &Pairs) -> String {
    let (pick, name) = (
        format!("{PICK}{}", field.name),
        format!("{FIELD}{}", field.name),
    );
    let lines: Vec<&str> = given.all(&pick).chain(given.all(&name)).collect();
    lines.join("\n")
}

/// The input of a path parameter.
pub(super) fn parameter(name: &str, declared: Option<&Field>, given: &Pairs) -> Markup {
    let (id, key) = (format!("p-{name}"), format!("{PARAMETER}{name}"));
    let (text, hint) = (given.get(&key), format!("{id}-hint"));
    let choices = declared.map_or(&[][..], |field| field.choices.as_slice());
    html! {
        div.field {
            label for=(id) { (label(name)) }
            @if choices.is_empty() {
                input.path id=(id) name=(key) required value=(text) autocapitalize="none" spellcheck="false" aria-describedby=(hint);
            } @else {
                select id=(id) name=(key) required aria-describedby=(hint) { option value="" { "Select…" } (options(choices, text)) }
            }
            p.hint id=(hint) { (page::words(declared.map_or("", |field| &field.about))) }
        }
    }
}

/// A current value that the endpoint does not declare is offered too, so that saving the form keeps it.
fn options(choices: &[String], current: &str) -> Markup {
    let is_other = !current.is_empty() && !choices.iter().any(|choice| choice == current);
    let all = choices.iter().map(String::as_str);
    html! {
        @for choice in all.chain(is_other.then_some(current)) { option value=(choice) selected[choice == current] { (choice) } }
    }
}

/// The input of a body field. It shows the `stored` value, or else what was `given`.
pub(super) fn field(field: &Field, stored: Option<&Value>, given: &Pairs, names: &Names) -> Markup {
    let (id, name) = (
        format!("f-{}", field.name),
        format!("{FIELD}{}", field.name),
    );
    let (hint, list) = (format!("{id}-hint"), format!("{id}-list"));
    let text = stored.map_or_else(|| typed(field, given), |value| field.kind.text(value));
    // A field that had a value can be cleared. An empty list counts as one if omitting it would select a default.
    let overrides_default = stored.is_some_and(Value::is_array) && !field.default.is_empty();
    let had = overrides_default
        || (stored.is_some() && !text.is_empty())
        || given.all(HAD).any(|had| had == field.name);
    let offered = match field.kind {
        Kind::Duration => DURATIONS.to_vec(),
        Kind::List if !field.choices.is_empty() => {
            field.choices.iter().map(String::as_str).collect()
        }
        Kind::Text | Kind::List => names.offered(field),
        Kind::Lines | Kind::Secret | Kind::Number | Kind::Truth | Kind::Blocks | Kind::Json => {
            Vec::new()
        }
    };
    let default = Some(field.default.as_str()).filter(|default| !default.is_empty() && !had);
    let unset = match default {
        Some("true") => "Default (yes)".to_owned(),
        Some("false") => "Default (no)".to_owned(),
        Some(default) => format!("Default ({default})"),
        None => "Not set".to_owned(),
    };
    let kind = if field.name == "connection_url" && has_password(&text) {
        Kind::Secret
    } else if field.kind == Kind::Text && text.contains(['\r', '\n']) {
        // An input would drop the line breaks.
        Kind::Lines
    } else {
        field.kind
    };
    let format = match kind {
        Kind::List if offered.is_empty() => " One per line.",
        Kind::Blocks => " Separate entries with a line that contains only “---”.",
        Kind::Json => " In JSON.",
        Kind::Duration => " Units: s, m, h, d.",
        Kind::Text | Kind::Lines | Kind::Secret | Kind::Number | Kind::Truth | Kind::List => "",
    };
    html! {
        div.field {
            @if had { input type="hidden" name=(HAD) value=(field.name); }
            @if kind == Kind::List && !offered.is_empty() { (picker(field, &offered, &text)) } @else {
                label for=(id) { (label(&field.name)) }
                @match kind {
                    Kind::Truth => select id=(id) name=(name) aria-describedby=(hint) {
                        @if !had { option value="" { (unset) } }
                        @for (value, label) in [("true", "Yes"), ("false", "No")] { option value=(value) selected[value == text] { (label) } }
                    },
                    _ if !field.choices.is_empty() => select id=(id) name=(name) aria-describedby=(hint) {
                        option value="" { (unset) }
                        (options(&field.choices, &text))
                    },
                    Kind::Lines | Kind::Blocks | Kind::List | Kind::Json => textarea id=(id) name=(name) rows="3" spellcheck="false" aria-describedby=(hint) { "\n" (text) },
                    Kind::Secret => textarea.covered id=(id) name=(name) rows="1" autocomplete="off" spellcheck="false" placeholder=" " aria-describedby=(hint) { "\n" (text) },
                    Kind::Text | Kind::Number | Kind::Duration => {
                        input.path.duration[kind == Kind::Duration] id=(id) name=(name) value=(text) placeholder=[default.map(|_| &unset)] list=[(!offered.is_empty()).then_some(&list)]
                            autocapitalize="none" autocomplete="off" spellcheck="false" aria-describedby=(hint);
                        @if !offered.is_empty() { datalist id=(list) { @for value in &offered { option value=(value) {} } } }
                    }
                }
            }
            p.hint id=(hint) { (page::words(&field.about)) (format) }
        }
    }
}

/// A checkbox for each `offered` item of a list, and a text area for other items.
fn picker(field: &Field, offered: &[&str], text: &str) -> Markup {
    let id = format!("f-{}", field.name);
    let items = text.lines().map(str::trim).filter(|item| !item.is_empty());
    let (picked, others): (Vec<_>, Vec<_>) = items.partition(|item| offered.contains(item));
    html! {
        fieldset aria-describedby={ (id) "-hint" } {
            legend.label { (label(&field.name)) }
            div.picks {
                @for item in offered {
                    label.tick { input type="checkbox" name={ (PICK) (field.name) } value=(item) checked[picked.contains(item)]; span.path { (item) } }
                }
            }
            @if field.choices.is_empty() || !others.is_empty() {
                label.small.soft for=(id) { "Others, one per line" }
                textarea id=(id) name={ (FIELD) (field.name) } rows=(others.len().max(1)) spellcheck="false" { "\n" (others.join("\n")) }
            }
        }
    }
}

/// Those of `fields` that have a value or were cleared.
pub(super) fn body(fields: &[&Field], given: &Pairs) -> Result<Map<String, Value>, String> {
    let mut body = Map::new();
    for field in fields {
        let text = typed(field, given);
        match field.kind.value(&text) {
            Some(value) => {
                body.insert(field.name.clone(), value);
            }
            None if text.trim().is_empty() => {
                if given.all(HAD).any(|had| had == field.name) {
                    body.insert(field.name.clone(), field.kind.nothing());
                }
            }
            None => return Err(format!("{} is not valid JSON.", label(&field.name))),
        }
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_empty_list_is_not_replaced_by_its_default() {
        let usage = Field {
            name: "key_usage".to_owned(),
            about: String::new(),
            kind: Kind::List,
            needed: false,
            choices: Vec::new(),
            default: "DigitalSignature".to_owned(),
        };
        let (given, names) = (Pairs::default(), Names(BTreeMap::new()));
        for (stored, is_sent) in [(Some(json!([])), true), (None, false)] {
            let markup = field(&usage, stored.as_ref(), &given, &names).into_string();
            assert_eq!(markup.contains("name=\"had\""), is_sent);
        }
    }
}
