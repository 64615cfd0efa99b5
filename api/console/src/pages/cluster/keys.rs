//! The seals and all keys: which there are, what old ones still protect, and replacing them.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use serde_json::{Value, json};

use crate::{
    client::api::{Said, at, text_at, texts},
    layout::{
        page::{self, Area, Mood, live_part},
        text,
    },
    pages::rotation::{ROTATE_SEAL, rotation_warning},
    request::{
        form::Form,
        outcome::{Outcome, Stop},
        user::User,
    },
};

const TITLE: &str = "HSM and keys";
const REWRAP: &str = "sys/sealwrap/rewrap";
/// The API's path, the button, and what happens.
const ACTS: [(&str, &str, &str); 4] = [
    (
        "sys/rotate",
        "Rotate the barrier key",
        "Generates a new barrier key. New values use it at once, and existing values are re-encrypted in the background. Clients are not affected.",
    ),
    (
        ROTATE_SEAL,
        "Rotate the seal key",
        "Generates a new seal key, which becomes active when every node can use it. The root key, the barrier key and the cluster CA are rotated with it.",
    ),
    (
        "sys/rotate/cluster-ca",
        "Rotate the cluster CA",
        "Replaces the CA that nodes use to authenticate each other. Existing connections stay open.",
    ),
    (
        REWRAP,
        "Rewrap now",
        "Scans all stored values, counts them by key, and re-encrypts those that an old key protects.",
    ),
];

/// `/ui/cluster/keys`
pub(crate) async fn keys(user: User) -> Outcome {
    let is_begun = user.uri.query() == Some("done");
    shown(&user, &html! { @if is_begun { (page::alert(Mood::Sound, &html! { "Started. The operation continues in the background." })) } }).await
}

/// Begins one of [`ACTS`], a rotation only after confirmation, or cancels a change of the seal key.
pub(crate) async fn change(user: User, Form(form): Form) -> Outcome {
    if form.get("do") == "cancel" {
        return cancel(&user).await;
    }
    let Some((path, label, text)) = ACTS.iter().find(|(path, ..)| *path == form.get("do")) else {
        return Ok(page::missing().await.into_response());
    };
    if let Some(warning) = rotation_warning(path).filter(|_| !form.has("sure")) {
        let content = html! {
            div.card.narrow {
                h1 { (label) "?" }
                p { (text) }
                (page::alert(Mood::Look, &html! { (warning) }))
                form method="post" action="/ui/cluster/keys" {
                    input type="hidden" name="sure" value="1";
                    div.actions.after {
                        button.button.danger name="do" value=(path) { "Rotate" }
                        a.button href="/ui/cluster/keys" { "Cancel" }
                    }
                }
            }
        };
        return user.page(TITLE, Area::Cluster, &content);
    }
    let said = user.post(path, &json!({})).await;
    if said.is_ok() {
        return Ok(Redirect::to("/ui/cluster/keys?done").into_response());
    }
    shown(&user, &refusal(&said)).await
}

/// Without a redirect, which would lose the warnings.
async fn cancel(user: &User) -> Outcome {
    let said = user.delete(ROTATE_SEAL).await;
    if !said.is_ok() {
        return shown(user, &refusal(&said)).await;
    }
    let notice = html! {
        (page::alert(Mood::Sound, &html! { "Any pending seal key rotation was canceled." }))
        (page::warnings(&said.body))
    };
    shown(user, &notice).await
}

fn refusal(said: &Said) -> Markup {
    page::alert(
        Mood::Act,
        &html! { b { "Request failed. " } (page::words(&said.why())) },
    )
}

async fn shown(user: &User, notice: &Markup) -> Outcome {
    let state = state(user).await?;
    let rights = user.rights_at(&ACTS.map(|(path, ..)| path)).await;
    let acts: Vec<_> = ACTS
        .iter()
        .filter(|(path, ..)| rights.may_write(path) && rights.may("sudo", path))
        .collect();
    let may_cancel = rights.may("delete", ROTATE_SEAL) && rights.may("sudo", ROTATE_SEAL);
    let content = html! {
        (super::tabs(user, TITLE))
        (notice)
        (live_part("keys", &state))
        @if !acts.is_empty() || may_cancel {
            section {
                h2 { "Key rotation" }
                @for (path, label, text) in acts {
                    form.choice method="post" action="/ui/cluster/keys" { p { (text) } button.button name="do" value=(path) { (label) } }
                }
                @if may_cancel {
                    form.choice method="post" action="/ui/cluster/keys" {
                        p { "Abandons a new seal key that is not active yet. The active key stays in use." }
                        button.button name="do" value="cancel" { "Cancel pending rotation" }
                    }
                }
            }
        }
    };
    user.page(TITLE, Area::Cluster, &content)
}

