//! The inputs of a generated form, and the request body built from them. An empty input is sent
//! only if the user has cleared a stored value.

use std::collections::BTreeMap;

use maud::{Html, html};
use serde_json::{Map, Value};

use super::spec::{ExplorerFieldKind, FieldSpec};
use crate::{
    layout::{page, text::has_password_parameter},
    request::{params::FormParams, user::ConsoleUser},
};

/// Prefixes of input names: a path parameter, a field of the body, and a checkbox that adds an item
/// to a list field.
pub(super) const PARAMETER_PREFIX: &str = "in-path.";
const FIELD_PREFIX: &str = "field.";
const CHECKBOX_PREFIX: &str = "pick.";
/// Names the fields that had a value when the form was rendered.
pub(super) const HAD_VALUE_INPUT: &str = "had";
/// The maximum number of existing names that an input offers. Others can be typed.
const MAX_SUGGESTIONS: usize = 200;
const SUGGESTED_DURATIONS: [&str; 7] = ["30s", "5m", "1h", "24h", "168h", "720h", "8760h"];

/// Existing names that the fields of a form refer to, by field. A field has no entry if the user
/// may not list its names.
pub(super) struct NameSuggestions(BTreeMap<String, Vec<String>>);

impl NameSuggestions {
    pub(super) async fn load(user: &ConsoleUser, mount: &str, fields: &[FieldSpec]) -> Self {
        let mut names = BTreeMap::new();
        for field in fields {
            let path = match field.name.as_str() {
                _ if field.is_policy_list() => "sys/policies/acl".to_owned(),
                "password_policy" => "sys/policies/password".to_owned(),
                "db_name" => format!("{mount}config"),
                _ => continue,
            };
            if let Some(response) = user.list(&path).await.ok() {
                names.insert(field.name.clone(), response.keys());
            }
        }
        Self(names)
    }

    fn for_field(&self, field: &FieldSpec) -> Vec<&str> {
        let names = self.0.get(&field.name).into_iter().flatten();
        let names = names.filter(|name| !field.is_policy_list() || *name != "root");
        // A name with a line break would be submitted as two.
        let names = names.filter(|name| !name.contains(['\r', '\n']));
        names.take(MAX_SUGGESTIONS).map(String::as_str).collect()
    }

    /// Policies that the form adds and that do not exist. `before` is what is stored.
    pub(super) fn unknown_policies(
        &self,
        fields: &[&FieldSpec],
        params: &FormParams,
        before: &Map<String, Value>,
    ) -> Vec<String> {
        let mut unknown = Vec::new();
        for field in fields.iter().filter(|field| field.is_policy_list()) {
            let Some(existing) = self.0.get(&field.name) else {
                continue;
            };
            let stored = before
                .get(&field.name)
                .map(|value| field.kind.format_value(value));
            let stored = stored.unwrap_or_default();
            let known = || existing.iter().map(String::as_str).chain(stored.lines());
            let is_known = |name: &str| known().any(|known| known.eq_ignore_ascii_case(name));
            let text = submitted_text(field, params);
            let names = text.lines().map(str::trim);
            let names = names.filter(|name| !name.is_empty() && !is_known(name));
            unknown.extend(names.map(str::to_owned));
        }
        unknown
    }
}

/// `Token max TTL` for `token_max_ttl`.
pub(super) fn field_label(name: &str) -> String {
    let words = name.split('_').map(|word| match word {
        "acme" | "ca" | "cidr" | "cn" | "crl" | "csr" | "db" | "dn" | "dns" | "eab" | "hmac"
        | "iam" | "id" | "ip" | "jwks" | "jwt" | "mfa" | "ocsp" | "oidc" | "otp" | "ou" | "pem"
        | "tls" | "ttl" | "uri" | "url" => word.to_uppercase(),
        "arns" | "cidrs" | "ids" | "sans" | "uris" | "urls" => {
            format!("{}s", word.trim_end_matches('s').to_uppercase())
        }
        _ => word.to_owned(),
    });
    let joined = words.collect::<Vec<_>>().join(" ");
    let mut chars = joined.chars();
    chars.next().map_or(String::new(), |first| {
        first.to_uppercase().chain(chars).collect()
    })
}

/// What the submitted form holds for a field, including its checked boxes.
pub(super) fn submitted_text(field: &FieldSpec, params: &FormParams) -> String {
    let checkbox_name = format!("{CHECKBOX_PREFIX}{}", field.name);
    let name = format!("{FIELD_PREFIX}{}", field.name);
    let lines: Vec<&str> = params
        .get_all(&checkbox_name)
        .chain(params.get_all(&name))
        .collect();
    lines.join("\n")
}

