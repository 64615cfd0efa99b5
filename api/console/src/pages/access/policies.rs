//! Policies: the list, and an editor that says which line is wrong and answers what the text would allow before it counts.

use axum::{
    extract::Path,
    response::{IntoResponse as _, Redirect},
};
use maud::{Markup, html};
use serde_json::{Map, json};
use strongroom_kit::case::Case as _;

use super::explain::{self, Whose};
use crate::{
    layout::{
        page::{self, Area, Mood},
        text::{encoded, with_query},
    },
    request::{
        baseline::{self, Baseline, Edit, Refusal},
        existence::{self, Existence},
        form::Form,
        outcome::Outcome,
        pairs::{Pairs, Query},
        user::User,
    },
};

/// What a new policy begins with.
const FIRST: &str = "# Describe the purpose of this policy.\npath \"secret/data/app/*\" {\n  capabilities = [\"read\"]\n}\n";
const EXPLAIN: &str = "sys/capabilities/explain";

/// All policies.
pub(crate) async fn list(user: User, Query(query): Query) -> Outcome {
    let names = user.expect(user.list("sys/policies/acl").await)?.keys();
    let new = query.given("name");
    if let Some(new) = new.filter(|new| !names.iter().any(|name| name.eq_ignore_case(new))) {
        return Ok(Redirect::to(&address(new)).into_response());
    }
    let content = html! {
        (super::tabs(&user, "Policies"))
        @if let Some(name) = new { (page::alert(Mood::Act, &html! { "A policy named " b { (name) } " already exists. Choose another name, or edit the existing policy." })) }
        div.split {
            div {
                h1 { "Policies" }
                table.after {
                    caption.unseen { "Policies" }
                    thead { tr { th scope="col" { "Name" } } }
                    tbody { @for name in &names { tr { td.path {
                        @if name == "root" { "root " span.soft { "grants all capabilities" } } @else { a href=(address(name)) { (name) } }
                    } } } }
                }
            }
            @if user.rights.may_write("sys/policies/acl/") { section {
                h2 { "New policy" }
                form action="/ui/access/policies" {
                    label for="name" { "Name" }
                    input.path #name name="name" required autocapitalize="none" spellcheck="false";
                    div.actions.after { button.button { "Create policy" } }
                }
            } }
        }
    };
    user.page("Policies", Area::Access, &content)
}

fn address(name: &str) -> String {
    format!("/ui/access/policies/{}", encoded(name))
}

/// The contents of the editor.
struct Draft<'a> {
    text: &'a str,
    is_new: bool,
    /// The inputs that detect a concurrent change.
    baseline: Markup,
}

impl<'a> Draft<'a> {
    fn of(form: &'a Pairs) -> Self {
        Self {
            text: form.get("policy"),
            is_new: form.has("new"),
            baseline: baseline::carry(form),
        }
    }
}

/// A policy, or the beginning of one.
pub(crate) async fn show(user: User, Path(name): Path<String>, Query(query): Query) -> Outcome {
    let said = user.get(&format!("sys/policies/acl/{name}")).await;
    let (text, is_new) = match said.status {
        404 => (FIRST.to_owned(), true),
        _ => {
            let said = user.expect(said)?;
            (
                said.field("policy").as_str().unwrap_or_default().to_owned(),
                false,
            )
        }
    };
    let notice = query.has("done").then(|| {
        page::alert(
            Mood::Sound,
            &html! { "Saved. The policy applies from the next request." },
        )
    });
    let line = query.get("line").parse().ok();
    let draft = Draft {
        text: &text,
        is_new,
        baseline: baseline::record(&user, [("policy", &text)]),
    };
    shown(&user, &name, &draft, &query, line, notice).await
}

