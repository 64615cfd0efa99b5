//! Forms generated from an endpoint's fields.
//!
//! Invariants
//! - A form that creates does not replace an existing entry, unless the user cannot check and says so.
//! - A form that edits reads the entry back, and names the fields that kept their values.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use serde_json::{Map, Value};

use super::{
    Place,
    input::{self, Names, PARAMETER, label},
    purpose::{self, Purpose},
    response,
    spec::{Field, Operation, Path, Spec},
};
use crate::{
    client::{
        api::{Method, Said, at, texts},
        ask::plainly,
    },
    layout::{
        page::{self, Mood},
        text::with_query,
    },
    request::{existence::Existence, outcome::Outcome, pairs::Pairs, user::User},
};

/// Marks a form that was rendered while its entry did not exist.
const NEW: &str = "new";
/// Checkboxes with which the user overrides a check.
const OVERWRITE: (&str, &str) = ("overwrite", "Overwrite the entry if it exists");
const UNKNOWN_POLICIES: (&str, &str) = ("unknown-policies", "Use policies that do not exist yet");
const CLEAR_SECRETS: (&str, &str) = ("clear-secrets", "Save without the stored secret");
/// Where a database connection reads back some of its fields, with passwords redacted.
const DETAILS: &str = "connection_details";
/// Of a long form, these come first and in this order; the others are folded away.
#[rustfmt::skip]
const USUAL: [&str; 32] = [
    "name", "description", "type", "plugin_name", "connection_url", "url", "username", "password", "allowed_roles", "db_name", "creation_statements",
    "plaintext", "ciphertext", "common_name", "alt_names", "certificate", "csr", "allowed_domains", "allow_subdomains", "allow_bare_domains", "key_type", "policies", "token_policies",
    "ttl", "default_ttl", "max_ttl", "token_ttl", "default_lease_ttl", "max_lease_ttl", "seal_wrap", "rate", "interval",
];
/// Where what is changed below these paths is seen afterwards.
const OWN_PAGES: [(&str, &str); 7] = [
    ("sys/mounts/", "/ui/secrets/"),
    ("sys/auth/", "/ui/access/methods"),
    ("sys/audit/", "/ui/cluster/audit"),
    ("sys/quotas/", "/ui/cluster/quotas"),
    ("sys/storage/raft/snapshot-auto/", "/ui/cluster/snapshots"),
    ("identity/entity/", "/ui/access/people"),
    ("identity/group/", "/ui/access/people"),
];

/// What an address or a form wants done.
pub(super) fn method(name: &str) -> Option<Method> {
    match name {
        "post" => Some(Method::Post),
        "delete" => Some(Method::Delete),
        _ => None,
    }
}

/// The form of a path that has parameters: they are asked for.
pub(crate) fn address(mount: &str, pattern: &str, what: &str) -> String {
    with_query(&super::address(mount), &[("do", what), ("at", pattern)])
}

/// The path that a form is about, and whether its parameters have to be asked for.
fn meant<'s>(place: &Place, spec: &'s Spec, given: &Pairs) -> Option<(&'s Path, bool)> {
    if let Some(pattern) = given.given("at") {
        let path = spec.paths.iter().find(|path| path.pattern == pattern)?;
        return Some((path, true));
    }
    let own = spec.find(&place.inner)?;
    match given.given("below") {
        None => Some((own, false)),
        Some(below) => {
            let pattern = format!("{}{below}", own.pattern);
            Some((
                spec.paths.iter().find(|path| path.pattern == pattern)?,
                true,
            ))
        }
    }
}

/// Why a submitted form is shown again.
pub(super) struct Rejection {
    why: Markup,
    /// Name and label of the checkbox that overrides the check.
    checkbox: Option<(&'static str, &'static str)>,
}

impl Rejection {
    fn new(why: &str) -> Self {
        Self {
            why: page::words(why),
            checkbox: None,
        }
    }
}

