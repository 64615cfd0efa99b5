//! Leases: listed by path, revoked one by one or by prefix.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Html, html};
use serde_json::json;
use strongroom_responses::leases::{IrrevocableLeasesResponse, LeaseLookupResponse};

use crate::{
    layout::{
        page::{self, NavigationArea, Severity},
        text::{self, pluralize, with_query},
    },
    pages::owner_revocation,
    request::{form::FormBody, page_result::PageResult, params::QueryParams, user::ConsoleUser},
};

/// The maximum number of entries shown for one prefix.
const MAX_ROWS: usize = 1_000;

fn leases_url(prefix: &str) -> String {
    with_query("/ui/cluster/leases", &[("at", prefix)])
}

/// `/ui/cluster/leases?at=database/creds/`: the leases below a prefix, or one lease if `at` does
/// not end with a slash.
pub(crate) async fn list_leases(user: ConsoleUser, QueryParams(query): QueryParams) -> PageResult {
    let prefix = query.get("at").trim_start_matches('/');
    if !prefix.is_empty() && !prefix.ends_with('/') {
        return show_lease(&user, prefix).await;
    }

    let path = format!("sys/leases/lookup/{prefix}");
    let lookup = user.list(path.trim_end_matches('/'));
    let irrevocable = [("type", "irrevocable")];
    let (response, irrevocable) =
        tokio::join!(lookup, user.get_with_query("sys/leases", &irrevocable));
    let names = match response.status {
        404 => Vec::new(),
        _ => user.require_success(response)?.keys(),
    };

    let revoke_path = format!("sys/leases/revoke-prefix/{}", prefix.trim_end_matches('/'));
    let may_revoke = user
        .capabilities_at(&[&revoke_path])
        .await
        .allows_write(&revoke_path);

    let content = html! {
        (super::render_cluster_tabs(&user, "Leases"))
        (render_irrevocable_leases(&irrevocable.parse_data()?))
        div.page-header {
            @if prefix.is_empty() {
                h1 { "Leases" }
            } @else {
                (page::breadcrumb(&ancestor_links(prefix), last_segment(prefix)))
            }
            a.button href=(owner_revocation::URL) { "Revoke by owner" }
        }
        (page::read_failure("The list of failed revocations", &irrevocable))
        @if names.is_empty() {
            p { "No leases." }
        } @else {
            table {
                (page::table_head("Leases", &["Lease or prefix"]))
                tbody {
                    @for name in names.iter().take(MAX_ROWS) {
                        tr {
                            td.mono { a href=(leases_url(&format!("{prefix}{name}"))) { (name) } }
                        }
                    }
                }
            }
            @if names.len() > MAX_ROWS {
                p.hint { (names.len() - MAX_ROWS) " more are not shown." }
            }
            @if !prefix.is_empty() && may_revoke {
                form.gap-above method="post" action="/ui/cluster/leases" {
                    button.button.danger name="ask" value=(prefix) { "Revoke all" }
                }
            }
        }
    };
    user.render_page("Leases", NavigationArea::Cluster, &content)
}

/// An alert about expired leases that could not be revoked.
fn render_irrevocable_leases(irrevocable: &IrrevocableLeasesResponse) -> Html {
    html! {
        @if irrevocable.lease_count > 0 {
            (page::alert(Severity::Error, &html! {
                b {
                    (pluralize(irrevocable.lease_count, "lease has", "leases have"))
                    " expired but could not be revoked. "
                }
                "The credentials may still be valid. The server keeps retrying the revocation."
                @for lease in irrevocable.leases.iter().take(10) {
                    br;
                    span.mono { (lease.lease_id) } ": " (lease.error)
                }
            }))
        }
    }
}

