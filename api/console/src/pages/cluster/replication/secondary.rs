//! The page of a secondary. Nobody can log in there: the status is public, and each form takes a
//! token for its one request.

use axum::response::{IntoResponse as _, Redirect};
use http::{StatusCode, request::Parts};
use maud::{Html, html};
use strongroom_responses::replication::{DrMode, DrStatus};

use super::{
    PRIMARY_PAGE_URL, SECONDARY_PAGE_URL, STATUS_DISABLED_TEXT, STATUS_DISABLED_TITLE, TITLE,
    action::{CLUSTER_ADDRESS_FIELD, DrAction, DrField, DrFieldKind},
    status,
};
use crate::{
    client::{
        api::{ApiMethod, ApiResponse, ConsoleApi},
        calls, replication,
    },
    layout::page,
    request::{
        form::FormBody,
        namespace::root_namespace_api,
        page_result::{EarlyResponse, PageResult},
        params::{FormParams, QueryParams},
    },
};

/// The status text in the page's top bar.
const TOP_BAR_STATUS: &str = "DR secondary";

const OPERATION_TOKEN: DrField = DrField {
    name: "dr_operation_token",
    label: "DR operation token",
    hint: "Generate one with `strongroom operator generate-root -dr-token`, or use a batch token \
           of the primary whose policy allows this operation. The console does not store it.",
    kind: DrFieldKind::Token,
    is_required: true,
};

const PROMOTE: DrAction = DrAction {
    name: "promote",
    path: "sys/replication/dr/secondary/promote",
    label: "Promote to primary",
    effect: "The cluster starts serving clients. A primary that can be reached first stops \
             serving, and sends its last writes. Otherwise those are lost, and it may keep \
             accepting writes.",
    fields: &[
        OPERATION_TOKEN,
        CLUSTER_ADDRESS_FIELD,
        DrField {
            name: "force",
            label: "Force the promotion",
            hint: "Promotes without waiting for the primary’s last writes, and even if another \
                   cluster has already been promoted. Writes that this cluster lacks are lost.",
            kind: DrFieldKind::Checkbox,
            is_required: false,
        },
    ],
    confirmation: Some("Yes, make this cluster the primary."),
};
const UPDATE_PRIMARY: DrAction = DrAction {
    name: "update-primary",
    path: "sys/replication/dr/secondary/update-primary",
    label: "Update primary",
    effect: "Connects to a new primary, or to other addresses of the current one. Writes that only \
             this cluster has are replaced, after its leader has saved a snapshot in `replaced/` \
             in its data directory.",
    fields: &[
        OPERATION_TOKEN,
        DrField {
            name: "token",
            label: "Activation token",
            hint: "Issue it on the new primary. Leave empty to change only the addresses.",
            kind: DrFieldKind::Token,
            is_required: false,
        },
        DrField {
            name: "update_primary_addrs",
            label: "Cluster addresses of the primary (optional)",
            hint: "As `host:port`, separated by commas.",
            kind: DrFieldKind::List,
            is_required: false,
        },
    ],
    confirmation: Some("Yes, replicate from that primary."),
};

const ACTIONS: &[&DrAction] = &[&PROMOTE, &UPDATE_PRIMARY];

/// Reads the replication status, or fails with a page that says why there is none. Returns `None`
/// if the node does not know it.
async fn require_status(api: &dyn ConsoleApi) -> Result<Option<DrStatus>, EarlyResponse> {
    let response = replication::status(api).await;
    if replication::is_status_disabled(&response) {
        let content = page::message_page(STATUS_DISABLED_TITLE, STATUS_DISABLED_TEXT);
        return Err(EarlyResponse::new((StatusCode::NOT_FOUND, content)));
    }
    if !response.is_ok() {
        return Err(EarlyResponse::new(page::unavailable_page(&response)));
    }
    Ok(response.parse_data().ok())
}

