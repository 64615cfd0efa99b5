//! A new cluster, step by step: the recovery shares are handed out one after the other, and the first administrator is made.
//!
//! Invariants
//! - The API gives shares and root token out once. Between the steps they are in the page, encrypted by the new cluster's own keys, and
//!   nowhere on a server.
//! - A share is shown until its keeper has proved to have a copy, and never again: how far it is stands in the root token's cubbyhole, so
//!   that going back in the browser shows nothing.
//! - Whatever goes wrong before the shares are out is said together with what must not be lost.

use std::time::Duration;

use axum::response::{AppendHeaders, IntoResponse as _, Redirect};
use http::{header::SET_COOKIE, request::Parts};
use maud::{Markup, html};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::sealed::is_by_hand;
use crate::{
    client::{
        api::{Api, Method, Said, at, texts},
        ask, lifecycle,
        session::{self, Kind, Session},
    },
    layout::page::{self, Mood},
    request::{
        form::Form,
        namespace::root_api_of,
        outcome::{Outcome, Stop},
        pairs::Pairs,
    },
};

const PURPOSE: &[u8] = b"strongroom-console-setup/1";
/// How long a new cluster may take until it can be used.
const PATIENCE: Duration = Duration::from_secs(30);
/// How far it is, in the root token's cubbyhole.
const STEP: &str = "cubbyhole/console/setup";
/// Characters that prove a copy.
const PROOF: usize = 6;
/// A session after it, milliseconds.
const FIRST_SESSION: u64 = 12 * 3_600_000;
const POLICY: &str = "# Grants all capabilities on all paths. Use this policy instead of a root token.\npath \"*\" {\n  capabilities = [\"create\", \"read\", \"update\", \"patch\", \"delete\", \"list\", \"sudo\"]\n}\n";

/// What is carried from step to step.
struct Progress {
    /// Who keeps which share.
    keepers: Vec<String>,
    shares: Vec<Zeroizing<String>>,
    threshold: usize,
    token: Zeroizing<String>,
    /// The shares are unseal keys.
    by_hand: bool,
    /// Shares that are stored.
    done: usize,
}

/// `/ui/setup`
pub(crate) async fn form(parts: Parts) -> Outcome {
    let api = root_api_of(&parts)?;
    let status = ask::ask(&*api, None, Method::Get, "sys/seal-status").await;
    if at(&status.body, "initialized") == true {
        return Ok(Redirect::to("/ui/login").into_response());
    }
    Ok(first(&*api, None).await.into_response())
}

/// The page of a node that belongs to no cluster.
pub(crate) async fn first(api: &dyn Api, refused: Option<(&str, &Pairs)>) -> Markup {
    let status = ask::ask(api, None, Method::Get, "sys/seal-status")
        .await
        .body;
    let (name, purpose) = wording(is_by_hand(&status));
    let given = |name: &str, first: &str| {
        refused.map_or(first.to_owned(), |(_, form)| form.get(name).to_owned())
    };
    let content = html! {
        div.narrow {
            div.head { div {
                h1 { "This node is not initialized" }
                p { "Initialize a new cluster on one node only. Other nodes join it automatically if they have retry_join configured." }
            } }
            (page::warnings(&status))
            @if let Some((why, _)) = refused { (page::alert(Mood::Act, &html! { b { "Initialization failed. " } (why) })) }
            form.after method="post" action="/ui/setup" {
                div.field {
                    label for="keepers" { "Holders of the " (name) }
                    textarea #keepers name="keepers" rows="5" required aria-describedby="keepers-hint" { "\n" (given("keepers", "Security lead\nHead of platform\nInternal auditor\nHead of IT\nCompany secretary")) }
                    p.hint #keepers-hint { "One name per line. Each holder must be present to receive a key share. " (purpose) }
                }
                div.field {
                    label for="threshold" { "Key threshold: how many shares are required" }
                    input.short #threshold name="threshold" inputmode="numeric" required value=(given("threshold", "3"));
                }
                div.actions { button.button.main name="do" value="init" { "Initialize the cluster" } }
            }
        }
    };
    page::open("Initialize", "not initialized", &content)
}

/// What the shares are called, and what they are for.
fn wording(by_hand: bool) -> (&'static str, &'static str) {
    match by_hand {
        true => (
            "unseal keys",
            "Every node needs the unseal keys each time it starts. If fewer than the threshold remain, the data cannot be recovered.",
        ),
        false => (
            "recovery keys",
            "Nodes auto-unseal without the recovery keys. They authorize operations such as generating a new root token.",
        ),
    }
}