/// The input of a path parameter.
pub(super) fn render_parameter(
    name: &str,
    declared: Option<&FieldSpec>,
    params: &FormParams,
) -> Html {
    let id = format!("p-{name}");
    let key = format!("{PARAMETER_PREFIX}{name}");
    let text = params.get(&key);
    let hint = format!("{id}-hint");
    let choices = declared.map_or(&[][..], |field| field.choices.as_slice());
    html! {
        div.field {
            label for=(id) { (field_label(name)) }
            @if choices.is_empty() {
                input.mono id=(id) name=(key) required value=(text) autocapitalize="none"
                    spellcheck="false" aria-describedby=(hint);
            } @else {
                select id=(id) name=(key) required aria-describedby=(hint) {
                    option value="" { "Select…" }
                    (render_options(choices, text))
                }
            }
            p.hint id=(hint) {
                (page::inline_code(declared.map_or("", |field| &field.description)))
            }
        }
    }
}

/// A current value that the endpoint does not declare is offered too, so that saving the form keeps
/// it.
fn render_options(choices: &[String], current: &str) -> Html {
    let is_undeclared = !current.is_empty() && !choices.iter().any(|choice| choice == current);
    let all = choices.iter().map(String::as_str);
    html! {
        @for choice in all.chain(is_undeclared.then_some(current)) {
            option value=(choice) selected[choice == current] { (choice) }
        }
    }
}

/// The input of a body field. It shows the `stored` value, or else the submitted one.
pub(super) fn render_field(
    field: &FieldSpec,
    stored: Option<&Value>,
    params: &FormParams,
    names: &NameSuggestions,
) -> Html {
    let id = format!("f-{}", field.name);
    let name = format!("{FIELD_PREFIX}{}", field.name);
    let hint = format!("{id}-hint");
    let datalist_id = format!("{id}-list");
    let text = stored.map_or_else(
        || submitted_text(field, params),
        |value| field.kind.format_value(value),
    );

    // A field that had a value can be cleared. An empty list counts as a value if omitting the
    // field would select a default.
    let overrides_default = stored.is_some_and(Value::is_array) && !field.default.is_empty();
    let had_value = overrides_default
        || (stored.is_some() && !text.is_empty())
        || params
            .get_all(HAD_VALUE_INPUT)
            .any(|had_value| had_value == field.name);

    let suggestions = suggested_values(field, names);

    let default = Some(field.default.as_str()).filter(|default| !default.is_empty() && !had_value);
    let unset_label = unset_label(default);

    let kind = if field.name == "connection_url" && has_password_parameter(&text) {
        ExplorerFieldKind::Secret
    } else if field.kind == ExplorerFieldKind::Text && text.contains(['\r', '\n']) {
        // A one-line `<input>` would drop the line breaks.
        ExplorerFieldKind::Multiline
    } else {
        field.kind
    };
    let format_hint = format_hint(kind, &suggestions);

    html! {
        div.field {
            @if had_value { input type="hidden" name=(HAD_VALUE_INPUT) value=(field.name); }
            @if kind == ExplorerFieldKind::List && !suggestions.is_empty() {
                (render_checkbox_list(field, &suggestions, &text))
            } @else {
                label for=(id) { (field_label(&field.name)) }
                @match kind {
                    ExplorerFieldKind::Boolean => {
                        select id=(id) name=(name) aria-describedby=(hint) {
                            @if !had_value { option value="" { (unset_label) } }
                            @for (value, label) in [("true", "Yes"), ("false", "No")] {
                                option value=(value) selected[value == text] { (label) }
                            }
                        }
                    }
                    _ if !field.choices.is_empty() => {
                        select id=(id) name=(name) aria-describedby=(hint) {
                            option value="" { (unset_label) }
                            (render_options(&field.choices, &text))
                        }
                    }
                    ExplorerFieldKind::Multiline
                    | ExplorerFieldKind::MultilineList
                    | ExplorerFieldKind::List
                    | ExplorerFieldKind::Json => {
                        textarea id=(id) name=(name) rows="3" spellcheck="false"
                            aria-describedby=(hint)
                        {
                            "\n" (text)
                        }
                    }
                    ExplorerFieldKind::Secret => {
                        textarea.masked-input id=(id) name=(name) rows="1" autocomplete="off"
                            spellcheck="false" placeholder=" " aria-describedby=(hint)
                        {
                            "\n" (text)
                        }
                    }
                    ExplorerFieldKind::Text
                    | ExplorerFieldKind::Number
                    | ExplorerFieldKind::Duration => {
                        input.mono.duration[kind == ExplorerFieldKind::Duration] id=(id) name=(name)
                            value=(text) placeholder=[default.map(|_| &unset_label)]
                            list=[(!suggestions.is_empty()).then_some(&datalist_id)]
                            autocapitalize="none" autocomplete="off" spellcheck="false"
                            aria-describedby=(hint);
                        @if !suggestions.is_empty() {
                            datalist id=(datalist_id) {
                                @for value in &suggestions { option value=(value) {} }
                            }
                        }
                    }
                }
            }
            p.hint id=(hint) { (page::inline_code(&field.description)) (format_hint) }
        }
    }
}

