//! "What may this token do at this path, and which line says so?"

use axum::response::Response;
use maud::{Markup, html};
use serde_json::{Map, Value, json};

use crate::{
    client::api::at,
    layout::{
        page::{self, Area, Mood},
        text::encoded,
    },
    request::{
        form::Form,
        outcome::{Outcome, Stop},
        pairs::{Pairs, Query},
        user::User,
    },
};

/// What can be done at a path: the API's name, and ours.
const ACTIONS: [(&str, &str); 6] = [
    ("read", "Read"),
    ("list", "List"),
    ("create", "Create"),
    ("update", "Update"),
    ("patch", "Patch"),
    ("delete", "Delete"),
];

/// Whose rights are asked for.
pub(super) enum Whose<'a> {
    /// The caller's own.
    Own,
    /// Those of a token or, if it looks like one, of an accessor.
    Token(&'a str),
    /// Those of whoever has these policies: names with texts.
    Policies(&'a Map<String, Value>),
}

/// The page on its own; the token is sent by a form, so that it is in no address.
pub(crate) async fn ask(user: User, Query(query): Query) -> Outcome {
    shown(&user, &query, None)
}

/// The answer.
pub(crate) async fn answer(user: User, Form(form): Form) -> Outcome {
    let token = form.get("token").trim();
    let whose = if token.is_empty() {
        Whose::Own
    } else {
        Whose::Token(token)
    };
    let answer = table(&user, &whose, form.get("path").trim(), "").await;
    shown(&user, &form, Some(&answer))
}

fn shown(user: &User, given: &Pairs, answer: Option<&Markup>) -> Result<Response, Stop> {
    let content = html! {
        (super::tabs(user, "Capabilities"))
        div.head { div {
            h1 { "Check a token’s capabilities" }
            p { "Shows what a token can do at a path, and which policy rule decides it." }
        } }
        div.split.even {
            form method="post" action="/ui/access/ask" {
                div.field {
                    label for="token" { "Token or accessor" }
                    input.path #token name="token" type="password" autocomplete="off" spellcheck="false" aria-describedby="token-hint";
                    p.hint #token-hint { "Leave empty to check your own token." }
                }
                div.field {
                    label for="path" { "Path" }
                    input.path #path name="path" required value=(given.get("path")) placeholder="secret/data/app" autocapitalize="none" spellcheck="false";
                }
                div.actions { button.button.main { "Check" } }
            }
            div { @if let Some(answer) = answer { (answer) } }
        }
    };
    user.page("Capabilities", Area::Access, &content)
}

/// The answer for each action, and the lines that decide. Links to lines of `page` stay on the page.
pub(super) async fn table(user: &User, whose: &Whose<'_>, path: &str, page: &str) -> Markup {
    let path = path
        .strip_prefix("/v1/")
        .unwrap_or(path)
        .trim_start_matches('/');
    let mut rows = Vec::new();
    for (action, name) in ACTIONS {
        let (paths, operation) = ([path], action);
        let body = match whose {
            Whose::Own => json!({ "paths": paths, "operation": operation }),
            Whose::Token(token) if token.contains('.') => {
                json!({ "paths": paths, "operation": operation, "token": token })
            }
            Whose::Token(accessor) => {
                json!({ "paths": paths, "operation": operation, "accessor": accessor })
            }
            Whose::Policies(texts) => {
                json!({ "paths": paths, "operation": operation, "policies": texts })
            }
        };
        let said = user.post("sys/capabilities/explain", &body).await;
        // Said in place: the text in the editor must not be lost.
        if !said.is_ok() {
            return page::alert(Mood::Act, &html! { (said.why()) });
        }

        rows.push((action, name, at(said.field("paths"), path).clone()));
    }
    // Who may create or change is told so by one line: the API asks for either.
    let capabilities = |row: &Value, action: &str| {
        let given = at(row, "capabilities").as_array().into_iter().flatten();
        given
            .into_iter()
            .any(|given| given == action || given == "root")
    };
    let allowed: Vec<&str> = rows
        .iter()
        .filter(|(action, _, row)| capabilities(row, action))
        .map(|(_, name, _)| *name)
        .collect();
    let heading = match allowed.as_slice() {
        [] => "No capabilities at this path.".to_owned(),
        names if names.len() == ACTIONS.len() => "All capabilities at this path.".to_owned(),
        names => format!(
            "Capabilities at this path: {}.",
            names.join(", ").to_ascii_lowercase()
        ),
    };
    // Actions with the same answer for the same reason share a row.
    let mut answers: Vec<(Vec<&str>, bool, Markup)> = Vec::new();
    for (action, name, row) in &rows {
        let may = capabilities(row, action);
        let why = because(row, may, page);
        match answers.iter_mut().find(|(_, _, known)| known.0 == why.0) {
            Some((names, ..)) => names.push(*name),
            None => answers.push((vec![*name], may, why)),
        }
    }
    html! {
        div.answer role="status" {
            h3 { (heading) }
            div.scroll tabindex="0" role="region" aria-label="Capabilities and reasons" {
                table {
                    caption.unseen { "Capabilities at " (path) }
                    thead { tr { th scope="col" { "Capability" } th scope="col" { "Granted" } th scope="col" { "Reason" } } }
                    tbody {
                        @for (names, may, why) in &answers {
                            tr {
                                th scope="row" { @for name in names { div { (name) } } }
                                td { @if *may { b.sound { "Yes" } } @else { b { "No" } } }
                                td { (why) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn because(row: &Value, allowed: bool, page: &str) -> Markup {
    let rules = |name: &str| at(row, name).as_array().cloned().unwrap_or_default();
    let (decided, passed) = (rules("decided_by"), rules("passed_over"));
    html! {
        @match (decided.first(), allowed) {
            (None, true) => "The root policy grants all capabilities.",
            (None, false) => "No rule matches this path.",
            (Some(rule), true) => { (line(rule, page)) " grants it." },
            (Some(rule), false) => { (line(rule, page)) " is the most specific matching rule and does not grant it." },
        }
        @for rule in passed.iter().take(2) { " " span.soft { (line(rule, page)) " is ignored because it is less specific." } }
    }
}

/// A link to the line that says so.
fn line(rule: &Value, page: &str) -> Markup {
    let policy = at(rule, "policy").as_str().unwrap_or_default();
    let line = at(rule, "line");
    html! {
        @if policy == page { a href="#policy" { "Line " (line) } }
        @else { a href={ "/ui/access/policies/" (encoded(policy)) "?line=" (line) } { (policy) ", line " (line) } }
    }
}
