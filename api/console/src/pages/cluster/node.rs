//! The page of one node: its role in the cluster, and actions that change it. Each button describes
//! its effect.

use axum::{
    extract::Path,
    response::{IntoResponse as _, Redirect},
};
use maud::{Html, html};
use serde_json::json;

use super::{health::ClusterHealthView, seal};
use crate::{
    layout::{
        page::{self, NavigationArea, Severity},
        text::percent_encode_path,
    },
    request::{form::FormBody, page_result::PageResult, user::ConsoleUser},
};

/// A button that changes a node's role.
#[derive(Clone, Copy)]
struct NodeAction {
    /// The value of `do` in the form.
    name: &'static str,
    label: &'static str,
    description: &'static str,
}

const STEP_DOWN: NodeAction = NodeAction {
    // The form action for a step-down.
    name: "hand-over",
    label: "Step down",
    description: "Transfers leadership to another node. Requests are delayed briefly and do not \
                  fail. Do this before you stop the node.",
};
const MAKE_LEADER: NodeAction = NodeAction {
    name: "lead",
    label: "Make leader",
    description: "Transfers leadership to this node. Requests are delayed briefly and do not fail.",
};
const DEMOTE: NodeAction = NodeAction {
    name: "demote",
    label: "Demote to non-voter",
    description: "The node keeps replicating data and serving reads, but does not count toward \
                  quorum.",
};
const PROMOTE: NodeAction = NodeAction {
    name: "promote",
    label: "Promote to voter",
    description: "The node counts toward quorum and can become the leader.",
};
const REMOVE: NodeAction = NodeAction {
    name: "remove",
    label: "Remove from the cluster",
    description: "Removes the node permanently. To rejoin, it must start with an empty data \
                  directory. The request is rejected if too few voters would remain.",
};

pub(crate) async fn show_node(user: ConsoleUser, Path(name): Path<String>) -> PageResult {
    render_page(&user, &name, None).await
}

async fn render_page(user: &ConsoleUser, name: &str, error: Option<&str>) -> PageResult {
    let health = ClusterHealthView::load(user).await?;
    let Some(node) = health.nodes.get(name) else {
        return Ok(page::not_found().await.into_response());
    };

    let actions = match (node.is_leader(), node.is_voter()) {
        (_, true) if node.is_sealed() => vec![DEMOTE, REMOVE],
        (_, false) if node.is_sealed() => vec![REMOVE],
        (true, _) => vec![STEP_DOWN, REMOVE],
        (false, true) => vec![MAKE_LEADER, DEMOTE, REMOVE],
        (false, false) => vec![PROMOTE, REMOVE],
    };
    let allowed_actions: Vec<_> = {
        let paths = actions
            .iter()
            .map(|action| action_request(action.name, name).0);
        let paths: Vec<_> = paths.collect();
        let capabilities = user.capabilities_at(&paths).await;
        actions
            .into_iter()
            .filter(|action| capabilities.allows_write(action_request(action.name, name).0))
            .collect()
    };

    let may_seal = !node.is_sealed() && seal::may_seal(user, name).await;
    let restart_check = user.get(&format!("sys/nodes/{name}/restart-check")).await;
    let content = html! {
        (super::render_cluster_tabs(user, "Health"))
        div.page-header {
            div {
                (page::breadcrumb(&[("Nodes".to_owned(), "/ui/cluster".to_owned())], name))
                p.muted { (node.role_label()) }
            }
        }
        (page::error_alert("Request failed.", error))
        @match restart_check.status {
            _ if node.is_sealed() => {
                (page::alert(Severity::Warning, &html! { (seal::unseal_instruction(&health)) }))
            }
            200 => {
                (page::alert(Severity::Success, &html! {
                    b { "It is safe to restart " (name) " now. " }
                    "This was checked when the page was loaded."
                }))
            }
            403 => {},
            _ => {
                (page::alert(Severity::Warning, &html! {
                    b { "Not safe to restart. " }
                    (restart_check.error_message())
                }))
            }
        }
        @if allowed_actions.is_empty() {
            p { "Your policies do not allow changing this node’s role." }
        }
        @for action in allowed_actions { (render_action_form(name, action)) }
        @if may_seal {
            div.action-row {
                p { "The node discards its keys and stops serving requests. No other node is sealed." }
                a.button.danger href=(seal::confirmation_url(name)) { "Seal " (name) }
            }
        }
    };
    user.render_page(name, NavigationArea::Cluster, &content)
}

fn render_action_form(name: &str, action: NodeAction) -> Html {
    let is_removal = action.name == REMOVE.name;
    html! {
        form.action-row method="post" action={ "/ui/cluster/nodes/" (percent_encode_path(name)) } {
            p {
                (action.description)
                @if is_removal {
                    label.checkbox.gap-above {
                        input type="checkbox" name="sure" required;
                        span { "Yes, remove " (name) " permanently." }
                    }
                }
            }
            button class=(if is_removal { "button danger" } else { "button" }) name="do"
                value=(action.name)
            {
                (action.label)
            }
        }
    }
}

/// The API path and request body of an action on the node `name`.
fn action_request(action: &str, name: &str) -> (&'static str, serde_json::Value) {
    let server = json!({ "server_id": name });
    match action {
        "hand-over" => ("sys/step-down", json!({})),
        "lead" => ("sys/step-down", json!({ "to": name })),
        "demote" => ("sys/storage/raft/demote", server),
        "promote" => ("sys/storage/raft/promote", server),
        _ => ("sys/storage/raft/remove-peer", server),
    }
}

pub(crate) async fn change_node(
    user: ConsoleUser,
    Path(name): Path<String>,
    FormBody(form): FormBody,
) -> PageResult {
    let actions = [STEP_DOWN, MAKE_LEADER, DEMOTE, PROMOTE, REMOVE];
    let Some(action) = actions
        .into_iter()
        .find(|action| action.name == form.get("do"))
    else {
        return render_page(&user, &name, None).await;
    };
    if action.name == REMOVE.name && !form.has("sure") {
        let error = "Select the checkbox to confirm the removal.";
        return render_page(&user, &name, Some(error)).await;
    }

    let (path, body) = action_request(action.name, &name);
    let response = user.post(path, &body).await;
    if !response.is_ok() {
        return render_page(&user, &name, Some(&response.error_message())).await;
    }
    Ok(Redirect::to("/ui/cluster").into_response())
}