pub(super) async fn show(
    user: &User,
    place: &Place,
    spec: &Spec,
    method: Method,
    given: &Pairs,
    rejection: Option<Rejection>,
) -> Outcome {
    let Some((path, asks)) = meant(place, spec, given) else {
        return Ok(page::missing().await.into_response());
    };
    let Some(operation) = path.operation(method).or_else(|| path.operations.first()) else {
        return Ok(page::missing().await.into_response());
    };
    let purpose = |is_new| Purpose::of(place, path, operation.method, asks, is_new);
    let mut stored = None;
    if purpose(false) == Purpose::Edit && rejection.is_none() {
        let said = user.get(&source(path, &place.path())).await;
        // An empty form would replace what could not be read.
        if said.is_trouble() {
            return Err(user.refused(&said));
        }
        stored = Some(said);
    }
    let status = stored.as_ref().map(|said| said.status);
    // This endpoint only creates. Another one changes the settings.
    if let (Some(200 | 403), Some(suffix)) = (status, spec.editor(path)) {
        let editor = super::address(&format!("{}{suffix}", place.path()));
        return Ok(Redirect::to(&with_query(&editor, &[("do", "post")])).into_response());
    }
    // Only what the user has typed comes back: a link could hide a value among the folded fields.
    let nothing = Pairs::default();
    let typed = if rejection.is_some() { given } else { &nothing };
    let is_new = matches!(status, Some(400 | 404)) || typed.has(NEW);
    let purpose = purpose(is_new);
    let action = match operation.method {
        Method::Delete => "delete",
        Method::Get | Method::List => "get",
        Method::Post | Method::Patch => "post",
    };
    let own = spec.find(&place.inner).filter(|_| given.has("below"));
    let filled = own.map_or(0, |own| own.parameters().count());
    let parameters = path.parameters().skip(filled).filter(|_| asks);
    let parameters: Vec<&str> = parameters.collect();
    let (first, more) = fields(place, path, operation, purpose);
    let names = Names::of(user, &place.mount, &operation.fields).await;
    let is_open = rejection.is_some() || first.len() < 3;
    let (above, heading) = match asks {
        true => (
            vec![(
                place.path().trim_end_matches('/').to_owned(),
                place.address(),
            )],
            path.pattern.split("/{").next().unwrap_or_default(),
        ),
        false => (place.above(), place.last()),
    };
    let values = stored.as_ref().map(values_of).unwrap_or_default();
    let input = |field: &Field| input::field(field, values.get(&field.name), typed, &names);
    let offered = rejection.as_ref().and_then(|rejection| rejection.checkbox);
    let content = html! {
        div.head { div {
            (page::breadcrumb(&above, heading))
            p { (page::words(operation.about.trim_end_matches('.'))) "." }
        } }
        @if let Some(rejection) = &rejection { (page::alert(Mood::Act, &html! { b { "Request failed. " } (rejection.why) })) }
        @if let Some(warning) = purpose.warning(place, path) { (page::alert(Mood::Look, &html! { (warning) })) }
        @if status == Some(403) { (page::alert(Mood::Look, &html! { "Your policies do not allow reading the current values. Saving may reset the fields that you leave empty." })) }
        form.narrow-form method="post" action=(place.address()) {
            @for name in ["at", "below"] { @if given.has(name) { input type="hidden" name=(name) value=(given.get(name)); } }
            @if is_new { input type="hidden" name=(NEW); }
            @for checkbox @ (name, text) in [OVERWRITE, UNKNOWN_POLICIES, CLEAR_SECRETS] {
                @if offered == Some(checkbox) || typed.has(name) {
                    div.field { label.tick { input type="checkbox" name=(name) checked[typed.has(name)]; span { (text) } } }
                }
            }
            @for name in parameters { (input::parameter(name, operation.parameters.iter().find(|field| field.name == name), given)) }
            @for field in first { (input(field)) }
            @if !more.is_empty() {
                details.field open[is_open] {
                    summary { "More settings" }
                    @for field in more { (input(field)) }
                }
            }
            div.actions.after {
                button class=(if purpose == Purpose::Delete { "button danger" } else { "button main" }) name="do" value=(action) { (purpose.button(path)) }
                a.button href=(if asks { place.address() } else { super::address(&source(path, &place.path())) }) { "Cancel" }
            }
        }
    };
    place.page(user, &content)
}

/// The fields that are shown at once, and those that are folded away.
fn fields<'o>(
    place: &Place,
    path: &Path,
    operation: &'o Operation,
    purpose: Purpose,
) -> (Vec<&'o Field>, Vec<&'o Field>) {
    let is_hidden = |field: &Field| {
        // An ID would select an existing entry.
        let is_id = matches!(field.name.as_str(), "id" | "method_id");
        purpose == Purpose::Select
            || (is_id && purpose::is_collection(place, path))
            || path.parameters().any(|name| name == field.name)
    };
    let rank = |field: &Field| USUAL.iter().position(|name| *name == field.name);
    let fields = operation.fields.iter().filter(|field| !is_hidden(field));
    let (mut first, more): (Vec<_>, Vec<_>) = fields
        .partition(|field| field.needed || operation.fields.len() <= 8 || rank(field).is_some());
    first.sort_by_key(|field| rank(field).unwrap_or(USUAL.len()));
    (first, more)
}