async fn shown(
    user: &User,
    name: &str,
    draft: &Draft<'_>,
    given: &Pairs,
    line: Option<usize>,
    notice: Option<Markup>,
) -> Outcome {
    let (text, is_new) = (draft.text, draft.is_new);
    let path = given.get("path").trim();
    let answer = match path {
        "" => None,
        path => {
            let texts = Map::from_iter([(name.to_owned(), text.into())]);
            Some(explain::table(user, &Whose::Policies(&texts), path, name).await)
        }
    };
    let rights = user.rights_at(&[&format!("sys/policies/acl/{name}")]).await;
    let here = format!("sys/policies/acl/{name}");
    let is_wrong = notice.is_some() && line.is_some();
    let content = html! {
        (super::tabs(user, "Policies"))
        div.head { div {
            h1.path { (name) }
            p.soft { @if is_new { "This policy has not been saved yet." } @else { "Changes apply immediately to all tokens that have this policy." } }
        } }
        form.split.even method="post" action=(address(name)) {
            @if is_new { input type="hidden" name="new"; }
            section {
                h2 { "Test the policy" }
                p.soft { "Shows the capabilities of a token that has only this policy, using the text in the editor." }
                div.field.inline {
                    div {
                        label for="path" { "Path" }
                        input.path #path name="path" value=(path) placeholder="secret/data/app" autocapitalize="none" spellcheck="false";
                    }
                    button.button name="do" value="try" { "Test" }
                }
                @if let Some(answer) = answer { (answer) }
            }
            section {
                h2 { label for="policy" { "Policy" } }
                (editor(text, line, is_wrong))
                @if let Some(notice) = notice { div #checked { (notice) } }
                (draft.baseline)
                div.actions.after {
                    @if rights.may_write(&here) { button.button.main name="do" value="save" { "Save policy" } }
                    @if user.rights.may_write(EXPLAIN) { button.button name="do" value="check" { "Validate" } }
                    @if !is_new && rights.may("delete", &here) && name != "default" { button.button.danger name="do" value="ask" { "Delete" } }
                }
            }
        }
    };
    user.page(name, Area::Access, &content)
}

fn editor(text: &str, line: Option<usize>, is_wrong: bool) -> Markup {
    let lines = text.lines().count().max(12) + 2;
    html! {
        div.editor {
            pre aria-hidden="true" {
                @for number in 1..=lines {
                    @if Some(number) == line { mark.act[is_wrong] { (number) } } @else { (number) }
                    "\n"
                }
            }
            textarea #policy name="policy" rows=(lines) wrap="off" spellcheck="false" aria-invalid=[is_wrong.then_some("true")] { "\n" (text) }
        }
    }
}

/// Saves, tries or deletes.
pub(crate) async fn change(user: User, Path(name): Path<String>, Form(form): Form) -> Outcome {
    let path = format!("sys/policies/acl/{name}");
    let mut draft = Draft::of(&form);
    match form.get("do") {
        "try" => return shown(&user, &name, &draft, &form, None, None).await,
        "check" => return check(&user, &name, &form).await,
        "ask" => return sure(&user, &name),
        "delete" => {
            user.expect(user.delete(&path).await)?;
            return Ok(Redirect::to("/ui/access/policies").into_response());
        }
        _ => {}
    }
    let Err(Refusal { why, details }) = save(&user, &path, &form).await else {
        return Ok(Redirect::to(&with_query(&address(&name), &[("done", "")])).into_response());
    };
    draft.baseline = html! { (draft.baseline) (details) };
    let notice = page::alert(Mood::Act, &html! { b { "Not saved. " } (why) });
    shown(&user, &name, &draft, &form, line_of(&why), Some(notice)).await
}

/// Writes the policy, unless someone else has created, changed or deleted it while the editor was open.
async fn save(user: &User, path: &str, form: &Pairs) -> Result<(), Refusal> {
    let text = form.get("policy");
    let mut body = json!({ "policy": text });
    if form.has("new") {
        if existence::of(user, path).await.map_err(|said| said.why())? != Existence::Absent {
            let why = "A policy with this name already exists. Copy your text, then reload the page to see it.";
            return Err(why.to_owned().into());
        }
    } else {
        let stored = user.get(path).await;
        if !stored.is_ok() && stored.status != 404 {
            return Err(stored.why().into());
        }
        let edit = Edit {
            name: "policy".to_owned(),
            label: "Policy".to_owned(),
            typed: text.to_owned(),
            current: stored
                .field("policy")
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            is_secret: false,
        };
        let baseline = Baseline::of(user, form);
        baseline.check(user, std::slice::from_ref(&edit))?;
        let is_same = edit.typed == edit.current.replace("\r\n", "\n");
        if is_same && stored.is_ok() {
            return Ok(());
        }
        // A write replaces the whole policy.
        if stored
            .field("allow_slashes_in_identity_templates")
            .as_bool()
            == Some(true)
        {
            body = json!({ "policy": text, "allow_slashes_in_identity_templates": true });
        }
    }
    let said = user.post(path, &body).await;
    if said.is_ok() {
        Ok(())
    } else {
        Err(said.why().into())
    }
}

/// Has the server parse the text, and stores nothing.
async fn check(user: &User, name: &str, form: &Pairs) -> Outcome {
    let text = form.get("policy");
    let asked = json!({ "paths": ["sys/health"], "policies": { name: text } });
    let said = user.post(EXPLAIN, &asked).await;
    let (mood, why) = match said.is_ok() {
        true => (
            Mood::Sound,
            "The policy is valid. It has not been saved.".to_owned(),
        ),
        false => (Mood::Act, said.why()),
    };
    let notice = page::alert(mood, &html! { (why) });
    shown(
        user,
        name,
        &Draft::of(form),
        form,
        line_of(&why),
        Some(notice),
    )
    .await
}

/// The line that an error is about.
fn line_of(why: &str) -> Option<usize> {
    let (_, rest) = why.split_once("line ")?;
    let end = rest
        .find(|letter: char| !letter.is_ascii_digit())
        .unwrap_or(rest.len());
    rest.get(..end)?.parse().ok()
}

fn sure(user: &User, name: &str) -> Outcome {
    let content = html! {
        div.card.narrow {
            h1 { "Delete the policy " span.path { (name) } "?" }
            p { "Tokens that have this policy immediately lose the capabilities that it grants." }
            form method="post" action=(address(name)) {
                div.actions.after {
                    button.button.danger name="do" value="delete" { "Delete policy" }
                    a.button href=(address(name)) { "Cancel" }
                }
            }
        }
    };
    user.page(name, Area::Access, &content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_their_line() {
        assert_eq!(
            line_of("failed to parse policy: line 12: no capability"),
            Some(12)
        );
        assert_eq!(line_of("at line 3"), Some(3));
        assert_eq!(line_of("offline mode"), None);
        assert_eq!(line_of("nothing"), None);
    }
}