/// The live part.
pub(super) async fn state(user: &User) -> Result<Markup, Stop> {
    let (keys, seals) = tokio::join!(user.get(REWRAP), user.get("sys/seal-backend-status"));
    let keys = user.expect(keys)?;
    let heading = match (
        keys.field("fully_wrapped") == true,
        keys.field("is_running") == true,
    ) {
        (true, _) => "All data is encrypted with the current keys.",
        (false, true) => "Values are being re-encrypted.",
        (false, false) => "A key rotation is in progress.",
    };
    let is_prepared = rows(keys.field("seal_keys")).any(|key| at(key, "state") == "prepared");
    let behind = texts(keys.field("nodes_behind"));
    Ok(html! {
        div.head { div {
            h1 { (heading) }
            @if keys.field("fully_wrapped") != true { p { "Do not remove a seal until it has finished." } }
        } }
        (page::warnings(&seals.body))
        @if let Some(why) = keys.field("waits_for").as_str() { (page::alert(Mood::Look, &html! { b { (if is_prepared { "The new key is not active yet. " } else { "Not finished. " }) } (page::words(why)) })) }
        @if !behind.is_empty() { (page::alert(Mood::Look, &html! { b { "Nodes that still unseal with an old key: " } (behind.join(", ")) })) }
        @if let Some(time) = keys.field("break_glass_used").as_str() { (page::alert(Mood::Look, &html! { "The break-glass key was used on " (text::time(time)) "." })) }
        (seal_keys(&keys, &seals))
        div.split.even { (rewrap(&keys)) (barrier_keys(&keys)) }
    })
}

fn rows(value: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn number(of: &Value, name: &str) -> String {
    text::number(at(of, name).as_u64().unwrap_or_default())
}

fn seal_keys(keys: &Said, seals: &Said) -> Markup {
    let is_away = |name: &str| {
        rows(at(&seals.body, "backends"))
            .any(|seal| at(seal, "name") == name && at(seal, "healthy") == false)
    };
    html! {
        section #seal-keys {
            h2 { "Seal keys" }
            table {
                caption.unseen { "Seal keys, newest first" }
                thead { tr { th scope="col" { "Version" } th scope="col" { "Seal and label" } th scope="col" { "State" } th.num scope="col" { "Values" } } }
                tbody { @for key in rows(keys.field("seal_keys")).rev() { tr {
                    td { (at(key, "version")) }
                    td.path { (text_at(key, "seal")) " " span.soft { (text_at(key, "label")) } (verdict(key)) }
                    td { @match text_at(key, "state") {
                        _ if is_away(text_at(key, "seal")) => b.look { "Unavailable" },
                        "active" => b.sound { "Active" },
                        "prepared" => b.look { "Prepared" },
                        _ => "Decrypt only",
                    } }
                    td.num { @if at(key, "values").is_null() { span.soft { "not counted" } } @else { (number(key, "values")) } }
                } } }
            }
            p.soft { (page::words("Snapshots that were saved manually are not checked: `snapshot inspect` lists the keys that one needs. `operator seal keys` also lists HMAC keys.")) }
        }
    }
}

/// Whether a key may be destroyed, and why not.
fn verdict(key: &Value) -> Markup {
    html! {
        @if at(key, "may_destroy") == true {
            div { b.sound { "May be destroyed" } }
        } @else if at(key, "state") != "active" {
            div { b.look { "Must be kept" } }
            @for reason in rows(at(key, "reasons")) { div.soft { (page::words(text_at(reason, "message"))) } }
        }
    }
}

fn rewrap(keys: &Said) -> Markup {
    let entries = keys.field("entries");
    let is_running = keys.field("is_running") == true;
    let ended = keys.field("ended").as_str();
    html! {
        section #rewrap {
            h2 { "Rewrap" }
            dl.facts {
                dt { "Status" }
                dd { @match (is_running, ended) {
                    (true, _) => b.look { "Running" },
                    (false, Some(_)) => "Finished",
                    (false, None) => "Not running",
                } }
                @if let Some(started) = keys.field("started").as_str() { dt { "Started" } dd { (text::time(started)) } }
                @if let Some(ended) = ended.filter(|_| !is_running) { dt { "Finished" } dd { (text::time(ended)) } }
                dt { "Values scanned" } dd { (number(entries, "processed")) }
                dt { "Re-encrypted" } dd { (number(entries, "succeeded")) }
                @if at(entries, "failed") != 0 { dt { "Failed" } dd { b.act { (number(entries, "failed")) } } }
                @for value in rows(keys.field("unreadable")) {
                    dt { "Unreadable" } dd { span.path { (text_at(value, "mount")) (text_at(value, "path")) } " " span.soft { (text_at(value, "error")) } }
                }
            }
        }
    }
}

fn barrier_keys(keys: &Said) -> Markup {
    html! {
        section #barrier-keys {
            h2 { "Barrier keys" }
            table {
                caption.unseen { "Barrier keys, newest first" }
                thead { tr { th scope="col" { "Key term" } th scope="col" { "Installed" } th scope="col" { "State" } } }
                tbody { @for key in rows(keys.field("barrier_keys")).rev() { tr {
                    td { (at(key, "term")) }
                    td { (text::time(text_at(key, "install_time"))) }
                    td { @if at(key, "active") == true { b.sound { "Active" } } @else { "Decrypt only" } }
                } } }
            }
        }
    }
}