/// Each step.
pub(crate) async fn go_on(parts: Parts, Form(form): Form) -> Outcome {
    let api = root_api_of(&parts)?;
    if form.get("do") == "init" {
        return init(&*api, &form).await;
    }
    let progress = Progress::open(&*api, form.get("progress"));
    let Some(mut progress) = progress else {
        let text =
            "Start again from the first page. If the cluster is already initialized, log in.";
        return Ok(page::plain("This step has expired", text).into_response());
    };
    if !progress.is_current(&*api).await? {
        let text = "This key share cannot be shown again. Continue on the most recent page.";
        return Ok(page::plain("This step has expired", text).into_response());
    }
    if form.get("do") == "admin" && progress.done >= progress.shares.len() {
        return admin(&*api, &parts, &progress, &form).await;
    }
    let share = progress
        .shares
        .get(progress.done)
        .cloned()
        .unwrap_or_default();
    let proof = share
        .len()
        .checked_sub(PROOF)
        .and_then(|from| share.get(from..))
        .unwrap_or_default();
    if form.get("end").trim() != proof {
        let why = "These are not the last characters of this share. Check your copy.";
        return Ok(progress.shown(&*api, Some(why)).into_response());
    }
    progress.done += 1;
    let step = json!({ "done": progress.done });
    let said = ask::send(
        &*api,
        Some(&progress.token),
        Method::Post,
        STEP,
        Some(&step),
    )
    .await;
    if !said.is_ok() {
        progress.done -= 1;
        return Ok(progress.shown(&*api, Some(&said.why())).into_response());
    }
    Ok(progress.shown(&*api, None).into_response())
}

