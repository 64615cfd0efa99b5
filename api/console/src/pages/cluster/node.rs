//! A node's part in the cluster, and changing it. Each button says before what will happen.

use axum::{
    extract::Path,
    response::{IntoResponse as _, Redirect},
};
use maud::{Markup, html};
use serde_json::json;

use super::health::Health;
use crate::{
    layout::{
        page::{self, Area, Mood},
        text::encoded,
    },
    request::{form::Form, outcome::Outcome, user::User},
};

/// What can be done: the form's word, the button, and what happens.
type Act = (&'static str, &'static str, &'static str);

const TRANSFER_LEADERSHIP: Act = (
    "hand-over",
    "Step down",
    "Transfers leadership to another node. Requests are delayed briefly and do not fail. Do this before you stop the node.",
);
const LEAD: Act = (
    "lead",
    "Make leader",
    "Transfers leadership to this node. Requests are delayed briefly and do not fail.",
);
const DEMOTE: Act = (
    "demote",
    "Demote to non-voter",
    "The node keeps replicating data and serving reads, but does not count toward quorum.",
);
const PROMOTE: Act = (
    "promote",
    "Promote to voter",
    "The node counts toward quorum and can become the leader.",
);
const REMOVE: Act = (
    "remove",
    "Remove from the cluster",
    "Removes the node permanently. To rejoin, it must start with an empty data directory. The request is rejected if too few voters would remain.",
);

pub(crate) async fn show(user: User, Path(name): Path<String>) -> Outcome {
    shown(&user, &name, None).await
}

async fn shown(user: &User, name: &str, refused: Option<&str>) -> Outcome {
    let health = Health::of(user).await?;
    let Some(node) = health.nodes.get(name) else {
        return Ok(page::missing().await.into_response());
    };
    let acts = match (node.leads(), node.votes()) {
        (true, _) => vec![TRANSFER_LEADERSHIP, REMOVE],
        (false, true) => vec![LEAD, DEMOTE, REMOVE],
        (false, false) => vec![PROMOTE, REMOVE],
    };
    let may: Vec<_> = {
        let paths = acts.iter().map(|(act, ..)| target(act, name).0);
        let paths: Vec<_> = paths.collect();
        let rights = user.rights_at(&paths).await;
        acts.into_iter()
            .filter(|(act, ..)| rights.may_write(target(act, name).0))
            .collect()
    };
    let check = user.get(&format!("sys/nodes/{name}/restart-check")).await;
    let content = html! {
        (super::tabs(user, "Health"))
        div.head { div { (page::breadcrumb(&[("Nodes".to_owned(), "/ui/cluster".to_owned())], name)) p.soft { (node.part()) } } }
        @if let Some(why) = refused { (page::alert(Mood::Act, &html! { b { "Request failed. " } (why) })) }
        @match check.status {
            200 => (page::alert(Mood::Sound, &html! { b { "It is safe to restart " (name) " now. " } "This was checked when the page was loaded." })),
            403 => {},
            _ => (page::alert(Mood::Look, &html! { b { "Not safe to restart. " } (check.why()) })),
        }
        @if may.is_empty() { p { "Your policies do not allow changing this node’s role." } }
        @for act in may { (form(name, act)) }
    };
    user.page(name, Area::Cluster, &content)
}

fn form(name: &str, (act, label, text): Act) -> Markup {
    html! {
        form.choice method="post" action={ "/ui/cluster/nodes/" (encoded(name)) } {
            p {
                (text)
                @if act == "remove" { label.tick.after { input type="checkbox" name="sure" required; span { "Yes, remove " (name) " permanently." } } }
            }
            button class=(if act == "remove" { "button danger" } else { "button" }) name="do" value=(act) { (label) }
        }
    }
}

/// Where the API has it, and what it is told.
fn target(act: &str, name: &str) -> (&'static str, serde_json::Value) {
    let server = json!({ "server_id": name });
    match act {
        "hand-over" => ("sys/step-down", json!({})),
        "lead" => ("sys/step-down", json!({ "to": name })),
        "demote" => ("sys/storage/raft/demote", server),
        "promote" => ("sys/storage/raft/promote", server),
        _ => ("sys/storage/raft/remove-peer", server),
    }
}

pub(crate) async fn change(user: User, Path(name): Path<String>, Form(form): Form) -> Outcome {
    let known = [TRANSFER_LEADERSHIP, LEAD, DEMOTE, PROMOTE, REMOVE];
    let Some((act, ..)) = known.into_iter().find(|(act, ..)| *act == form.get("do")) else {
        return shown(&user, &name, None).await;
    };
    let (path, body) = target(act, &name);
    let said = user.post(path, &body).await;
    if !said.is_ok() {
        return shown(&user, &name, Some(&said.why())).await;
    }
    Ok(Redirect::to("/ui/cluster").into_response())
}
