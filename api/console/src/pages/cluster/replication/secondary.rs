//! The page of a secondary. Nobody can log in there: the status is public, and each form takes a
//! token for its one request.

use axum::response::{IntoResponse as _, Redirect, Response};
use http::{StatusCode, request::Parts};
use maud::{Markup, html};

use super::{
    ADDRESS, SECONDARY_ADDRESS, TITLE, WITHHELD,
    action::{Action, CLUSTER_ADDRESS, Field, Kind},
    status,
};
use crate::{
    client::{
        api::{ApiMethod, ApiResponse},
        calls, replication,
    },
    layout::page,
    request::{
        form::FormBody,
        namespace::root_namespace_api,
        page_result::PageResult,
        params::{FormParams, QueryParams},
    },
};

/// The status text in the page's top bar.
const STANDING: &str = "DR secondary";

const OPERATION_TOKEN: Field = Field {
    name: "dr_operation_token",
    label: "DR operation token",
    hint: "Generate one with `strongroom operator generate-root -dr-token`, or use a batch token \
           of the primary whose policy allows this operation. The console does not store it.",
    kind: Kind::Token,
    is_required: true,
};

const PROMOTE: Action = Action {
    name: "promote",
    path: "sys/replication/dr/secondary/promote",
    label: "Promote to primary",
    effect: "The cluster starts serving clients. A primary that can be reached first stops \
             serving, and sends its last writes. Otherwise those are lost, and it may keep \
             accepting writes.",
    fields: &[
        OPERATION_TOKEN,
        CLUSTER_ADDRESS,
        Field {
            name: "force",
            label: "Force the promotion",
            hint: "Promotes without waiting for the primary’s last writes, and even if another \
                   cluster has already been promoted. Writes that this cluster lacks are lost.",
            kind: Kind::Checkbox,
            is_required: false,
        },
    ],
    confirmation: Some("Yes, make this cluster the primary."),
};
const UPDATE_PRIMARY: Action = Action {
    name: "update-primary",
    path: "sys/replication/dr/secondary/update-primary",
    label: "Update primary",
    effect: "Connects to a new primary, or to other addresses of the current one. Writes that only \
             this cluster has are replaced, after its leader has saved a snapshot in `replaced/` \
             in its data directory.",
    fields: &[
        OPERATION_TOKEN,
        Field {
            name: "token",
            label: "Activation token",
            hint: "Issue it on the new primary. Leave empty to change only the addresses.",
            kind: Kind::Token,
            is_required: false,
        },
        Field {
            name: "update_primary_addrs",
            label: "Cluster addresses of the primary (optional)",
            hint: "As `host:port`, separated by commas.",
            kind: Kind::List,
            is_required: false,
        },
    ],
    confirmation: Some("Yes, replicate from that primary."),
};

const ACTIONS: &[&Action] = &[&PROMOTE, &UPDATE_PRIMARY];

/// The page for a failed request for the replication status.
fn without_status(dr: &ApiResponse) -> Response {
    if replication::is_withheld(dr) {
        let (title, text) = WITHHELD;
        return (StatusCode::NOT_FOUND, page::message_page(title, text)).into_response();
    }
    page::unavailable_page(dr)
}

/// `/ui/replication`
pub(crate) async fn show(QueryParams(query): QueryParams, parts: Parts) -> PageResult {
    let api = root_namespace_api(&parts)?;
    let dr = replication::status(&*api).await;
    if !dr.is_ok() {
        return Ok(without_status(&dr));
    }
    if dr.data_field("mode") == "unknown" {
        let text = "This node is sealed, or is switching to a full copy from its primary. Reload \
                    the page in a moment, or go to the home page for the seal status.";
        return Ok(page::message_page("The replication status is unknown", text).into_response());
    }
    if !replication::is_secondary(&dr) {
        return Ok(Redirect::to(ADDRESS).into_response());
    }

    if let Some(action) = Action::chosen(ACTIONS, &query) {
        return Ok(form(action, &dr, &FormParams::default(), None).into_response());
    }

    let content = html! {
        (status::summary(&dr, api.now_ms()))
        (status::peers(&dr, false))
        div.split.even.after {
            (status::facts(&dr))
            section {
                h2 { "No login on a secondary" }
                p {
                    "This cluster holds a copy of the primary’s data and serves no clients until \
                     it is promoted. To work with secrets, log in on the primary."
                }
                p.after {
                    "To check this cluster’s own continuous backup, read "
                    code { "sys/storage/raft/backup/status" } " with a DR operation token."
                }
                p.after { a.button href=(SECONDARY_ADDRESS) { "Refresh status" } }
            }
        }
        section { h2 { "Actions" } @for action in ACTIONS { (action.offer(SECONDARY_ADDRESS)) } }
    };
    Ok(page::unauthenticated_page(TITLE, STANDING, &content).into_response())
}

