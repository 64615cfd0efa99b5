//! The aliases of an entity or of an external group.

use maud::{Html, html};
use serde_json::{Value, json};
use strongroom_kit::case::Case as _;

use super::{
    directory, editor,
    record::{IdentityKind, IdentitySummary, StoredIdentity, mount_of},
};
use crate::{
    client::api::{json_field, json_str},
    layout::text::with_query,
    pages::tasks::{
        confirm::ConfirmationPage,
        field::{InputKind, TaskField},
        form::{TaskForm, set_field},
        listing,
        names::ReferenceKind,
        resource,
        task::TaskRequest,
    },
    request::page_result::{EarlyResponse, PageResult},
};

const MOUNT: TaskField = TaskField::new(
    "mount_accessor",
    "Auth method",
    InputKind::Reference(ReferenceKind::AuthMount),
)
.required();
const GROUP_FIELDS: &[TaskField] = &[
    MOUNT,
    editor::NAME.hint("The LDAP group’s name, or a value of the identity provider’s groups claim."),
];
const ENTITY_FIELDS: &[TaskField] = &[
    MOUNT,
    editor::NAME.hint("The username, the value of the user claim, or an AppRole’s role ID."),
    TaskField::new("custom_metadata", "Metadata", InputKind::KeyValues).advanced(),
];

fn fields(owner: &StoredIdentity) -> &'static [TaskField] {
    match owner.kind {
        IdentityKind::Entity => ENTITY_FIELDS,
        IdentityKind::Group => GROUP_FIELDS,
    }
}

fn folder(owner: &StoredIdentity) -> String {
    format!("{}-alias", owner.kind.noun())
}

/// A group has at most one alias, which a new one would replace.
fn has_room(owner: &StoredIdentity) -> bool {
    owner.summary.alias.id.is_empty()
}

pub(super) async fn render_section(task: &TaskRequest, owner: &StoredIdentity) -> Html {
    let add_path = task.api_path(&folder(owner));
    let item_path = format!("{add_path}/id/");
    let capabilities = task.user.capabilities_at(&[&add_path, &item_path]).await;
    let mut actions = vec![
        ("Edit", "edit-alias", "update"),
        ("Remove", "remove-alias", "delete"),
    ];
    actions.retain(|(_, _, capability)| capabilities.allows(capability, &item_path));
    let rows = html! {
        @for alias in owner.summary.all_aliases() {
            tr {
                td.mono { (alias.name) }
                td.mono { (mount_of(alias)) }
                td { div.actions {
                    @for (label, action, _) in &actions {
                        @let query = [("do", *action), ("alias", alias.id.as_str())];
                        a.button.compact href=(with_query(&task.current_url(), &query)) {
                            (label) span.sr-only { " alias " (alias.name) }
                        }
                    }
                } }
            }
        }
    };
    html! {
        section {
            h2 { "Aliases" }
            @if owner.summary.all_aliases().next().is_some() {
                (listing::render_table("Aliases", &["Name", "Auth method", "Actions"], &rows))
            } @else {
                p { "No login is linked to this " (owner.kind.noun()) " until it has an alias." }
            }
            @if has_room(owner) && capabilities.allows_write(&add_path) {
                p.gap-above { a.button href=(task.action_url("add-alias")) { "Add alias" } }
            }
        }
    }
}

pub(super) async fn serve(task: &TaskRequest, owner: &StoredIdentity) -> PageResult {
    let id = task.query.get("alias");
    let alias = json_field(&owner.data, "aliases")
        .as_array()
        .into_iter()
        .flatten()
        .chain(owner.data.get("alias"))
        .find(|alias| json_field(alias, "id") == id);
    let path = format!("{}/id/{id}", folder(owner));
    match (task.action(), alias) {
        ("add-alias", _) => add(task, owner).await,
        ("edit-alias", Some(alias)) => edit(task, owner, alias, &path).await,
        ("remove-alias", Some(alias)) => remove(task, owner, alias, path).await,
        _ => Err(task.not_found()),
    }
}

async fn add(task: &TaskRequest, owner: &StoredIdentity) -> PageResult {
    let title = format!("Add an alias to {}", owner.summary.name);
    let form = TaskForm::new(task, &title, "Add alias", fields(owner));
    let mut body = form.submitted_body().await?;
    if !has_room(owner) {
        return Err(form
            .to_early_response(Some("This group already has an alias. Edit that one."))
            .await);
    }
    if owner.kind == IdentityKind::Entity {
        require_unused(&form, json_str(&body, "name"), json_str(&body, MOUNT.name)).await?;
    }
    set_field(&mut body, "canonical_id", owner.summary.id.as_str());
    let response = form.post(&folder(owner), &body).await?;
    task.redirect_with_notice(&response, &task.current_url(), "added")
}

/// The API would silently take an existing alias away from its entity.
async fn require_unused(
    form: &TaskForm<'_>,
    name: &str,
    accessor: &str,
) -> Result<(), EarlyResponse> {
    let query = json!({ "alias_name": name, "alias_mount_accessor": accessor });
    let lookup = form.task.post("lookup/entity", &query).await;
    let candidates: Vec<IdentitySummary> = if lookup.status == 403 {
        match directory::load(form.task, IdentityKind::Entity).await? {
            Some(entities) if entities.iter().all(|entity| !entity.id.is_empty()) => entities,
            Some(_) | None => {
                let reason = "The console cannot check that this alias is free. Your policies must \
                              allow updating identity/lookup/entity.";
                return Err(form.to_early_response(Some(reason)).await);
            }
        }
    } else if lookup.status == 204 {
        return Ok(());
    } else {
        vec![form.require_success(lookup).await?.parse_data()?]
    };
    let key = name.case_insensitive_key();
    let owner = candidates.iter().find(|entity| {
        entity.all_aliases().any(|alias| {
            alias.mount.mount_accessor == accessor && alias.name.case_insensitive_key() == key
        })
    });
    let Some(owner) = owner else {
        return Ok(());
    };
    let reason = format!(
        "This alias already belongs to the entity “{}”. If both are the same user, merge them.",
        owner.name
    );
    Err(form.to_early_response(Some(&reason)).await)
}

async fn edit(task: &TaskRequest, owner: &StoredIdentity, alias: &Value, path: &str) -> PageResult {
    let name = json_str(alias, "name");
    let form = editor::edit_form(task, &format!("Edit alias {name}"), fields(owner), alias);
    let mut body = editor::require_changes(&form).await?;
    if owner.kind == IdentityKind::Group {
        let required = json!({ "name": name, "mount_accessor": json_str(alias, MOUNT.name) });
        body = resource::merged(&required, body);
    }
    task.redirect_with_notice(&form.post(path, &body).await?, &task.current_url(), "saved")
}

async fn remove(
    task: &TaskRequest,
    owner: &StoredIdentity,
    alias: &Value,
    path: String,
) -> PageResult {
    let confirmation = ConfirmationPage {
        question: format!(
            "Remove the alias {} from {}?",
            json_str(alias, "name"),
            owner.summary.name
        ),
        consequence: match owner.kind {
            IdentityKind::Entity => {
                "The next login with this name creates a new entity, without this one’s policies, \
                 groups and MFA enrollments."
            }
            IdentityKind::Group => {
                "Logins no longer add members. This does not remove the current members: to end \
                 their access, delete the group."
            }
        },
        button_label: "Remove",
        path,
        body: None,
        next_url: task.current_url(),
        notice: "removed",
    };
    confirmation.serve(task).await
}
