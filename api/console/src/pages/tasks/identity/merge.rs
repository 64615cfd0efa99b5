//! Merges another entity into this one: choose it, review the effects, confirm.

use axum::response::{IntoResponse as _, Redirect};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use maud::{Html, html};
use serde_json::json;
use strongroom_kit::crypto::Sha256;

use super::{
    details,
    editor::{METADATA, POLICIES},
    record::{IdentityKind, StoredIdentity, mount_of},
};
use crate::{
    client::api::{json_field, json_str},
    layout::{
        page::{self, Severity},
        text::with_query,
    },
    pages::tasks::{
        field::{InputKind, TaskField},
        form::TaskForm,
        names::ReferenceKind,
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

pub(super) const PATH: &str = "entity/merge";
/// Followed by a mount's accessor, it names the choice between two aliases.
const KEEP_PREFIX: &str = "keep.";
const SOURCE: TaskField = TaskField::new(
    "from",
    "Entity to merge and delete",
    InputKind::Reference(ReferenceKind::Entity),
)
.required();
const EFFECTS: [TaskField; 3] = [
    TaskField::new(
        "direct_group_ids",
        "Groups that move",
        InputKind::References(ReferenceKind::Group),
    ),
    TaskField {
        label: "Discarded policies",
        ..POLICIES
    },
    TaskField {
        label: "Discarded metadata",
        ..METADATA
    },
];

pub(super) async fn serve(task: &TaskRequest, target: &StoredIdentity) -> PageResult {
    let Some(source) = task.query.get_non_empty(SOURCE.name) else {
        return choose_source(task, target).await;
    };
    let source = StoredIdentity::load(task, IdentityKind::Entity, source).await?;
    let mut error = None;
    let digest = review_digest([&source, target]);
    if task
        .form
        .as_ref()
        .is_some_and(|form| form.get("reviewed") != digest)
    {
        error = Some("One of them has changed meanwhile. Review them again.".to_owned());
    } else if let Some(form) = &task.form {
        let kept: Vec<_> = form
            .iter()
            .filter(|(name, _)| name.starts_with(KEEP_PREFIX))
            .map(|(_, id)| id)
            .collect();
        let body = json!({
            "to_entity_id": target.summary.id,
            "from_entity_ids": [source.summary.id],
            "conflicting_alias_ids_to_keep": kept,
        });
        let response = task.post(PATH, &body).await;
        if response.is_ok() {
            return task.redirect_with_notice(&response, &task.current_url(), "merged");
        }
        error = Some(response.error_message());
    }

    let effects = details::render_properties(task, &EFFECTS, &source.data).await;
    let aliases = source.summary.describe_aliases();
    let is_disabled = |entity: &StoredIdentity| *json_field(&entity.data, "disabled") == true;
    let content = html! {
        (page::error_alert("The entities were not merged.", error))
        @if is_disabled(&source) && !is_disabled(target) {
            (page::alert(Severity::Warning, &html! {
                (source.summary.name) " is disabled. After the merge, its logins work again."
            }))
        }
        p.intro {
            b { (source.summary.name) } " is deleted. Its logins and tokens get all the access of "
            b { (target.summary.name) } ". This cannot be undone."
        }
        dl.properties {
            @if !aliases.is_empty() { dt { "Aliases that move" } dd.mono { (aliases) } }
            (effects)
        }
        form.task-form.gap-above method="post" action=(task.form_action_url()) {
            input type="hidden" name="reviewed" value=(digest);
            (render_alias_conflicts(&source, target))
            div.actions {
                button.button.danger { "Merge" }
                a.button href=(task.current_url()) { "Cancel" }
            }
        }
    };
    let title = format!(
        "Merge {} into {}?",
        source.summary.name, target.summary.name
    );
    task.render_page(&title, &html! {}, &content)
}

/// Covers all that decides who gets which access through the merge.
fn review_digest(entities: [&StoredIdentity; 2]) -> String {
    let reviewed = entities.map(|entity| {
        let fields = ["id", "disabled", "policies", "metadata", "group_ids"];
        (
            fields.map(|field| json_field(&entity.data, field)),
            entity.summary.describe_aliases(),
        )
    });
    BASE64_STANDARD.encode(Sha256::digest(json!(reviewed).to_string().as_bytes()))
}

async fn choose_source(task: &TaskRequest, target: &StoredIdentity) -> PageResult {
    let title = format!("Merge an entity into {}", target.summary.name);
    let form = TaskForm::new(task, &title, "Review", &[SOURCE]).with_description(
        "Merge two entities if they are the same person or application. This needs `sudo` on \
         `identity/entity/merge`.",
    );
    let body = form.submitted_body().await?;
    let source = json_str(&body, SOURCE.name);
    if source == target.summary.id {
        return Err(form
            .to_early_response(Some("An entity cannot be merged into itself."))
            .await);
    }
    let url = with_query(
        &task.current_url(),
        &[("do", "merge"), (SOURCE.name, source)],
    );
    Ok(Redirect::to(&url).into_response())
}

fn render_alias_conflicts(source: &StoredIdentity, target: &StoredIdentity) -> Html {
    let conflicts = target.summary.all_aliases().filter_map(|own| {
        let mut others = source.summary.all_aliases();
        let other = others.find(|other| other.mount.mount_accessor == own.mount.mount_accessor)?;
        Some((own, other))
    });
    html! {
        @for (own, other) in conflicts {
            fieldset.field {
                legend.label { "Both have an alias in " (mount_of(own)) ". Which one stays?" }
                @for alias in [own, other] {
                    label.checkbox {
                        input type="radio" name={ (KEEP_PREFIX) (own.mount.mount_accessor) }
                            value=(alias.id) required;
                        span { (alias.name) }
                    }
                }
            }
        }
    }
}