async fn show_lease(user: &ConsoleUser, id: &str) -> PageResult {
    let response = user
        .post("sys/leases/lookup", &json!({ "lease_id": id }))
        .await;
    let lease: LeaseLookupResponse = user.require_success(response)?.parse_data()?;
    let capabilities = user.capabilities_at(&["sys/leases/revoke"]).await;
    let content = html! {
        (super::render_cluster_tabs(user, "Leases"))
        div.page-header { (page::breadcrumb(&ancestor_links(id), last_segment(id))) }
        dl.properties {
            dt { "Issued" } dd { (text::render_time(&lease.issue_time.unwrap_or_default())) }
            dt { "Expires" }
            dd {
                @if let Some(time) = &lease.expire_time {
                    (text::render_time(time))
                } @else {
                    "Never"
                }
            }
            dt { "Renewable" }
            dd { @if lease.renewable { "Yes" } @else { "No" } }
        }
        form.gap-above method="post" action="/ui/cluster/leases" {
            @if capabilities.allows_write("sys/leases/revoke") {
                button.button.danger name="ask" value=(id) { "Revoke lease" }
            }
        }
    };
    user.render_page("Leases", NavigationArea::Cluster, &content)
}

/// Shows the confirmation page for the lease or prefix in `ask`, or revokes the one in `end`.
pub(crate) async fn revoke_leases(user: ConsoleUser, FormBody(form): FormBody) -> PageResult {
    if let Some(lease_or_prefix) = form.get_non_empty("ask") {
        let is_prefix = lease_or_prefix.ends_with('/');
        let content = html! {
            div.card.narrow {
                h1 {
                    "Revoke "
                    @if is_prefix { "all leases under " }
                    span.mono { (lease_or_prefix) } "?"
                }
                p {
                    "The leased credentials or tokens stop working immediately. This cannot be \
                     undone."
                }
                form method="post" action="/ui/cluster/leases" {
                    div.actions.gap-above {
                        button.button.danger name="end" value=(lease_or_prefix) { "Revoke" }
                        a.button href=(leases_url(lease_or_prefix)) { "Cancel" }
                    }
                }
            }
        };
        return user.render_page("Leases", NavigationArea::Cluster, &content);
    }

    let lease_or_prefix = form.get("end");
    let response = if lease_or_prefix.ends_with('/') {
        let path = format!(
            "sys/leases/revoke-prefix/{}",
            lease_or_prefix.trim_end_matches('/')
        );
        user.post(&path, &json!({ "sync": true })).await
    } else {
        let body = json!({ "lease_id": lease_or_prefix, "sync": true });
        user.post("sys/leases/revoke", &body).await
    };
    user.require_success(response)?;

    let ancestors = ancestor_links(lease_or_prefix);
    let redirect_url = ancestors
        .last()
        .map_or("/ui/cluster/leases", |(_, url)| url);
    Ok(Redirect::to(redirect_url).into_response())
}

fn last_segment(path: &str) -> &str {
    let path = path.trim_end_matches('/');
    path.rsplit('/').next().unwrap_or(path)
}

/// The name and URL of each prefix above `path`.
fn ancestor_links(path: &str) -> Vec<(String, String)> {
    let path = path.trim_end_matches('/');
    if path.is_empty() {
        return Vec::new();
    }
    let mut ancestors = vec![("Leases".to_owned(), "/ui/cluster/leases".to_owned())];
    let folders = path.match_indices('/');
    ancestors.extend(folders.filter_map(|(end, _)| {
        let folder = path.get(..=end)?;
        Some((last_segment(folder).to_owned(), leases_url(folder)))
    }));
    ancestors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_prefix_above_a_path_gets_a_link() {
        let names = |path| ancestor_links(path).into_iter().map(|(name, _)| name);
        assert_eq!(names("").count(), 0);
        assert_eq!(names("db/").collect::<Vec<_>>(), ["Leases"]);
        let found = ancestor_links("db/creds/x");
        assert_eq!(found[2].0, "creds");
        assert_eq!(found[2].1, "/ui/cluster/leases?at=db%2Fcreds%2F");
    }
}
