//! Groups, with their members and subgroups.

use maud::{Html, html};

use super::{
    aliases, details, directory,
    editor::{self, METADATA, NAME, POLICIES},
    record::{IdentityKind::Group, IdentitySummary, StoredIdentity},
};
use crate::{
    client::api::json_str,
    pages::tasks::{
        field::{InputKind, TaskField},
        form::TaskForm,
        listing,
        names::{NameIndex, ReferenceKind},
        resource::ActionButton,
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

const DESCRIPTION: &str = "A group grants its policies to its members. An external group gets its \
                           members at login, from a group in LDAP or at an identity provider.";
const DELETION_WARNING: &str = "Its members and subgroups remain, but the group’s policies and MFA \
                                enforcements no longer apply to them.";
const GROUPS: InputKind = InputKind::References(ReferenceKind::Group);
const MEMBERS: TaskField = TaskField::new(
    "member_entity_ids",
    "Members",
    InputKind::References(ReferenceKind::Entity),
);
const SUBGROUPS: TaskField = TaskField::new("member_group_ids", "Subgroups", GROUPS)
    .hint("Their members get this group’s policies too.");
const PARENTS: TaskField = TaskField::new("parent_group_ids", "Subgroup of", GROUPS);
const TYPE: TaskField = TaskField::new(
    "type",
    "Type",
    InputKind::Select(&[("internal", "Internal"), ("external", "External")]),
);
const EXTERNAL: TaskField = TaskField::new("type", "Type", InputKind::Hidden).initial("external");

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let Some(action) = task.item_action() else {
        let form = match task.action() {
            "" => return directory::show(task, Group, "Groups", DESCRIPTION).await,
            "create" => TaskForm::new(
                task,
                "Create group",
                "Create",
                &[NAME, POLICIES, MEMBERS, SUBGROUPS, METADATA],
            ),
            "create-external" => TaskForm::new(
                task,
                "Create external group",
                "Create",
                &[NAME, POLICIES, METADATA, EXTERNAL],
            )
            .with_description("Afterwards, add an alias with the group’s name in an auth method."),
            _ => return Err(task.not_found()),
        };
        return editor::create(&form, Group).await;
    };
    let group = StoredIdentity::load(task, Group, &task.item_name).await?;
    let is_external = json_str(&group.data, "type") == "external";
    match (action, is_external) {
        ("", false) => show_internal(task, &group).await,
        ("", true) => show_external(task, &group).await,
        ("edit", _) => editor::edit(task, &group, "group", &[NAME, POLICIES, METADATA]).await,
        ("members", false) => {
            editor::edit(task, &group, "the members of", &[MEMBERS, SUBGROUPS]).await
        }
        ("delete", _) => editor::delete(task, &group, DELETION_WARNING).await,
        (_, true) => aliases::serve(task, &group).await,
        (_, false) => Err(task.not_found()),
    }
}

async fn show_internal(task: &TaskRequest, group: &StoredIdentity) -> PageResult {
    let path = group.path_for(task, "update").await;
    let edit = ActionButton::link("Edit members", task.action_url("members"), path);
    let members = render_members(task, group, "No members yet.").await;
    let fields = [TYPE, POLICIES, SUBGROUPS, PARENTS, METADATA];
    details::show(task, group, &fields, vec![edit], &members).await
}

async fn show_external(task: &TaskRequest, group: &StoredIdentity) -> PageResult {
    let alias = aliases::render_section(task, group).await;
    let members = render_members(task, group, "Members appear after their next login.").await;
    let sections = html! { (alias) (members) };
    details::show(
        task,
        group,
        &[TYPE, POLICIES, PARENTS, METADATA],
        Vec::new(),
        &sections,
    )
    .await
}

async fn render_members(task: &TaskRequest, group: &StoredIdentity, when_empty: &str) -> Html {
    let ids = group.strings(MEMBERS.name);
    let total = ids.len();
    let (ids, pagination) = listing::paginate(task, &ids);
    let paths: Vec<_> = ids.iter().map(|id| format!("entity/id/{id}")).collect();
    let responses = task.get_concurrently(&paths).await;
    let mut members: Vec<IdentitySummary> = Vec::new();
    let mut unreadable = Vec::new();
    for (id, response) in ids.iter().zip(responses) {
        match response.parse_data() {
            Ok(member) if response.is_ok() => members.push(member),
            Ok(_) | Err(_) => unreadable.push(*id),
        }
    }
    if !unreadable.is_empty() {
        let names = NameIndex::load(&task.user, ReferenceKind::Entity, &unreadable).await;
        members.extend(unreadable.iter().map(|&id| IdentitySummary {
            id: id.to_owned(),
            name: names.name(id).to_owned(),
            ..IdentitySummary::default()
        }));
    }
    members.sort_by(|left, right| left.name.cmp(&right.name));
    html! {
        section {
            h2 { "Members" }
            @if members.len() < total {
                p.intro {
                    "This page has " (members.len()) " of " (total) " members, selected by ID. "
                    "To check one entity, open its own page."
                }
            }
            @if !unreadable.is_empty() {
                p.intro { "The aliases of " (unreadable.len()) " of these members could not be read." }
            }
            @if members.is_empty() {
                p { (when_empty) }
            } @else {
                (directory::render_entries(task, "entities", "Members", &members))
                (pagination)
            }
        }
    }
}
