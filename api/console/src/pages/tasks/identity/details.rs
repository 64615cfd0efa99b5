//! The parts that the pages of single entities, groups and enforcements share.

use maud::{Html, html};
use serde_json::Value;

use super::record::StoredIdentity;
use crate::{
    client::api::{json_field, json_str, json_strings},
    layout::text::render_time,
    pages::tasks::{
        field::{InputKind, TaskField},
        names::{MAX_OPTIONS, NameIndex, ReferenceKind},
        output,
        resource::{self, ActionButton},
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

async fn render_links(task: &TaskRequest, kind: ReferenceKind, ids: &[&str]) -> Html {
    let (shown, hidden) = ids.split_at(ids.len().min(MAX_OPTIONS));
    let names = NameIndex::load(&task.user, kind, shown).await;
    let mut links: Vec<_> = shown.iter().map(|id| (names.name(id), *id)).collect();
    links.sort_unstable();
    let section = match kind {
        ReferenceKind::Entity => Some("entities"),
        ReferenceKind::Group => Some("groups"),
        ReferenceKind::MfaMethod => Some("mfa-methods"),
        ReferenceKind::AuthMount => None,
    };
    html! {
        @for (index, (name, id)) in links.iter().enumerate() {
            @if index > 0 { ", " }
            @if let Some(section) = section {
                a.mono href=(task.section_url(section, id)) { (name) }
            } @else {
                span.mono { (name) }
            }
        }
        @if !hidden.is_empty() { " and " (hidden.len()) " more" }
    }
}

/// The terms and values of a `dl`, with links by name in place of IDs.
pub(super) async fn render_properties(
    task: &TaskRequest,
    fields: &[TaskField],
    data: &Value,
) -> Html {
    let mut values = Vec::new();
    for field in fields {
        let ids = json_strings(json_field(data, field.name));
        if let InputKind::References(kind) = field.kind
            && !ids.is_empty()
        {
            values.push(render_links(task, kind, &ids).await);
        } else {
            values.push(output::render_setting(field, data));
        }
    }
    html! {
        @for (field, value) in fields.iter().zip(values) { dt { (field.label) } dd { (value) } }
    }
}

/// The page of an entity or a group, with `actions` between Edit and Delete.
pub(super) async fn show(
    task: &TaskRequest,
    record: &StoredIdentity,
    fields: &[TaskField],
    mut actions: Vec<ActionButton>,
    sections: &Html,
) -> PageResult {
    let edit_path = record.path_for(task, "update").await;
    actions.insert(
        0,
        ActionButton::link("Edit", task.action_url("edit"), edit_path),
    );
    let delete_path = record.path_for(task, "delete").await;
    actions.push(ActionButton::delete(task.action_url("delete"), delete_path));
    let buttons = resource::render_buttons(task, &actions).await;
    let properties = render_properties(task, fields, &record.data).await;
    let content = html! {
        dl.properties {
            (properties)
            dt { "Created" } dd { (render_time(json_str(&record.data, "creation_time"))) }
            dt { "ID" } dd { (output::render_copyable(&record.summary.id)) }
        }
        (sections)
    };
    task.render_page(&record.summary.name, &buttons, &content)
}
