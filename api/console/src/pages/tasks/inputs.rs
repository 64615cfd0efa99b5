//! The HTML controls of [`TaskField`]s, including the pickers (selects and checkbox lists) whose
//! options come from the server.
//!
//! A value's canonical text is its one string form, whether it was read from the API or submitted.

use std::collections::BTreeSet;

use maud::{Html, html};
use strongroom_kit::case::Case as _;
use strongroom_responses::pki::{PkiIssuerListEntry, PkiListResponse};

use super::{
    duration,
    field::{
        ADD_PREFIX, CHECKBOX_LIST_PREFIX, ChoiceSource, InputKind, REMOVE_PREFIX, SelectOptions,
        TaskField,
    },
    names::{MAX_OPTIONS, NameIndex, ReferenceKind},
    task::TaskRequest,
};
use crate::{
    client::api::ApiResponse,
    layout::{page, text::has_password_parameter},
};

/// Value and label of each option.
type PickerChoices = Vec<(String, String)>;

/// A field with its label and hint, filled with the canonical `text`. A picker does not offer
/// `own_id`, the ID of the edited item.
pub(super) async fn render(
    task: &TaskRequest,
    field: &TaskField,
    text: &str,
    own_id: &str,
) -> Html {
    let choices = match field.kind {
        InputKind::Select(options) | InputKind::KeyTypeAndBits(options) => {
            Some(static_choices(options))
        }
        InputKind::ServerChoice(source) => load_choices(task, source).await,
        InputKind::Policies => {
            let limit = (MAX_OPTIONS + 1).to_string();
            let query = [("list", "true"), ("limit", limit.as_str())];
            choices_from_listing(
                &task
                    .user
                    .get_without_offer("sys/policies/acl/", &query)
                    .await,
            )
        }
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
        | InputKind::Lines
        | InputKind::CommaSeparated
        | InputKind::PemList
        | InputKind::KeyValues
        | InputKind::JsonObject
        | InputKind::Reference(_)
        | InputKind::References(_)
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
        (InputKind::Reference(kind) | InputKind::References(kind), _) => {
            render_reference_picker(task, field, kind, text, own_id, hint_id).await
        }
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

fn render_label(field: &TaskField) -> Html {
    html! { label for=(field.name) { (render_label_text(field)) } }
}

fn render_label_text(field: &TaskField) -> Html {
    html! { (field.label) @if field.required { " " span.muted.small { "required" } } }
}

/// Offers everything of `kind` by name. If that is too much or cannot be listed, it shows what is
/// selected, and inputs for other names.
async fn render_reference_picker(
    task: &TaskRequest,
    field: &TaskField,
    kind: ReferenceKind,
    text: &str,
    own_id: &str,
    hint_id: Option<&str>,
) -> Html {
    let form = task.form.as_ref();
    let selected: BTreeSet<&str> = text.lines().collect();
    let mut ids: Vec<&str> = text.lines().collect();
    ids.extend(form.map_or("", |form| field.original_text(form)).lines());
    let index = NameIndex::load(&task.user, kind, &ids).await;
    let all_ids = index.all_ids();
    let is_complete = all_ids.is_some();
    ids.extend(all_ids.into_iter().flatten().filter(|id| *id != own_id));
    ids.sort_by_key(|id| {
        (
            !selected.contains(id),
            index.name(id).to_ascii_lowercase(),
            *id,
        )
    });
    ids.dedup();

    let is_list = matches!(field.kind, InputKind::References(_));
    if is_complete && !is_list {
        let choices = ids.iter().map(|id| ((*id).to_owned(), index.label(id)));
        let choices: PickerChoices = choices.collect();
        return html! { (render_label(field)) (render_select(field, text, &choices, hint_id)) };
    }

    let name_input = |prefix: &str, label: &str| {
        let typed = form.map_or("", |form| field.typed_names(prefix, form));
        render_name_input(field, prefix, label, typed)
    };
    html! {
        fieldset aria-describedby=[hint_id] {
            legend.label { (render_label_text(field)) }
            @if !ids.is_empty() {
                div.picker {
                    @for id in &ids {
                        label.checkbox {
                            input type="checkbox" name=(field.name) value=(id)
                                checked[selected.contains(id)];
                            span.mono { (index.label(id)) }
                        }
                    }
                }
            } @else if is_complete {
                p.muted { "None exists yet." }
            }
            @if !is_list {
                (name_input(ADD_PREFIX, if ids.is_empty() { "Name or ID" } else { "Replace with" }))
            } @else if !is_complete {
                (name_input(ADD_PREFIX, "Add by name or ID, one per line"))
                @if ids.len() >= MAX_OPTIONS {
                    p.hint { "At most " (MAX_OPTIONS) " are shown. Any others are kept." }
                    (name_input(REMOVE_PREFIX, "Remove by name or ID, one per line"))
                }
            }
        }
    }
}

/// An input for names that a picker does not offer.
fn render_name_input(field: &TaskField, prefix: &str, label: &str, typed: &str) -> Html {
    let name = format!("{prefix}{}", field.name);
    html! {
        label.typed-names for=(name) { (label) }
        @if matches!(field.kind, InputKind::References(_)) {
            textarea id=(name) name=(name) rows="2" autocapitalize="none" spellcheck="false" {
                (typed)
            }
        } @else {
            input id=(name) name=(name) value=(typed) autocomplete="off" autocapitalize="none"
                spellcheck="false";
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
) -> Html {
    let is_listed = choices.iter().any(|(value, _)| value == text);
    html! {
        select id=(field.name) name=(field.name) required[field.required]
            aria-describedby=[hint_id]
        {
            @if !field.when_empty.is_empty() {
                option value="" { (capitalized(field.when_empty)) }
            } @else if text.is_empty() && choices.is_empty() {
                option value="" { "None exists yet" }
            } @else if text.is_empty() && (choices.len() > 1 || field.is_reference()) {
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
) -> Html {
    let assigned: BTreeSet<&str> = text.lines().collect();
    let existing_policies = existing_policies.iter().map(|(name, _)| name.as_str());
    // A name with a line break would be submitted as two.
    let existing_policies: Vec<_> = existing_policies
        .filter(|name| !name.contains(['\r', '\n']))
        .collect();
    // A policy that is assigned with capitals is offered only in that spelling.
    let in_lower_case: BTreeSet<String> = assigned.iter().map(|name| name.fold_case()).collect();
    let offered = existing_policies.iter().filter(|name| {
        assigned.contains(*name) || (**name != "root" && !in_lower_case.contains(**name))
    });
    let missing = assigned
        .iter()
        .filter(|name| !existing_policies.contains(*name));

    html! {
        fieldset aria-describedby=[hint_id] {
            legend.label { (render_label_text(field)) }
            input type="hidden" name={ (CHECKBOX_LIST_PREFIX) (field.name) };
            div.picker {
                @for name in offered.chain(missing) {
                    label.checkbox {
                        input type="checkbox" name=(field.name) value=(name)
                            checked[assigned.contains(name)];
                        span {
                            span.mono { (name) }
                            @if !existing_policies.contains(&name.fold_case().as_str()) {
                                " " span.badge.warning { "Does not exist" }
                            }
                        }
                    }
                }
            }
            (render_name_input(field, ADD_PREFIX, "Other policies, separated by commas", ""))
        }
    }
}

/// A control that the user types into.
fn render_text_control(field: &TaskField, text: &str, hint_id: Option<&str>) -> Html {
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
        InputKind::Lines
        | InputKind::CommaSeparated
        | InputKind::KeyValues
        | InputKind::References(_)
        | InputKind::List
        | InputKind::Policies => multiline(2),
        InputKind::Multiline
        | InputKind::SecretMultiline
        | InputKind::ExactText
        | InputKind::SecretExactText
        | InputKind::PemList
        | InputKind::JsonObject
        | InputKind::Statements => multiline(5),
        InputKind::Text
        | InputKind::Name
        | InputKind::SubjectAttribute
        | InputKind::ConnectionUrl
        | InputKind::Checkbox
        | InputKind::Select(_)
        | InputKind::KeyTypeAndBits(_)
        | InputKind::ServerChoice(_)
        | InputKind::Reference(_)
        | InputKind::Hidden => single_line("text", "off"),
    }
}

/// `text` with an uppercase first letter.
pub(super) fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().into_iter().flat_map(char::to_uppercase);
    first.chain(chars).collect()
}
