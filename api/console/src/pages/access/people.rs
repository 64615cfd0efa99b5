//! People and groups: who is known, by what names they log in, and what they may do because of who they are.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use serde_json::Value;

use crate::{
    client::api::{Said, at},
    layout::{
        page::{self, Area, Mood},
        text::count,
    },
    pages::endpoints,
    request::{
        outcome::{Outcome, Stop},
        pairs::Query,
        user::User,
    },
};

/// Most that are shown; the others are found by their name.
const SHOWN: usize = 500;

/// `/ui/access/people`
pub(crate) async fn people(user: User, Query(query): Query) -> Outcome {
    let mut unknown = None;
    if let Some(name) = query.given("name") {
        let found = user.get(&format!("identity/entity/name/{name}")).await;
        if let Some(id) = found.field("id").as_str() {
            let to = endpoints::address(&format!("identity/entity/id/{id}"));
            return Ok(Redirect::to(&to).into_response());
        }
        unknown = Some(name);
    }
    let (people, groups) = tokio::join!(
        user.list("identity/entity/id"),
        user.list("identity/group/id")
    );
    let rights = user.rights_at(&["identity/entity", "identity/group"]).await;
    let content = html! {
        (super::tabs(&user, "Entities and groups"))
        div.head {
            h1 { "Entities and groups" }
            div.actions {
                @for (kind, label) in [("entity", "New entity"), ("group", "New group")] {
                    @if rights.may_write(&format!("identity/{kind}")) { a.button href=(endpoints::form::address("identity/", kind, "post")) { (label) } }
                }
            }
        }
        @if let Some(name) = unknown { (page::alert(Mood::Look, &html! { "No entity is named " b { (name) } "." })) }
        div.split.even {
            (table(&listed(&user, people)?, "Entities", "entity", "No entities. An entity is created automatically at a client’s first login."))
            @if groups.status != 403 { (table(&listed(&user, groups)?, "Groups", "group", "No groups. A group grants its policies to its members.")) }
        }
        section.narrow-form {
            form.inline action="/ui/access/people" {
                div {
                    label for="name" { "Find an entity by name" }
                    input.path #name name="name" required autocapitalize="none" spellcheck="false";
                }
                button.button { "Find" }
            }
            p.after { a href=(endpoints::address("identity/")) { "Aliases, MFA and OIDC in the API explorer" } }
        }
    };
    user.page("Entities and groups", Area::Access, &content)
}

/// Names and what is known of them, by id.
type Known = Vec<(String, Value)>;

/// None is no failure.
fn listed(user: &User, said: Said) -> Result<Known, Stop> {
    if said.status == 404 {
        return Ok(Known::new());
    }
    let said = user.expect(said)?;
    let known = said.field("key_info").as_object().into_iter().flatten();
    let mut known: Known = known.map(|(id, info)| (id.clone(), info.clone())).collect();
    known.sort_by(|(_, one), (_, other)| name(one).cmp(name(other)));
    Ok(known)
}

fn name(info: &Value) -> &str {
    at(info, "name").as_str().unwrap_or_default()
}

fn table(known: &Known, title: &str, folder: &str, none: &str) -> Markup {
    let logins = |info: &Value| {
        let aliases = at(info, "aliases").as_array().into_iter().flatten();
        let aliases = aliases.map(|alias| {
            let text = |name| at(alias, name).as_str().unwrap_or_default();
            format!("{} ({})", text("name"), text("mount_path"))
        });
        aliases.collect::<Vec<_>>().join(", ")
    };
    let members = |info: &Value| {
        let number = at(info, "num_member_entities").as_u64()?;
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        Some(count(number, "member", "members"))
    };
    html! {
        section {
            h2 { (title) }
            @if known.is_empty() { p.after { (none) } } @else {
                table.after {
                    caption.unseen { (title) }
                    thead { tr { th scope="col" { "Name" } th scope="col" { @if folder == "entity" { "Aliases" } @else { "Members" } } } }
                    tbody {
                        @for (id, info) in known.iter().take(SHOWN) {
                            tr {
                                td.path { a href=(endpoints::address(&format!("identity/{folder}/id/{id}"))) { (name(info)) } }
                                td { (members(info).unwrap_or_else(|| logins(info))) }
                            }
                        }
                    }
                }
                @if known.len() > SHOWN { p.hint { (known.len() - SHOWN) " more are not shown." } }
            }
        }
    }
}