/// The stored values in a response, by field.
fn values_of(said: &Said) -> Map<String, Value> {
    let details = said.field(DETAILS).as_object();
    let values = details.into_iter().chain(said.data()).flatten();
    values
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Where the values that are written to `target` can be read.
fn source(path: &Path, target: &str) -> String {
    match path.edits_parent() {
        true => above(target).trim_end_matches('/').to_owned(),
        false => target.to_owned(),
    }
}

/// The API path of a submitted form.
fn target(place: &Place, spec: &Spec, path: &Path, asks: bool, given: &Pairs) -> String {
    let value = |name: &str| given.get(&format!("{PARAMETER}{name}"));
    let own = spec.find(&place.inner).filter(|_| given.has("below"));
    match (asks, own) {
        (false, _) => place.path(),
        (true, None) => format!("{}{}", place.mount, path.filled(value)),
        (true, Some(own)) => {
            let rest = path.pattern.get(own.pattern.len()..).unwrap_or_default();
            let rest = Path {
                pattern: rest.to_owned(),
                operations: Vec::new(),
            };
            format!("{}{}", place.path(), rest.filled(value))
        }
    }
}

/// A submitted form.
struct Submission<'a> {
    user: &'a User,
    place: &'a Place,
    path: &'a Path,
    operation: &'a Operation,
    purpose: Purpose,
    target: String,
    given: &'a Pairs,
}

pub(super) async fn send(user: &User, place: &Place, spec: &Spec, given: &Pairs) -> Outcome {
    let method = method(given.get("do")).unwrap_or(Method::Get);
    let Some((path, asks)) = meant(place, spec, given) else {
        return Ok(page::missing().await.into_response());
    };
    let operation = path.operation(method).or_else(|| path.operations.first());
    let Some(operation) = operation else {
        return Ok(page::missing().await.into_response());
    };
    let purpose = Purpose::of(place, path, method, asks, given.has(NEW));
    let mut target = target(place, spec, path, asks, given);
    if purpose == Purpose::Select {
        let editor = with_query(&super::address(&target), &[("do", "post")]);
        return Ok(Redirect::to(&editor).into_response());
    }
    if purpose == Purpose::Create {
        // With a slash at its end, the path could be read as a folder and written as the entry.
        target.truncate(target.trim_end_matches('/').len());
    }
    let submission = Submission {
        user,
        place,
        path,
        operation,
        purpose,
        target,
        given,
    };
    match submission.execute(method).await {
        Ok((said, unchanged)) => submission.result(&said, &unchanged),
        Err(rejection) => show(user, place, spec, method, given, Some(rejection)).await,
    }
}