/// The label of an input that is left empty.
fn unset_label(default: Option<&str>) -> String {
    match default {
        Some("true") => "Default (yes)".to_owned(),
        Some("false") => "Default (no)".to_owned(),
        Some(default) => format!("Default ({default})"),
        None => "Not set".to_owned(),
    }
}

/// The values that the input of `field` offers.
fn suggested_values<'a>(field: &'a FieldSpec, names: &'a NameSuggestions) -> Vec<&'a str> {
    match field.kind {
        ExplorerFieldKind::Duration => SUGGESTED_DURATIONS.to_vec(),
        ExplorerFieldKind::List if !field.choices.is_empty() => {
            field.choices.iter().map(String::as_str).collect()
        }
        ExplorerFieldKind::Text | ExplorerFieldKind::List => names.for_field(field),
        ExplorerFieldKind::Multiline
        | ExplorerFieldKind::Secret
        | ExplorerFieldKind::Number
        | ExplorerFieldKind::Boolean
        | ExplorerFieldKind::MultilineList
        | ExplorerFieldKind::Json => Vec::new(),
    }
}

/// The sentence after a field's description that says how to enter its value.
fn format_hint(kind: ExplorerFieldKind, suggestions: &[&str]) -> &'static str {
    match kind {
        ExplorerFieldKind::List if suggestions.is_empty() => " One per line.",
        ExplorerFieldKind::MultilineList => {
            " Separate entries with a line that contains only “---”."
        }
        ExplorerFieldKind::Json => " In JSON.",
        ExplorerFieldKind::Duration => " Units: s, m, h, d.",
        ExplorerFieldKind::Text
        | ExplorerFieldKind::Multiline
        | ExplorerFieldKind::Secret
        | ExplorerFieldKind::Number
        | ExplorerFieldKind::Boolean
        | ExplorerFieldKind::List => "",
    }
}

/// A checkbox for each of the `suggestions` of a list, and a text area for other items.
fn render_checkbox_list(field: &FieldSpec, suggestions: &[&str], text: &str) -> Html {
    let id = format!("f-{}", field.name);
    let items = text.lines().map(str::trim).filter(|item| !item.is_empty());
    let (checked_items, others): (Vec<_>, Vec<_>) =
        items.partition(|item| suggestions.contains(item));
    html! {
        fieldset aria-describedby={ (id) "-hint" } {
            legend.label { (field_label(&field.name)) }
            div.checkbox-grid {
                @for item in suggestions {
                    label.checkbox {
                        input type="checkbox" name={ (CHECKBOX_PREFIX) (field.name) } value=(item)
                            checked[checked_items.contains(item)];
                        span.mono { (item) }
                    }
                }
            }
            @if field.choices.is_empty() || !others.is_empty() {
                label.small.muted for=(id) { "Others, one per line" }
                textarea id=(id) name={ (FIELD_PREFIX) (field.name) } rows=(others.len().max(1))
                    spellcheck="false"
                {
                    "\n" (others.join("\n"))
                }
            }
        }
    }
}

/// A request body with those of `fields` that have a value or were cleared.
pub(super) fn build_body(
    fields: &[&FieldSpec],
    params: &FormParams,
) -> Result<Map<String, Value>, String> {
    let mut body = Map::new();
    for field in fields {
        let text = submitted_text(field, params);
        match field.kind.parse_value(&text) {
            Some(value) => {
                body.insert(field.name.clone(), value);
            }
            None if text.trim().is_empty() => {
                if params
                    .get_all(HAD_VALUE_INPUT)
                    .any(|name| name == field.name)
                {
                    body.insert(field.name.clone(), field.kind.empty_value());
                }
            }
            None => return Err(format!("{} is not valid JSON.", field_label(&field.name))),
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
        let usage = FieldSpec {
            name: "key_usage".to_owned(),
            description: String::new(),
            kind: ExplorerFieldKind::List,
            is_required: false,
            choices: Vec::new(),
            default: "DigitalSignature".to_owned(),
        };
        let params = FormParams::default();
        let names = NameSuggestions(BTreeMap::new());
        for (stored, is_sent) in [(Some(json!([])), true), (None, false)] {
            let markup = render_field(&usage, stored.as_ref(), &params, &names).into_string();
            assert_eq!(markup.contains("name=\"had\""), is_sent);
        }
    }
}
