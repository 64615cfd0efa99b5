//! The HTML controls of [`TaskField`]s, including the pickers (selects and checkbox lists) whose
//! options come from the server.
//!
//! A value's canonical text is its one string form, whether it was read from the API or submitted.

use std::collections::BTreeSet;

use maud::{Markup, html};
use strongroom_responses::pki::{PkiIssuerListEntry, PkiListResponse};

use super::{
    duration,
    field::{CHECKBOX_LIST_PREFIX, ChoiceSource, InputKind, SelectOptions, TaskField},
    task::TaskRequest,
};
use crate::{
    client::api::ApiResponse,
    layout::{page, text::has_password_parameter},
};

/// The maximum number of options of a picker. With more, or without permission to list them, the
/// user types the name.
const MAX_OPTIONS: usize = 200;

/// Value and label of each option.
type PickerChoices = Vec<(String, String)>;

/// A field with its label and hint, filled with the canonical `text`.
pub(super) async fn render(task: &TaskRequest, field: &TaskField, text: &str) -> Markup {
    let choices = match field.kind {
        InputKind::Select(options) | InputKind::KeyTypeAndBits(options) => {
            Some(static_choices(options))
        }
        InputKind::ServerChoice(source) => load_choices(task, source).await,
        InputKind::Policies => choices_from_listing(&task.user.list("sys/policies/acl/").await),
        InputKind::Hidden => return html! { input type="hidden" name=(field.name) value=(text); },
        InputKind::Text
        | InputKind::Name
        | InputKind::SubjectAttribute
        | InputKind::ConnectionUrl
        | InputKind::Password
        | InputKind::Number
        | InputKind::Checkbox
        | InputKind::Duration
        | InputKind::List
        | InputKind::Multiline
        | InputKind::SecretMultiline
        | InputKind::ExactText
        | InputKind::SecretExactText
        | InputKind::Statements => None,
    };
    let choices = choices.filter(|choices| choices.len() <= MAX_OPTIONS);

    let explains_empty = !field.when_empty.is_empty() && choices.is_none();
    let id = format!("{}-hint", field.name);
    let hint_id = (explains_empty || !field.hint.is_empty()).then_some(id.as_str());
    let control = match (field.kind, choices) {
        (InputKind::Checkbox, _) => html! {
            label.checkbox {
                input type="checkbox" name=(field.name) value="true" checked[!text.is_empty()]
                    aria-describedby=[hint_id];
                span { (field.label) }
            }
        },
        (InputKind::Policies, Some(existing_policies)) => {
            render_policy_checkboxes(field, text, &existing_policies, hint_id)
        }
        (_, Some(choices)) => {
            html! { (render_label(field)) (render_select(field, text, &choices, hint_id)) }
        }
        (_, None) => html! { (render_label(field)) (render_text_control(field, text, hint_id)) },
    };

    html! {
        div.field {
            (control)
            @if let Some(id) = hint_id {
                p.hint id=(id) {
                    (page::inline_code(field.hint))
                    @if explains_empty { " If empty: " (field.when_empty) "." }
                }
            }
            @if !field.example.is_empty() {
                details.examples { summary { "Examples" } pre.mono.multiline { (field.example) } }
            }
        }
    }
}

fn render_label(field: &TaskField) -> Markup {
    html! {
        label for=(field.name) {
            (field.label)
            @if field.required { " " span.muted.small { "required" } }
        }
    }
}

fn static_choices(options: SelectOptions) -> PickerChoices {
    let owned = |(value, label): &(&str, &str)| ((*value).to_owned(), (*label).to_owned());
    options.iter().map(owned).collect()
}

fn choices_from_listing(listing: &ApiResponse) -> Option<PickerChoices> {
    let names = listing.keys().into_iter().map(|name| (name.clone(), name));
    (listing.is_ok() || listing.status == 404).then(|| names.collect())
}

async fn load_choices(task: &TaskRequest, source: ChoiceSource) -> Option<PickerChoices> {
    match source {
        ChoiceSource::FolderInMount(folder) => choices_from_listing(&task.list(folder, &[]).await),
        ChoiceSource::PasswordPolicies => {
            choices_from_listing(&task.user.list("sys/policies/password/").await)
        }
        ChoiceSource::Issuers => {
            let response = task.list("issuers", &[]).await.ok()?;
            let issuers: PkiListResponse<PkiIssuerListEntry> = response.parse_data().ok()?;
            let mut choices = static_choices(&[("default", "The mount’s default issuer")]);
            for id in issuers.keys {
                let name = issuers
                    .key_info
                    .get(&id)
                    .map_or("", |info| &info.issuer_name);
                let reference = if name.is_empty() { id } else { name.to_owned() };
                choices.push((reference.clone(), reference));
            }
            Some(choices)
        }
        ChoiceSource::OtherPkiMounts => {
            let mounts = task.user.secrets_engines.iter();
            let others =
                mounts.filter(|mount| mount.mount_type == "pki" && mount.path != task.mount);
            Some(
                others
                    .map(|mount| (mount.path.clone(), mount.path.clone()))
                    .collect(),
            )
        }
    }
}

