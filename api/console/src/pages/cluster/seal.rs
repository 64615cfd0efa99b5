//! Seals one node, which the user has named and confirmed.

use maud::{Html, html};
use serde_json::json;

use super::health::ClusterHealthView;
use crate::{
    layout::{
        page::{self, NavigationArea, Severity},
        text::with_query,
    },
    request::{
        form::FormBody, page_frame::SEAL_URL, page_result::PageResult, params::QueryParams,
        user::ConsoleUser,
    },
};

pub(super) fn confirmation_url(name: &str) -> String {
    with_query(SEAL_URL, &[("node", name)])
}

pub(super) async fn may_seal(user: &ConsoleUser, name: &str) -> bool {
    let node_path = format!("sys/seal/{name}");
    let paths = ["sys/seal", node_path.as_str()];
    let capabilities = user.capabilities_at(&paths).await;
    paths
        .iter()
        .all(|path| capabilities.allows("update", path) && capabilities.allows("sudo", path))
}

/// Asks for the node, and then for confirmation.
pub(crate) async fn show_seal(user: ConsoleUser, QueryParams(query): QueryParams) -> PageResult {
    render_form(&user, query.get_non_empty("node"), None).await
}

pub(crate) async fn seal_node(user: ConsoleUser, FormBody(form): FormBody) -> PageResult {
    // Without a name, the path would be that of whichever node serves this request.
    let Some(name) = form.get_non_empty("node") else {
        return render_form(&user, None, None).await;
    };
    let health = load_health(&user).await;
    let response = user.post(&format!("sys/seal/{name}"), &json!({})).await;
    if !response.is_ok() {
        return render_form(&user, Some(name), Some(&response.error_message())).await;
    }
    // No redirect and no further request: this may be the sealed node.
    let content = html! {
        p { "No other node was sealed. " (unseal_instruction(&health)) }
        div.actions.gap-above { a.button href="/ui/cluster" { "Show the cluster’s health" } }
    };
    render_card(&user, &format!("{name} is sealed"), &content)
}

/// Empty if it cannot be read, which must not prevent sealing.
async fn load_health(user: &ConsoleUser) -> ClusterHealthView {
    ClusterHealthView::load(user).await.unwrap_or_default()
}

async fn render_form(user: &ConsoleUser, name: Option<&str>, error: Option<&str>) -> PageResult {
    let health = load_health(user).await;
    let Some(name) = name else {
        return render_card(user, "Seal a node", &render_node_choice(&health));
    };
    let content = html! {
        (page::error_alert("Request failed.", error))
        p.gap-above {
            (name) " discards its keys and stops serving requests. " (unseal_instruction(&health))
        }
        (render_consequence(&health, name))
        form.actions.gap-above method="post" action=(SEAL_URL) {
            button.button.danger name="node" value=(name) { "Seal " (name) }
            a.button href="/ui/cluster" { "Cancel" }
        }
    };
    render_card(user, &format!("Seal {name}?"), &content)
}

fn render_card(user: &ConsoleUser, title: &str, content: &Html) -> PageResult {
    let card = html! { div.card.narrow { h1 { (title) } (content) } };
    user.render_page(title, NavigationArea::Cluster, &card)
}

fn render_node_choice(health: &ClusterHealthView) -> Html {
    html! {
        p { "Sealing affects one node. Choose it, and confirm on the next page." }
        @if health.nodes.is_empty() {
            form.inline.gap-above method="get" action=(SEAL_URL) {
                div {
                    label for="node" { "Node ID" }
                    input #node name="node" required autocapitalize="none" spellcheck="false";
                }
                button.button { "Continue" }
            }
        } @else {
            div.actions.gap-above {
                @for name in health.nodes.keys() { a.button href=(confirmation_url(name)) { (name) } }
            }
        }
    }
}

pub(super) fn unseal_instruction(health: &ClusterHealthView) -> &'static str {
    match health.seal_type.as_str() {
        "shamir" => "To unseal it, enter the unseal keys at its own address.",
        "" => "To unseal it, restart it or, with a Shamir seal, enter the unseal keys.",
        _ => "It stays sealed until you restart it.",
    }
}

fn render_consequence(health: &ClusterHealthView, name: &str) -> Html {
    let (severity, summary, details) = match health.keeps_quorum_without(name) {
        Some(true) => (
            Severity::Warning,
            "This does not seal the cluster.",
            "The other nodes keep a quorum and continue to serve all secrets.",
        ),
        Some(false) => (
            Severity::Error,
            "The cluster loses its quorum.",
            "Clients and this console stop working. Any other unsealed node keeps its keys and \
             serves stale reads, until you run `strongroom operator seal` at its own address.",
        ),
        None => (
            Severity::Warning,
            "Only this node is sealed.",
            "The console cannot tell whether the others keep a quorum.",
        ),
    };
    page::alert(
        severity,
        &html! { b { (summary) } " " (page::inline_code(details)) },
    )
}