async fn init(api: &dyn Api, form: &Pairs) -> Outcome {
    let keepers = form
        .get("keepers")
        .lines()
        .map(str::trim)
        .filter(|name| !name.is_empty());
    let keepers: Vec<String> = keepers.map(str::to_owned).collect();
    let threshold: usize = form.get("threshold").trim().parse().unwrap_or_default();
    let status = ask::ask(api, None, Method::Get, "sys/seal-status").await;
    let by_hand = is_by_hand(&status.body);
    let wanted = match by_hand {
        true => json!({ "secret_shares": keepers.len(), "secret_threshold": threshold }),
        false => json!({ "recovery_shares": keepers.len(), "recovery_threshold": threshold }),
    };
    let said = ask::send(api, None, Method::Post, "sys/init", Some(&wanted)).await;
    if !said.is_ok() {
        return Ok(first(api, Some((&said.why(), form))).await.into_response());
    }
    let shares = texts(at(
        &said.body,
        if by_hand {
            "keys_base64"
        } else {
            "recovery_keys_base64"
        },
    ));
    let progress = Progress {
        keepers,
        by_hand,
        shares: shares
            .iter()
            .map(|share| (*share).to_owned().into())
            .collect(),
        threshold,
        token: at(&said.body, "root_token")
            .as_str()
            .unwrap_or_default()
            .to_owned()
            .into(),
        done: 0,
    };
    // The new cluster opens its keys, and elects its only node.
    let begins = json!({ "done": 0 });
    let ready = async {
        // Should one be refused, the node stays sealed, and all keys are shown below.
        for key in shares.iter().take(if by_hand { threshold } else { 0 }) {
            ask::send(
                api,
                None,
                Method::Post,
                "sys/unseal",
                Some(&json!({ "key": key })),
            )
            .await;
        }
        loop {
            let written = ask::send(
                api,
                Some(&progress.token),
                Method::Post,
                STEP,
                Some(&begins),
            )
            .await;
            if written.is_ok() && progress.seal(api).is_some() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    if tokio::time::timeout(PATIENCE, ready).await.is_err() {
        return Ok(everything(&said, &shares).into_response());
    }
    Ok(progress.shown(api, None).into_response())
}

/// The cluster is made and cannot be used yet: nothing may be lost.
fn everything(said: &Said, shares: &[&str]) -> Markup {
    let content = html! {
        div.narrow {
            div.head { div {
                h1 { "Save these keys now" }
                p { "The cluster is initialized but is not responding yet. The keys and the root token are shown only once." }
            } }
            dl.values {
                @for (index, share) in shares.iter().enumerate() { dt { "Key " (index + 1) } dd { (page::masked(&format!("key {}", index + 1), share)) } }
                dt { "Root token" } dd { (page::masked("root token", at(&said.body, "root_token").as_str().unwrap_or_default())) }
            }
        }
    };
    page::open("Initialize", "", &content)
}

impl Progress {
    fn seal(&self, api: &dyn Api) -> Option<String> {
        let shares: Vec<&str> = self.shares.iter().map(|share| share.as_str()).collect();
        let text = json!({ "keepers": self.keepers, "shares": shares, "threshold": self.threshold, "token": *self.token, "done": self.done, "by_hand": self.by_hand });
        let text = Zeroizing::new(text.to_string().into_bytes());
        session::seal(api, PURPOSE, &session::salt()?, text)
    }

    fn open(api: &dyn Api, sealed: &str) -> Option<Self> {
        let (_, text) = session::open(api, PURPOSE, sealed)?;
        let value: Value = serde_json::from_slice(&text).ok()?;
        let number = |name| usize::try_from(at(&value, name).as_u64()?).ok();
        let texts = |name| {
            let texts = at(&value, name).as_array().into_iter().flatten();
            texts
                .filter_map(|text| Some(text.as_str()?.to_owned()))
                .collect::<Vec<_>>()
        };
        Some(Self {
            keepers: texts("keepers"),
            shares: texts("shares").into_iter().map(Zeroizing::new).collect(),
            threshold: number("threshold")?,
            token: at(&value, "token").as_str()?.to_owned().into(),
            done: number("done")?,
            by_hand: at(&value, "by_hand") == true,
        })
    }

    /// Whether nobody has gone further from here.
    async fn is_current(&self, api: &dyn Api) -> Result<bool, Stop> {
        let said = ask::ask(api, Some(&self.token), Method::Get, STEP).await;
        if said.is_trouble() {
            return Err(Stop::with(page::trouble(&said)));
        }
        let done = said
            .field("done")
            .as_u64()
            .and_then(|done| usize::try_from(done).ok());
        Ok(done == Some(self.done))
    }

    fn shown(&self, api: &dyn Api, refused: Option<&str>) -> Markup {
        let count = self.shares.len();
        let (name, purpose) = wording(self.by_hand);
        let is_out = self.done >= count;
        let (title, text) = if is_out {
            (
                "Create the first administrator".to_owned(),
                "Creates a userpass user with all capabilities, then revokes the root token."
                    .to_owned(),
            )
        } else {
            (
                format!("Distribute the {name}"),
                format!(
                    "{purpose} Any {} of the {count} shares meet the threshold.",
                    self.threshold
                ),
            )
        };
        let steps = [
            ("Cluster", "Initialized".to_owned(), true),
            (
                "Key shares",
                format!("{} of {count} stored", self.done),
                is_out,
            ),
            ("First administrator", "Not created yet".to_owned(), false),
        ];
        let current = if is_out { 2 } else { 1 };
        let content = html! {
            div.narrow {
                div.head { div { h1 { (title) } p { (text) } } }
                ol.steps {
                    @for (at, (name, note, done)) in steps.iter().enumerate() {
                        li class=[done.then_some("done")] aria-current=[(at == current).then_some("step")] { b { (name) } (note) }
                    }
                }
                @if let Some(why) = refused { (page::alert(Mood::Act, &html! { (why) })) }
                @if is_out { (administrator(&self.seal(api).unwrap_or_default())) } @else { (self.handing_out(api)) }
            }
        };
        page::open("Initialize", "initializing", &content)
    }

    fn handing_out(&self, api: &dyn Api) -> Markup {
        let name = |at: usize| self.keepers.get(at).map_or("", String::as_str);
        let sealed = self.seal(api).unwrap_or_default();
        html! {
            (page::alert(Mood::Look, &html! { b { "Each share is shown once." } " Only its holder should see the screen. If you lose this page before the last step, start again with an empty data directory: the cluster holds no secrets yet." }))
            ol.shares.after {
                @for (at, share) in self.shares.iter().enumerate() {
                    @if at == self.done {
                        li.card aria-current="step" {
                            h2 { "Share " (at + 1) ", for: " (name(at)) }
                            form method="post" action="/ui/setup" {
                                input type="hidden" name="progress" value=(sealed);
                                details.cover.after {
                                    summary { span.if-shut { "Show" } span.if-open { "Hide" } span.unseen { " share " (at + 1) } }
                                    code { (share.as_str()) }
                                }
                                p.hint.after { "Write it down or store it in your own password manager. Do not put it in chat, email or a shared folder." }
                                div.field {
                                    label for="end" { "Type the last " (PROOF) " characters from your copy" }
                                    input.path.short #end name="end" required minlength=(PROOF) maxlength=(PROOF) autocomplete="off" autocapitalize="none" spellcheck="false";
                                }
                                div.field { label.tick { input type="checkbox" name="stored" required; " " span { "I stored this share where only I can access it." } } }
                                div.actions { button.button.main name="do" value="stored" { "Confirm share " (at + 1) " and hide it permanently" } }
                            }
                        }
                    } @else {
                        li {
                            b { "Share " (at + 1) } span { (name(at)) }
                            @if at < self.done { span.sound { "Stored" } } @else { span.soft { "Pending" } }
                        }
                    }
                }
            }
        }
    }
}

fn administrator(progress: &str) -> Markup {
    html! {
        form.after method="post" action="/ui/setup" {
            input type="hidden" name="progress" value=(progress);
            div.field {
                label for="name" { "Username" }
                input #name name="name" required autocomplete="username" autocapitalize="none" spellcheck="false";
            }
            div.field {
                label for="password" { "Password" }
                input #password name="password" type="password" required minlength="12" autocomplete="new-password" aria-describedby="password-hint";
                p.hint #password-hint { "At least 12 characters." }
            }
            div.actions { button.button.main name="do" value="admin" { "Create administrator and log in" } }
        }
    }
}

async fn admin(api: &dyn Api, parts: &Parts, progress: &Progress, form: &Pairs) -> Outcome {
    let (name, password) = (form.get("name").trim(), form.get("password"));
    if name.is_empty() || name.contains('/') || password.chars().count() < 12 {
        let why = "Enter a username without a slash and a password of at least 12 characters.";
        return Ok(progress.shown(api, Some(why)).into_response());
    }
    let token = Some(progress.token.as_str());
    let user = json!({ "password": password, "token_policies": ["administrator"] });
    for (path, body) in [
        (
            "sys/policies/acl/administrator",
            json!({ "policy": POLICY }),
        ),
        (
            "sys/auth/userpass",
            json!({ "type": "userpass", "description": "Users", "config": { "listing_visibility": "unauth" } }),
        ),
        (&format!("auth/userpass/users/{name}"), user),
    ] {
        let said = ask::send(api, token, Method::Post, path, Some(&body)).await;
        // It is there from an attempt before.
        let is_there = path == "sys/auth/userpass" && said.why().contains("already in use");
        if !said.is_ok() && !is_there {
            return Ok(progress.shown(api, Some(&said.why())).into_response());
        }
    }
    let path = format!("auth/userpass/login/{name}");
    let said = ask::send(
        api,
        None,
        Method::Post,
        &path,
        Some(&json!({ "password": password })),
    )
    .await;
    let own = at(at(&said.body, "auth"), "client_token")
        .as_str()
        .unwrap_or_default();
    let session =
        Session::new(own, Kind::Own, api.now_ms() + FIRST_SESSION).filter(|_| !own.is_empty());
    let session = match session {
        Some(session) => lifecycle::store(api, session).await,
        None => Err(said.why()),
    };
    let cookie = session.and_then(|session| {
        session
            .cookie(api, &parts.headers)
            .ok_or_else(|| said.why())
    });
    let cookie = match cookie {
        Ok(cookie) => cookie,
        Err(why) => return Ok(progress.shown(api, Some(&why)).into_response()),
    };
    // Only now that somebody else can do everything.
    let revoked = ask::ask(api, token, Method::Post, "auth/token/revoke-self").await;
    if !revoked.is_ok() {
        let why = format!(
            "The root token could not be revoked. Try again. {}",
            revoked.why()
        );
        return Ok(progress.shown(api, Some(&why)).into_response());
    }
    Ok((
        AppendHeaders([(SET_COOKIE, cookie)]),
        Redirect::to("/ui/cluster"),
    )
        .into_response())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Canned;

    #[test]
    fn what_is_carried_along_cannot_be_read() {
        let api = Canned::default();
        let progress = Progress {
            keepers: vec!["Ada".to_owned()],
            shares: vec!["secret-share".to_owned().into()],
            threshold: 1,
            by_hand: false,
            token: "hvs.root".to_owned().into(),
            done: 0,
        };
        let sealed = progress.seal(&api).unwrap();
        assert!(!sealed.contains("secret"));
        let back = Progress::open(&api, &sealed).unwrap();
        assert_eq!(
            (back.keepers, back.done, back.token.as_str()),
            (progress.keepers, 0, "hvs.root")
        );
        assert_eq!(back.shares[0].as_str(), "secret-share");
        assert!(Progress::open(&api, &sealed[1..]).is_none());
    }
}