/// `/ui/replication`
pub(crate) async fn show_secondary(QueryParams(query): QueryParams, parts: Parts) -> PageResult {
    let api = root_namespace_api(&parts)?;
    let Some(dr) = require_status(&*api).await? else {
        let text = "This node is sealed, or is switching to a full copy from its primary. Reload \
                    the page in a moment, or go to the home page for the seal status.";
        return Ok(page::message_page(status::UNKNOWN_TITLE, text).into_response());
    };
    if dr.mode != DrMode::Secondary {
        return Ok(Redirect::to(PRIMARY_PAGE_URL).into_response());
    }

    if let Some(action) = DrAction::find_requested(ACTIONS, &query) {
        return Ok(render_form(action, &dr, &FormParams::default(), None).into_response());
    }

    let content = html! {
        (status::render_summary(&dr, api.now_ms()))
        (status::render_peers(&dr, status::PeerAction::None))
        div.columns.equal.gap-above {
            (status::render_details(&dr))
            section {
                h2 { "No login on a secondary" }
                p {
                    "This cluster holds a copy of the primary’s data and serves no clients until \
                     it is promoted. To work with secrets, log in on the primary."
                }
                p.gap-above {
                    "To check this cluster’s own continuous backup, read "
                    code { "sys/storage/raft/backup/status" } " with a DR operation token."
                }
                p.gap-above { a.button href=(SECONDARY_PAGE_URL) { "Refresh status" } }
            }
        }
        section {
            h2 { "Actions" } @for action in ACTIONS { (action.render_link(SECONDARY_PAGE_URL)) }
        }
    };
    Ok(page::unauthenticated_page(TITLE, TOP_BAR_STATUS, &content).into_response())
}

/// Renders the page of one operation. `dr` is the replication status, and `rejection` the error
/// response of a failed attempt.
fn render_form(
    action: &DrAction,
    dr: &DrStatus,
    params: &FormParams,
    rejection: Option<&ApiResponse>,
) -> Html {
    let notice = html! { @if action.name == PROMOTE.name { (status::render_promotion_loss(dr)) } };
    let content = action.render_form(SECONDARY_PAGE_URL, params, rejection, &notice);
    page::unauthenticated_page(action.label, TOP_BAR_STATUS, &content)
}

/// Runs an operation with the token in the form.
pub(crate) async fn submit_secondary(parts: Parts, FormBody(params): FormBody) -> PageResult {
    let api = root_namespace_api(&parts)?;
    let Some(action) = DrAction::find_requested(ACTIONS, &params) else {
        return Ok(Redirect::to(SECONDARY_PAGE_URL).into_response());
    };
    let dr = require_status(&*api).await?;
    let Some(dr) = dr.filter(|dr| dr.mode == DrMode::Secondary) else {
        let text =
            "The cluster has been promoted, or this node is sealed. This request changed nothing.";
        let content = page::message_page("This node is not serving as a DR secondary", text);
        return Ok((StatusCode::CONFLICT, content).into_response());
    };

    let response = match action.request_body(&params) {
        Ok(body) => calls::send(&*api, None, ApiMethod::Post, action.path, Some(&body)).await,
        Err(rejection) => rejection,
    };
    if !response.is_ok() {
        let content = render_form(action, &dr, &params, Some(&response));
        return Ok((page::error_status(&response), content).into_response());
    }
    if action.name != PROMOTE.name {
        return Ok(Redirect::to(SECONDARY_PAGE_URL).into_response());
    }

    let content = html! {
        div.card.narrow {
            h1 { "This cluster is the primary" }
            p {
                "Direct clients to this cluster. It has no secondary yet: log in as on the former \
                 primary, and issue an activation token for each other cluster."
            }
            (page::warnings(&response.body))
            p.gap-above { a.button.primary href=(PRIMARY_PAGE_URL) { "Continue" } }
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
        let (_, page, _) = send_as_browser(secondary(), "GET", SECONDARY_PAGE_URL, "").await;
        assert!(page.contains("&lt;i&gt;refused") && page.contains("&lt;i&gt;east"));
        assert!(!page.contains("<i>"));
    }

    #[tokio::test]
    async fn a_sealed_node_says_that_the_status_is_unknown() {
        let status = json!({ "data": { "mode": "unknown" } });
        let api = MockConsoleApi::default().with_response(
            ApiMethod::Get,
            "sys/replication/dr/status",
            status,
        );
        let (_, page, _) = send_as_browser(api, "GET", SECONDARY_PAGE_URL, "").await;
        assert!(page.contains(status::UNKNOWN_TITLE), "{page}");
    }

    #[tokio::test]
    async fn a_refused_form_keeps_addresses_but_no_tokens() {
        let form = "do=update-primary&sure=on&dr_operation_token=SECRET1&token=SECRET2&update_primary_addrs=a:1,+b:2";
        let (response, page, api) =
            send_as_browser(secondary(), "POST", SECONDARY_PAGE_URL, form).await;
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