/// Renders the page of one operation. `dr` is the replication status, and `refused` the error
/// response of a failed attempt.
fn form(
    action: &Action,
    dr: &ApiResponse,
    given: &FormParams,
    refused: Option<&ApiResponse>,
) -> Markup {
    let notice = html! { @if action.name == PROMOTE.name { (status::loss(dr)) } };
    let content = action.form(SECONDARY_ADDRESS, given, refused, &notice);
    page::unauthenticated_page(action.label, STANDING, &content)
}

/// Runs an operation with the token in the form.
pub(crate) async fn change(parts: Parts, FormBody(given): FormBody) -> PageResult {
    let api = root_namespace_api(&parts)?;
    let Some(action) = Action::chosen(ACTIONS, &given) else {
        return Ok(Redirect::to(SECONDARY_ADDRESS).into_response());
    };
    let dr = replication::status(&*api).await;
    if !dr.is_ok() {
        return Ok(without_status(&dr));
    }
    if !replication::is_secondary(&dr) {
        let text =
            "The cluster has been promoted, or this node is sealed. This request changed nothing.";
        let content = page::message_page("This node is not serving as a DR secondary", text);
        return Ok((StatusCode::CONFLICT, content).into_response());
    }

    let said = match action.body(&given) {
        Ok(body) => calls::send(&*api, None, ApiMethod::Post, action.path, Some(&body)).await,
        Err(refused) => refused,
    };
    if !said.is_ok() {
        let content = form(action, &dr, &given, Some(&said));
        return Ok((page::error_status(&said), content).into_response());
    }
    if action.name != PROMOTE.name {
        return Ok(Redirect::to(SECONDARY_ADDRESS).into_response());
    }

    let content = html! {
        div.card.narrow {
            h1 { "This cluster is the primary" }
            p {
                "Direct clients to this cluster. It has no secondary yet: log in as on the former \
                 primary, and issue an activation token for each other cluster."
            }
            (page::warnings(&said.body))
            p.after { a.button.main href=(ADDRESS) { "Continue" } }
        }
    };
    Ok(page::unauthenticated_page(TITLE, "", &content).into_response())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{MockConsoleApi, send_as_browser};

    fn secondary() -> MockConsoleApi {
        let status = json!({
            "data": {
                "mode": "secondary",
                "last_error": "<i>refused",
                "primaries": [{ "api_address": "<i>east" }],
            },
        });
        MockConsoleApi::default().with_response(ApiMethod::Get, "sys/replication/dr/status", status)
    }

    #[tokio::test]
    async fn text_from_the_primary_is_escaped() {
        let (_, page, _) = send_as_browser(secondary(), "GET", SECONDARY_ADDRESS, "").await;
        assert!(page.contains("&lt;i&gt;refused") && page.contains("&lt;i&gt;east"));
        assert!(!page.contains("<i>"));
    }

    #[tokio::test]
    async fn a_refused_form_keeps_addresses_but_no_tokens() {
        let form = "do=update-primary&sure=on&dr_operation_token=SECRET1&token=SECRET2&update_primary_addrs=a:1,+b:2";
        let (response, page, api) =
            send_as_browser(secondary(), "POST", SECONDARY_ADDRESS, form).await;
        assert_eq!(response.status(), StatusCode::FORBIDDEN);
        assert!(page.contains("a:1, b:2") && !page.contains("SECRET"));
        let sent = json!({
            "dr_operation_token": "SECRET1",
            "token": "SECRET2",
            "update_primary_addrs": ["a:1", "b:2"],
        });
        assert_eq!(api.requests.lock().unwrap().last().unwrap().2, sent);
    }
}