impl Submission<'_> {
    /// Sends the request. Returns the response, and the labels of the edited fields that kept their values.
    async fn execute(&self, method: Method) -> Result<(Said, Vec<String>), Rejection> {
        let before = self.stored().await;
        let body = match method {
            Method::Post => Some(self.checked_body(&before).await?),
            Method::Get | Method::List | Method::Patch | Method::Delete => None,
        };
        let token = Some(self.user.session.token.as_str());
        let asked = plainly(token, method, &self.target, body.as_ref());
        let said = self.user.api.ask(asked).await;
        if !said.is_ok() {
            return Err(Rejection::new(&said.why()));
        }
        let after = self.stored().await;
        let unchanged = self.operation.fields.iter().filter(|field| {
            let is_sent = body
                .as_ref()
                .is_some_and(|body| body.get(&field.name).is_some());
            let old = before.get(&field.name);
            is_sent
                && old.is_some()
                && old == after.get(&field.name)
                && self.is_edited(field, &before)
        });
        Ok((said, unchanged.map(|field| label(&field.name)).collect()))
    }

    /// The values of the entry that is edited; empty if they cannot be read.
    async fn stored(&self) -> Map<String, Value> {
        if self.purpose != Purpose::Edit {
            return Map::new();
        }
        values_of(&self.user.get(&source(self.path, &self.target)).await)
    }

    fn is_edited(&self, field: &Field, before: &Map<String, Value>) -> bool {
        let typed = input::typed(field, self.given);
        let old = before.get(&field.name).map(|old| field.kind.text(old));
        old.is_none_or(|old| !field.kind.is_same(&old, &typed))
    }

    async fn checked_body(&self, before: &Map<String, Value>) -> Result<Value, Rejection> {
        let (fields, given) = (&self.operation.fields, self.given);
        let mut body = input::body(self.operation, given).map_err(|why| Rejection::new(&why))?;
        // A mount's settings read back as their effective values, and a connection's URL redacted. Neither must be written back.
        let is_tune = self.path.pattern.ends_with("/tune");
        let details = before.get(DETAILS).unwrap_or(&Value::Null);
        for field in fields {
            if (is_tune || details.get(&field.name).is_some()) && !self.is_edited(field, before) {
                body.remove(&field.name);
            }
        }
        // An endpoint that reports `token_reviewer_jwt_set` instead of the value also drops the value if a write omits it.
        let is_set = |name: &str| before.get(&format!("{name}_set")) == Some(&Value::Bool(true));
        let lost = fields
            .iter()
            .find(|field| is_set(&field.name) && !body.contains_key(&field.name));
        if let Some(field) = lost.filter(|_| !given.has(CLEAR_SECRETS.0)) {
            return Err(Rejection {
                why: html! { "Saving would remove the stored value of “" (label(&field.name)) "”, which cannot be read back. Enter it again, or confirm below." },
                checkbox: Some(CLEAR_SECRETS),
            });
        }
        let body = Value::Object(body);
        if self.purpose == Purpose::Create {
            self.check_name(&body).await?;
        }
        if given.has(UNKNOWN_POLICIES.0) {
            return Ok(body);
        }
        let names = Names::of(self.user, &self.place.mount, fields).await;
        let unknown = names.unknown_policies(fields, given, before);
        if unknown.is_empty() {
            return Ok(body);
        }
        Err(Rejection {
            why: html! { "These policies do not exist: " code { (unknown.join(", ")) } ". Correct the names, or confirm them below." },
            checkbox: Some(UNKNOWN_POLICIES),
        })
    }

    async fn check_name(&self, body: &Value) -> Result<(), Rejection> {
        let found = purpose::existence(self.user, self.place, self.path, &self.target, body);
        match found.await.map_err(|said| Rejection::new(&said.why()))? {
            Existence::Absent => Ok(()),
            Existence::Unknown if self.given.has(OVERWRITE.0) => Ok(()),
            Existence::Unknown => Err(Rejection {
                why: html! { "Your policies do not allow checking whether this name is in use. To write it anyway, confirm below." },
                checkbox: Some(OVERWRITE),
            }),
            Existence::Present => Err(Rejection {
                why: html! {
                    "An entry with this name already exists. Choose another name"
                    @if self.path.creates() { ", or " a href=(super::address(&self.target)) { "open the existing entry" } }
                    "."
                },
                checkbox: None,
            }),
        }
    }

    /// The page after a successful request.
    fn result(&self, said: &Said, unchanged: &[String]) -> Outcome {
        let Self {
            user,
            place,
            path,
            target,
            ..
        } = self;
        let is_readable = path.operation(Method::Get).is_some() || path.edits_parent();
        let has_secrets = response::has_secrets(said, target);
        // A response that only repeats the settings is better seen on their own page.
        let is_echo = matches!(self.purpose, Purpose::Create | Purpose::Edit)
            && is_readable
            && !has_secrets
            && texts(at(&said.body, "warnings")).is_empty();
        let there = match self.purpose {
            Purpose::Delete => above(target).to_owned(),
            Purpose::Create | Purpose::Edit if is_readable => source(path, target),
            Purpose::Create | Purpose::Edit | Purpose::Select | Purpose::Read | Purpose::Act => {
                place.mount.clone()
            }
        };
        if unchanged.is_empty() && (said.body.is_null() || is_echo) {
            let own = OWN_PAGES.iter().find(|(path, _)| target.starts_with(path));
            let done = || with_query(&super::address(&there), &[("done", "")]);
            let next = own.map_or_else(done, |(_, page)| (*page).to_owned());
            return Ok(Redirect::to(&next).into_response());
        }
        let back = match self.purpose == Purpose::Edit {
            true => super::address(&there),
            false => place.address(),
        };
        let content = html! {
            div.head { div {
                (page::breadcrumb(&place.above(), place.last()))
                @if unchanged.is_empty() { p { "The request succeeded." @if has_secrets { " Copy the secret values that you need: they may not be shown again." } } }
            } }
            @if !unchanged.is_empty() {
                (page::alert(Mood::Look, &html! { b { "Some changes had no effect. " } "The server accepted the request, but these fields kept their previous values: " (unchanged.join(", ")) "." }))
            }
            (response::answer_at(user, said, target))
            p.after { a href=(back) { "Back" } }
        };
        place.page(user, &content)
    }
}

/// The folder that a path is in.
fn above(path: &str) -> &str {
    path.trim_end_matches('/')
        .rfind('/')
        .and_then(|at| path.get(..=at))
        .unwrap_or(path)
}
