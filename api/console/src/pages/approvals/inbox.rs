//! The open requests that the user has made or may approve.

use maud::{Html, html};
use serde_json::json;
use strongroom_responses::control_groups::{ControlGroupInbox, ControlGroupRequest};

use crate::{
    layout::{
        page::{self, NavigationArea, Severity},
        text,
    },
    request::{
        page_frame::APPROVALS_URL,
        page_result::{EarlyResponse, PageResult},
        params::QueryParams,
        user::ConsoleUser,
    },
};

const REQUESTS_PER_PAGE: usize = 100;

/// The requests after the accessor `after`, or only the one with `accessor` if that is not empty.
async fn load_requests(
    user: &ConsoleUser,
    after: &str,
    accessor: &str,
) -> Result<ControlGroupInbox, EarlyResponse> {
    let mut inbox = ControlGroupInbox::default();
    if accessor.is_empty() {
        let limit = REQUESTS_PER_PAGE.to_string();
        let range = [("limit", limit.as_str()), ("after", after)];
        let response = user
            .list_with_query("sys/control-group/requests/", &range)
            .await;
        if response.status != 404 {
            inbox = user.require_success(response)?.parse_data()?;
        }
    } else {
        let body = json!({ "accessor": accessor });
        let response = user.post("sys/control-group/request", &body).await;
        let request = user.require_success(response)?.parse_data()?;
        inbox.key_info.insert(accessor.to_owned(), request);
    }
    Ok(inbox)
}

/// Shows a page of the inbox, or one request.
pub(crate) async fn show_inbox(user: ConsoleUser, QueryParams(query): QueryParams) -> PageResult {
    let inbox = load_requests(&user, query.get("after"), query.get("accessor")).await?;
    let mut requests: Vec<_> = inbox.key_info.iter().collect();
    requests.sort_by_key(|(_, request)| {
        (
            !request.can_authorize,
            text::parse_unix_ms(&request.creation_time),
        )
    });

    let content = html! {
        div.page-header {
            div {
                h1 { "Approvals" }
                p.muted { "Requests that a control group holds until other people approve them." }
            }
        }
        (render_notice(query.get("done")))
        @if requests.is_empty() { p { "There are no open requests from you or for your groups." } }
        @for (accessor, request) in requests {
            article.card.narrow-form.gap-above {
                (render_request(accessor, request))
                (render_actions(accessor, request))
            }
        }
        @if let Some(last) = inbox.keys.get(REQUESTS_PER_PAGE - 1) {
            p.gap-above {
                a href=(text::with_query(APPROVALS_URL, &[("after", last)])) { "Next page" }
            }
        }
    };
    user.render_page("Approvals", NavigationArea::Approvals, &content)
}

fn render_notice(done: &str) -> Html {
    let text = match done {
        "requested" => {
            "Approval was requested. Tell an approver, and then complete the request here."
        }
        "approved" => "Your approval was recorded.",
        "withdrawn" => "The request was withdrawn.",
        _ => return html! {},
    };
    page::alert(Severity::Success, &html! { (text) })
}

fn render_request(accessor: &str, request: &ControlGroupRequest) -> Html {
    html! {
        h2 { span.mono { (request.request_operation) " " (request.request_path) } }
        dl.properties {
            dt { "Requester" }
            dd { (request.request_entity.name) @if request.is_own { " (you)" } }
            @if !request.requester_aliases.is_empty() {
                dt { "Logs in as" }
                dd { @for alias in &request.requester_aliases { div { (alias) } } }
            }
            dt { "Status" }
            dd {
                @if request.approved {
                    span.badge.success { "Approved" }
                } @else {
                    span.badge.warning { "Awaiting approval" }
                }
            }
            @if request.is_abridged {
                dt { "Parameters" }
                dd {
                    a href=(text::with_query(APPROVALS_URL, &[("accessor", accessor)])) {
                        "Review the parameters"
                    }
                }
            } @else if !request.request_fields.is_empty() {
                dt { "Parameters" }
                dd { ul { @for name in &request.request_fields { (render_field(request, name)) } } }
            }
            dt { "Approvals" }
            dd {
                @for factor in &request.factors {
                    @let groups = [&factor.group_names[..], &factor.group_ids[..]].concat();
                    div {
                        (factor.approvals_given) " of " (factor.approvals_required) " from "
                        (groups.join(" or "))
                    }
                }
            }
            @if !request.authorizations.is_empty() {
                dt { "Approved by" }
                dd { @for approver in &request.authorizations { div { (approver.entity_name) } } }
            }
            dt { "Requested" } dd { (text::render_time(&request.creation_time)) }
            dt { "Expires" } dd { (text::render_time(&request.expire_time)) }
            dt { "Accessor" } dd { span.mono data-copy { (accessor) } }
        }
    }
}

fn render_field(request: &ControlGroupRequest, name: &str) -> Html {
    html! {
        li {
            span.mono { (name) } ": "
            @if let Some(value) = request.request_data.get(name) {
                div.mono.multiline { (text::format_value(value)) }
            } @else {
                span.muted { "value hidden" }
            }
        }
    }
}

fn render_actions(accessor: &str, request: &ControlGroupRequest) -> Html {
    html! {
        form method="post" action=(APPROVALS_URL) {
            input type="hidden" name="accessor" value=(accessor);
            div.actions.gap-above {
                @if request.can_authorize && !request.is_abridged {
                    button.button.primary name="do" value="approve" { "Approve" }
                }
                @if request.is_own && request.approved {
                    button.button.primary name="do" value="complete" { "Complete request" }
                }
                @if request.is_own { button.button name="do" value="withdraw" { "Withdraw" } }
            }
        }
    }
}
