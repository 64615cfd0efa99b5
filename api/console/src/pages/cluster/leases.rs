//! Leases: listed by path, revoked one by one or by prefix.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use serde_json::{Value, json};

use crate::{
    client::api::{Said, at},
    layout::{
        page::{self, Area, Mood},
        text::{self, count, with_query},
    },
    request::{form::Form, outcome::Outcome, pairs::Query, user::User},
};

/// Most that are shown of one folder.
const SHOWN: usize = 1_000;

fn address(at: &str) -> String {
    with_query("/ui/cluster/leases", &[("at", at)])
}

/// `/ui/cluster/leases?at=database/creds/`
pub(crate) async fn leases(user: User, Query(query): Query) -> Outcome {
    let place = query.get("at").trim_start_matches('/');
    if !place.is_empty() && !place.ends_with('/') {
        return one(&user, place).await;
    }
    let path = format!("sys/leases/lookup/{place}");
    let lookup = user.list(path.trim_end_matches('/'));
    let stuck = [("type", "irrevocable")];
    let (said, stuck) = tokio::join!(lookup, user.get_with("sys/leases", &stuck));
    let names = match said.status {
        404 => Vec::new(),
        _ => user.expect(said)?.keys(),
    };
    let revoke = format!("sys/leases/revoke-prefix/{}", place.trim_end_matches('/'));
    let may_end = user.rights_at(&[&revoke]).await.may_write(&revoke);
    let content = html! {
        (super::tabs(&user, "Leases"))
        (left(&stuck))
        div.head { @if place.is_empty() { h1 { "Leases" } } @else { (page::breadcrumb(&above(place), last(place))) } }
        @if names.is_empty() { p { "No leases." } } @else {
            table {
                caption.unseen { "Leases" }
                thead { tr { th scope="col" { "Lease or prefix" } } }
                tbody { @for name in names.iter().take(SHOWN) { tr { td.path { a href=(address(&format!("{place}{name}"))) { (name) } } } } }
            }
            @if names.len() > SHOWN { p.hint { (names.len() - SHOWN) " more are not shown." } }
            @if !place.is_empty() && may_end {
                form.after method="post" action="/ui/cluster/leases" {
                    button.button.danger name="ask" value=(place) { "Revoke all" }
                }
            }
        }
    };
    user.page("Leases", Area::Cluster, &content)
}

/// What could not be revoked.
fn left(stuck: &Said) -> Markup {
    let number = stuck.field("lease_count").as_u64().unwrap_or_default();
    let leases = stuck.field("leases").as_array().into_iter().flatten();
    let text = |lease: &Value, name| at(lease, name).as_str().unwrap_or_default().to_owned();
    html! {
        @if number > 0 {
            (page::alert(Mood::Act, &html! {
                b { (count(usize::try_from(number).unwrap_or(usize::MAX), "lease has", "leases have")) " expired but could not be revoked. " }
                "The credentials may still be valid. The server keeps retrying the revocation."
                @for lease in leases.take(10) { br; span.path { (text(lease, "lease_id")) } ": " (text(lease, "error")) }
            }))
        }
    }
}

async fn one(user: &User, id: &str) -> Outcome {
    let said = user
        .post("sys/leases/lookup", &json!({ "lease_id": id }))
        .await;
    let said = user.expect(said)?;
    let rights = user.rights_at(&["sys/leases/revoke"]).await;
    let word = |name| said.field(name).as_str().unwrap_or_default();
    let content = html! {
        (super::tabs(user, "Leases"))
        div.head { (page::breadcrumb(&above(id), last(id))) }
        dl.facts {
            dt { "Issued" } dd { (text::time(word("issue_time"))) }
            dt { "Expires" } dd { @if word("expire_time").is_empty() { "Never" } @else { (text::time(word("expire_time"))) } }
            dt { "Renewable" } dd { @if said.field("renewable") == true { "Yes" } @else { "No" } }
        }
        form.after method="post" action="/ui/cluster/leases" {
            @if rights.may_write("sys/leases/revoke") { button.button.danger name="ask" value=(id) { "Revoke lease" } }
        }
    };
    user.page("Leases", Area::Cluster, &content)
}

/// Ends what the form names, once they are sure.
pub(crate) async fn end(user: User, Form(form): Form) -> Outcome {
    if let Some(place) = form.given("ask") {
        let is_all = place.ends_with('/');
        let content = html! {
            div.card.narrow {
                h1 { "Revoke " @if is_all { "all leases under " } span.path { (place) } "?" }
                p { "The leased credentials or tokens stop working immediately. This cannot be undone." }
                form method="post" action="/ui/cluster/leases" {
                    div.actions.after {
                        button.button.danger name="end" value=(place) { "Revoke" }
                        a.button href=(address(place)) { "Cancel" }
                    }
                }
            }
        };
        return user.page("Leases", Area::Cluster, &content);
    }
    let place = form.get("end");
    let said = if place.ends_with('/') {
        let path = format!("sys/leases/revoke-prefix/{}", place.trim_end_matches('/'));
        user.post(&path, &json!({ "sync": true })).await
    } else {
        let lease = json!({ "lease_id": place, "sync": true });
        user.post("sys/leases/revoke", &lease).await
    };
    user.expect(said)?;
    let above = above(place);
    let to = above
        .last()
        .map_or("/ui/cluster/leases", |(_, address)| address);
    Ok(Redirect::to(to).into_response())
}

fn last(place: &str) -> &str {
    let place = place.trim_end_matches('/');
    place.rsplit('/').next().unwrap_or(place)
}

/// The folders above, with their addresses.
fn above(place: &str) -> Vec<(String, String)> {
    let place = place.trim_end_matches('/');
    if place.is_empty() {
        return Vec::new();
    }
    let mut above = vec![("Leases".to_owned(), "/ui/cluster/leases".to_owned())];
    let folders = place.match_indices('/');
    above.extend(folders.filter_map(|(end, _)| {
        let folder = place.get(..=end)?;
        Some((last(folder).to_owned(), address(folder)))
    }));
    above
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_lead_up() {
        let names = |place| above(place).into_iter().map(|(name, _)| name);
        assert_eq!(names("").count(), 0);
        assert_eq!(names("db/").collect::<Vec<_>>(), ["Leases"]);
        let found = above("db/creds/x");
        assert_eq!(found[2].0, "creds");
        assert_eq!(found[2].1, "/ui/cluster/leases?at=db%2Fcreds%2F");
    }
}
