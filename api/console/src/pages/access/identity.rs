//! The page of entities, their aliases, and groups.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use serde::de::DeserializeOwned;
use strongroom_responses::access::{
    EntityKeyInfo, EntityResponse, GroupKeyInfo, IdentityListResponse,
};

use crate::{
    client::api::ApiResponse,
    layout::{
        page::{self, NavigationArea, Severity},
        text::pluralize,
    },
    pages::endpoints,
    request::{
        page_result::{EarlyResponse, PageResult},
        params::QueryParams,
        user::ConsoleUser,
    },
};

/// The maximum number of rows in a table. Other entities can be found by name.
const MAX_ROWS: usize = 500;

/// `/ui/access/people`
pub(crate) async fn list_entities_and_groups(
    user: ConsoleUser,
    QueryParams(query): QueryParams,
) -> PageResult {
    let mut unknown_name = None;
    if let Some(name) = query.get_non_empty("name") {
        let entity = user.get(&format!("identity/entity/name/{name}")).await;
        let EntityResponse { id, .. } = entity.parse_data()?;
        if !id.is_empty() {
            let url = endpoints::explorer_url(&format!("identity/entity/id/{id}"));
            return Ok(Redirect::to(&url).into_response());
        }
        unknown_name = Some(name);
    }

    let (entities, groups) = tokio::join!(
        user.list("identity/entity/id"),
        user.list("identity/group/id")
    );
    let capabilities = user
        .capabilities_at(&["identity/entity", "identity/group"])
        .await;

    let content = html! {
        (super::render_access_tabs(&user, "Entities and groups"))
        div.page-header {
            h1 { "Entities and groups" }
            div.actions {
                @for (kind, label) in [("entity", "New entity"), ("group", "New group")] {
                    @if capabilities.allows_write(&format!("identity/{kind}")) {
                        a.button href=(endpoints::form::form_url("identity/", kind, "post")) {
                            (label)
                        }
                    }
                }
            }
        }
        @if let Some(name) = unknown_name {
            (page::alert(Severity::Warning, &html! { "No entity is named " b { (name) } "." }))
        }
        div.columns.equal {
            (render_table(
                &parse_listing(&user, entities, entity_columns)?,
                "Entities",
                "entity",
                "No entities. An entity is created automatically at a client’s first login.",
            ))
            @if groups.status != 403 {
                (render_table(
                    &parse_listing(&user, groups, group_columns)?,
                    "Groups",
                    "group",
                    "No groups. A group grants its policies to its members.",
                ))
            }
        }
        section.narrow-form {
            form.inline action="/ui/access/people" {
                div {
                    label for="name" { "Find an entity by name" }
                    input.mono #name name="name" required autocapitalize="none" spellcheck="false";
                }
                button.button { "Find" }
            }
            p.gap-above {
                a href=(endpoints::explorer_url("identity/")) {
                    "Aliases, MFA and OIDC in the API explorer"
                }
            }
        }
    };
    user.render_page("Entities and groups", NavigationArea::Access, &content)
}

/// The ID of each entity or group, with its name and its aliases or members.
type IdentityListing = Vec<(String, (String, String))>;

fn entity_columns(entity: EntityKeyInfo) -> (String, String) {
    let aliases = entity.aliases.iter().map(|alias| {
        let mount_path = alias.mount.mount_path.as_deref().unwrap_or_default();
        format!("{} ({mount_path})", alias.name)
    });
    (entity.name, aliases.collect::<Vec<_>>().join(", "))
}

fn group_columns(group: GroupKeyInfo) -> (String, String) {
    let members = pluralize(group.num_member_entities, "member", "members");
    (group.name, members)
}

/// Parses a list response and sorts it by name. A 404 is an empty list.
fn parse_listing<T: DeserializeOwned + Default>(
    user: &ConsoleUser,
    response: ApiResponse,
    columns: fn(T) -> (String, String),
) -> Result<IdentityListing, EarlyResponse> {
    if response.status == 404 {
        return Ok(IdentityListing::new());
    }
    let list: IdentityListResponse<T> = user.require_success(response)?.parse_data()?;
    let entries = list.key_info.into_iter();
    let mut entries: IdentityListing = entries.map(|(id, info)| (id, columns(info))).collect();
    entries.sort_by(|(_, (left, _)), (_, (right, _))| left.cmp(right));
    Ok(entries)
}

fn render_table(entries: &IdentityListing, title: &str, kind: &str, empty_message: &str) -> Markup {
    html! {
        section {
            h2 { (title) }
            @if entries.is_empty() {
                p.gap-above { (empty_message) }
            } @else {
                table.gap-above {
                    caption.sr-only { (title) }
                    thead {
                        tr {
                            th scope="col" { "Name" }
                            th scope="col" {
                                @if kind == "entity" { "Aliases" } @else { "Members" }
                            }
                        }
                    }
                    tbody {
                        @for (id, (name, aliases_or_members)) in entries.iter().take(MAX_ROWS) {
                            tr {
                                td.mono {
                                    a href=(endpoints::explorer_url(
                                        &format!("identity/{kind}/id/{id}"),
                                    )) {
                                        (name)
                                    }
                                }
                                td { (aliases_or_members) }
                            }
                        }
                    }
                }
                @if entries.len() > MAX_ROWS {
                    p.hint { (entries.len() - MAX_ROWS) " more are not shown." }
                }
            }
        }
    }
}