/// A value that is not among the choices stays selectable, so that saving the form does not change
/// it.
fn render_select(
    field: &TaskField,
    text: &str,
    choices: &[(String, String)],
    hint_id: Option<&str>,
) -> Markup {
    let is_listed = choices.iter().any(|(value, _)| value == text);
    html! {
        select id=(field.name) name=(field.name) required[field.required]
            aria-describedby=[hint_id]
        {
            @if !field.when_empty.is_empty() {
                option value="" { (capitalized(field.when_empty)) }
            } @else if text.is_empty() && choices.is_empty() {
                option value="" { "None exists yet" }
            } @else if text.is_empty() && choices.len() > 1 {
                option value="" { "Choose…" }
            }
            @if !is_listed && !text.is_empty() { option value=(text) selected { (text) } }
            @for (value, label) in choices {
                option value=(value) selected[value == text] { (label) }
            }
        }
    }
}

/// A checkbox for each policy that exists, and for each assigned one that does not.
fn render_policy_checkboxes(
    field: &TaskField,
    text: &str,
    existing_policies: &[(String, String)],
    hint_id: Option<&str>,
) -> Markup {
    let assigned: BTreeSet<&str> = text.lines().collect();
    let existing_policies = existing_policies.iter().map(|(name, _)| name.as_str());
    // A name with a line break would be submitted as two.
    let existing_policies: Vec<_> = existing_policies
        .filter(|name| !name.contains(['\r', '\n']))
        .collect();
    let offered = existing_policies
        .iter()
        .filter(|name| **name != "root" || assigned.contains(*name));
    let missing = assigned
        .iter()
        .filter(|name| !existing_policies.contains(*name));

    html! {
        fieldset aria-describedby=[hint_id] {
            legend.label { (field.label) }
            input type="hidden" name={ (CHECKBOX_LIST_PREFIX) (field.name) };
            div.policies {
                @for name in offered.chain(missing) {
                    label.checkbox {
                        input type="checkbox" name=(field.name) value=(name)
                            checked[assigned.contains(name)];
                        span {
                            span.mono { (name) }
                            @if !existing_policies.contains(name) {
                                " " span.badge.warning { "Does not exist" }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// A control that the user types into.
fn render_text_control(field: &TaskField, text: &str, hint_id: Option<&str>) -> Markup {
    let TaskField { name, required, .. } = *field;
    let single_line = |input_type: &str, autocomplete: &str| {
        html! {
            input id=(name) name=(name) type=(input_type) value=(text)
                min=[(input_type == "number").then_some(0)] required[required]
                autocomplete=(autocomplete) autocapitalize="none" spellcheck="false"
                aria-describedby=[hint_id];
        }
    };
    // HTML drops a line break at the start of a textarea, so the text's own first one needs another
    // before it.
    let multiline = |rows: usize| {
        html! {
            textarea.secret[field.is_secret()] id=(name) name=(name)
                rows=(text.lines().count().clamp(rows, 16)) required[required] autocomplete="off"
                autocapitalize="none" spellcheck="false" aria-describedby=[hint_id]
            {
                "\n" (text)
            }
        }
    };

    match field.kind {
        InputKind::Duration => duration::render_picker(name, field.label, text, required, hint_id),
        InputKind::Password => single_line("password", "new-password"),
        InputKind::ConnectionUrl if has_password_parameter(text) => {
            single_line("password", "new-password")
        }
        InputKind::Number => single_line("number", "off"),
        InputKind::List | InputKind::Policies => multiline(2),
        InputKind::Multiline
        | InputKind::SecretMultiline
        | InputKind::ExactText
        | InputKind::SecretExactText
        | InputKind::Statements => multiline(5),
        InputKind::Text
        | InputKind::Name
        | InputKind::SubjectAttribute
        | InputKind::ConnectionUrl
        | InputKind::Checkbox
        | InputKind::Select(_)
        | InputKind::KeyTypeAndBits(_)
        | InputKind::ServerChoice(_)
        | InputKind::Hidden => single_line("text", "off"),
    }
}

/// `text` with an uppercase first letter.
pub(super) fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().into_iter().flat_map(char::to_uppercase);
    first.chain(chars).collect()
}
