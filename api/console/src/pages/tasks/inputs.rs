//! The controls of typed fields, including the pickers whose options come from the server.

use std::collections::BTreeSet;

use maud::{Markup, html};

use super::{
    duration,
    field::{Field, Input, Options, PICKED, Source},
    task::Task,
};
use crate::{
    client::api::{Said, at, text_at},
    layout::{page, text::has_password},
};

/// Most options of a picker. With more, or without permission to list them, the user types the name.
const MAX_OPTIONS: usize = 200;

/// Value and label of each option.
type Choices = Vec<(String, String)>;

/// A field with its label and hint, filled with the canonical `text`.
pub(super) async fn render(task: &Task, field: &Field, text: &str) -> Markup {
    let choices = match field.input {
        Input::Select(options) | Input::Key(options) => Some(fixed(options)),
        Input::Pick(source) => load(task, source).await,
        Input::Policies => names(&task.user.list("sys/policies/acl/").await),
        Input::Hidden => return html! { input type="hidden" name=(field.name) value=(text); },
        Input::Text
        | Input::Name
        | Input::Attribute
        | Input::ConnectionUrl
        | Input::Password
        | Input::Number
        | Input::Checkbox
        | Input::Duration
        | Input::List
        | Input::Multiline
        | Input::SecretLines
        | Input::Message
        | Input::SecretMessage
        | Input::Statements => None,
    };
    let choices = choices.filter(|choices| choices.len() <= MAX_OPTIONS);
    let explains_empty = !field.empty.is_empty() && choices.is_none();
    let id = format!("{}-hint", field.name);
    let hint = (explains_empty || !field.hint.is_empty()).then_some(id.as_str());
    let control = match (field.input, choices) {
        (Input::Checkbox, _) => html! {
            label.tick { input type="checkbox" name=(field.name) value="true" checked[!text.is_empty()] aria-describedby=[hint]; span { (field.label) } }
        },
        (Input::Policies, Some(known)) => policies(field, text, &known, hint),
        (_, Some(choices)) => html! { (label(field)) (select(field, text, &choices, hint)) },
        (_, None) => html! { (label(field)) (typed(field, text, hint)) },
    };
    html! {
        div.field {
            (control)
            @if let Some(id) = hint {
                p.hint id=(id) { (page::words(field.hint)) @if explains_empty { " If empty: " (field.empty) "." } }
            }
            @if !field.example.is_empty() {
                details.examples { summary { "Examples" } pre.path.lines { (field.example) } }
            }
        }
    }
}

fn label(field: &Field) -> Markup {
    html! { label for=(field.name) { (field.label) @if field.required { " " span.soft.small { "required" } } } }
}

fn fixed(options: Options) -> Choices {
    let owned = |(value, label): &(&str, &str)| ((*value).to_owned(), (*label).to_owned());
    options.iter().map(owned).collect()
}

fn names(listing: &Said) -> Option<Choices> {
    let names = listing.keys().into_iter().map(|name| (name.clone(), name));
    (listing.is_ok() || listing.status == 404).then(|| names.collect())
}

async fn load(task: &Task, source: Source) -> Option<Choices> {
    match source {
        Source::Mount(folder) => names(&task.list(folder, &[]).await),
        Source::PasswordPolicies => names(&task.user.list("sys/policies/password/").await),
        Source::Issuers => {
            let listing = task.list("issuers", &[]).await.ok()?;
            let mut choices = fixed(&[("default", "The mount’s default issuer")]);
            for id in listing.keys() {
                let name = text_at(at(listing.field("key_info"), &id), "issuer_name");
                let reference = if name.is_empty() { id } else { name.to_owned() };
                choices.push((reference.clone(), reference));
            }
            Some(choices)
        }
        Source::OtherPkiMounts => {
            let mounts = task.user.stores.iter();
            let others = mounts.filter(|mount| mount.kind == "pki" && mount.path != task.mount);
            Some(
                others
                    .map(|mount| (mount.path.clone(), mount.path.clone()))
                    .collect(),
            )
        }
    }
}

/// A value that is not among the choices stays selectable, so that saving the form does not change it.
fn select(field: &Field, text: &str, choices: &[(String, String)], hint: Option<&str>) -> Markup {
    let is_listed = choices.iter().any(|(value, _)| value == text);
    html! {
        select id=(field.name) name=(field.name) required[field.required] aria-describedby=[hint] {
            @if !field.empty.is_empty() { option value="" { (capitalized(field.empty)) } }
            @else if text.is_empty() && choices.is_empty() { option value="" { "None exists yet" } }
            @else if text.is_empty() && choices.len() > 1 { option value="" { "Choose…" } }
            @if !is_listed && !text.is_empty() { option value=(text) selected { (text) } }
            @for (value, label) in choices { option value=(value) selected[value == text] { (label) } }
        }
    }
}

/// A checkbox for each policy that exists, and for each assigned one that does not.
fn policies(field: &Field, text: &str, known: &[(String, String)], hint: Option<&str>) -> Markup {
    let assigned: BTreeSet<&str> = text.lines().collect();
    let known = known.iter().map(|(name, _)| name.as_str());
    // A name with a line break would be submitted as two.
    let known: Vec<_> = known.filter(|name| !name.contains(['\r', '\n'])).collect();
    let offered = known
        .iter()
        .filter(|name| **name != "root" || assigned.contains(*name));
    let missing = assigned.iter().filter(|name| !known.contains(*name));
    html! {
        fieldset aria-describedby=[hint] {
            legend.label { (field.label) }
            input type="hidden" name={ (PICKED) (field.name) };
            div.policies {
                @for name in offered.chain(missing) {
                    label.tick {
                        input type="checkbox" name=(field.name) value=(name) checked[assigned.contains(name)];
                        span { span.path { (name) } @if !known.contains(name) { " " span.badge.look { "Does not exist" } } }
                    }
                }
            }
        }
    }
}

/// A control that the user types into.
fn typed(field: &Field, text: &str, hint: Option<&str>) -> Markup {
    let Field { name, required, .. } = *field;
    let line = |kind: &str, autocomplete: &str| {
        html! {
            input id=(name) name=(name) type=(kind) value=(text) min=[(kind == "number").then_some(0)] required[required]
                autocomplete=(autocomplete) autocapitalize="none" spellcheck="false" aria-describedby=[hint];
        }
    };
    // HTML drops a line break at the start of a textarea, so the text's own first one needs another before it.
    let lines = |rows: usize| {
        html! {
            textarea.secret[field.is_secret()] id=(name) name=(name) rows=(text.lines().count().clamp(rows, 16)) required[required]
                autocomplete="off" autocapitalize="none" spellcheck="false" aria-describedby=[hint] { "\n" (text) }
        }
    };
    match field.input {
        Input::Duration => duration::picker(name, field.label, text, required, hint),
        Input::Password => line("password", "new-password"),
        Input::ConnectionUrl if has_password(text) => line("password", "new-password"),
        Input::Number => line("number", "off"),
        Input::List | Input::Policies => lines(2),
        Input::Multiline
        | Input::SecretLines
        | Input::Message
        | Input::SecretMessage
        | Input::Statements => lines(5),
        Input::Text
        | Input::Name
        | Input::Attribute
        | Input::ConnectionUrl
        | Input::Checkbox
        | Input::Select(_)
        | Input::Key(_)
        | Input::Pick(_)
        | Input::Hidden => line("text", "off"),
    }
}

/// `text` with an uppercase first letter.
pub(super) fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().into_iter().flat_map(char::to_uppercase);
    first.chain(letters).collect()
}
