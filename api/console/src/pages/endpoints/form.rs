//! Forms generated from an endpoint's fields.
//!
//! Invariants
//! - A form that creates does not replace an existing entry, unless the user cannot check and says so.
//! - A form that edits sends the fields that the user changed, unless someone else has changed them too. An endpoint that resets omitted
//!   fields also gets their current values.
//! - A form that edits reads the entry back, and names the fields that kept their values.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use serde_json::{Map, Value};

use super::{
    Place,
    input::{self, Names, PARAMETER, label},
    purpose::{self, Purpose},
    response,
    spec::{Field, Kind, Operation, Path, Spec},
    stored::{self, Stored},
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
    request::{
        baseline::{self, Baseline, Edit, Refusal},
        existence::Existence,
        outcome::Outcome,
        pairs::Pairs,
        user::User,
    },
};

/// Marks a form that was rendered while its entry did not exist.
const NEW: &str = "new";
/// Checkboxes with which the user overrides a check.
const OVERWRITE: (&str, &str) = ("overwrite", "Overwrite the entry if it exists");
const UNKNOWN_POLICIES: (&str, &str) = ("unknown-policies", "Use policies that do not exist yet");
const CLEAR_SECRETS: (&str, &str) = ("clear-secrets", "Save without the stored secret");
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
    /// Goes inside the form.
    details: Markup,
}

impl Rejection {
    fn new(why: &str) -> Self {
        Self::with(page::words(why), None)
    }

    fn with(why: Markup, checkbox: Option<(&'static str, &'static str)>) -> Self {
        Self {
            why,
            checkbox,
            details: html! {},
        }
    }
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Self {
        Self {
            why: html! { (refusal.why) },
            checkbox: None,
            details: refusal.details,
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
        let read = Stored::read(user, path, &source(path, &place.path())).await;
        // An empty form would replace what could not be read.
        if read.said.is_trouble() {
            return Err(user.refused(&read.said));
        }
        stored = Some(read);
    }
    let status = stored.as_ref().map(|stored| stored.said.status);
    // This endpoint only creates. Another one changes the settings.
    if let (Some(200 | 403), Some(suffix)) = (status, spec.editor(path)) {
        let editor = super::address(&format!("{}{suffix}", place.path()));
        return Ok(Redirect::to(&with_query(&editor, &[("do", "post")])).into_response());
    }
    // Only what the user has typed comes back: a link could hide a value among the folded fields.
    let nothing = Pairs::default();
    let typed = if rejection.is_some() { given } else { &nothing };
    let is_new = stored.as_ref().is_some_and(Stored::is_absent) || typed.has(NEW);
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
    let loaded = match &stored {
        Some(stored) => {
            let fields = operation.fields.iter();
            baseline::record(
                user,
                fields.map(|field| (field.name.as_str(), stored.text(field))),
            )
        }
        None => baseline::carry(typed),
    };
    let values = stored.map(|stored| stored.values).unwrap_or_default();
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
            (loaded)
            @if let Some(rejection) = &rejection { (rejection.details) }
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
        let stored = self.stored().await;
        let fields = match &stored {
            Some(stored) => self.edited(stored)?,
            None => self.operation.fields.iter().collect(),
        };
        if fields.is_empty() && stored.is_some() {
            let status = 204;
            return Ok((
                Said {
                    status,
                    ..Said::default()
                },
                Vec::new(),
            ));
        }
        let body = match method {
            Method::Post => Some(self.checked_body(&fields, stored.as_ref()).await?),
            Method::Get | Method::List | Method::Patch | Method::Delete => None,
        };
        let token = Some(self.user.session.token.as_str());
        let asked = plainly(token, method, &self.target, body.as_ref());
        let said = self.user.api.ask(asked).await;
        if !said.is_ok() {
            return Err(Rejection::new(&said.why()));
        }
        let (Some(before), Some(after)) = (stored, self.stored().await) else {
            return Ok((said, Vec::new()));
        };
        let unchanged = fields.iter().filter(|field| {
            let typed = input::typed(field, self.given);
            before.values.get(&field.name).is_some_and(|old| {
                after.values.get(&field.name) == Some(old)
                    && !field.kind.is_same(&field.kind.text(old), &typed)
            })
        });
        Ok((said, unchanged.map(|field| label(&field.name)).collect()))
    }

    /// The entry that is edited; `None` if the form does not edit, or its entry is still to be created.
    async fn stored(&self) -> Option<Stored> {
        if self.purpose != Purpose::Edit {
            return None;
        }
        let stored = Stored::read(self.user, self.path, &source(self.path, &self.target)).await;
        (!stored.is_absent() || !self.given.has(NEW)).then_some(stored)
    }

    /// The fields that the user has changed. Fails if writing them could undo another write.
    fn edited(&self, stored: &Stored) -> Result<Vec<&Field>, Rejection> {
        let (said, given) = (&stored.said, self.given);
        if stored.is_absent() {
            return Err(Rejection::new(baseline::DELETED));
        }
        // Only a form that was loaded without the stored values can be saved without them.
        if said.is_trouble() || (!said.is_ok() && given.has(input::HAD)) {
            let why = format!("The current values cannot be read. {}", said.why());
            return Err(Rejection::new(&why));
        }
        if given.has(NEW) {
            return Err(Rejection::new(
                "This entry already exists: it was created after the form was opened. Open the form again to edit it.",
            ));
        }
        let baseline = Baseline::of(self.user, given);
        let (first, more) = fields(self.place, self.path, self.operation, self.purpose);
        let (mut edited, mut edits) = (Vec::new(), Vec::new());
        for field in first.into_iter().chain(more) {
            let edit = Edit {
                name: field.name.clone(),
                label: label(&field.name),
                typed: field.canonical(&input::typed(field, given)),
                current: stored.text(field),
                is_secret: field.kind == Kind::Secret,
            };
            if baseline.is_edited(&edit) {
                edited.push(field);
                edits.push(edit);
            }
        }
        baseline.check(self.user, &edits)?;
        Ok(edited)
    }

    /// The request that writes `edited`.
    async fn checked_body(
        &self,
        edited: &[&Field],
        stored: Option<&Stored>,
    ) -> Result<Value, Rejection> {
        let (fields, given) = (&self.operation.fields, self.given);
        let mut body = input::body(edited, given).map_err(|why| Rejection::new(&why))?;
        if let Some(stored) = stored.filter(|_| !stored::is_partial_write(self.place, self.path)) {
            let is_untouched = |field: &&Field| edited.iter().all(|one| one.name != field.name);
            let untouched = fields.iter().filter(is_untouched);
            body.extend(
                untouched.filter_map(|field| Some((field.name.clone(), stored.repeated(field)?))),
            );
        }
        let nothing = Map::new();
        let before = stored.map_or(&nothing, |stored| &stored.values);
        // An endpoint that reports `token_reviewer_jwt_set` instead of the value also drops the value if a write omits it.
        let is_set = |name: &str| before.get(&format!("{name}_set")) == Some(&Value::Bool(true));
        let lost = fields
            .iter()
            .find(|field| is_set(&field.name) && !body.contains_key(&field.name));
        if let Some(field) = lost.filter(|_| !given.has(CLEAR_SECRETS.0)) {
            return Err(Rejection::with(
                html! { "Saving would remove the stored value of “" (label(&field.name)) "”, which cannot be read back. Enter it again, or confirm below." },
                Some(CLEAR_SECRETS),
            ));
        }
        let body = Value::Object(body);
        if self.purpose == Purpose::Create {
            self.check_name(&body).await?;
        }
        if given.has(UNKNOWN_POLICIES.0) {
            return Ok(body);
        }
        let names = Names::of(self.user, &self.place.mount, fields).await;
        let unknown = names.unknown_policies(edited, given, before);
        if unknown.is_empty() {
            return Ok(body);
        }
        Err(Rejection::with(
            html! { "These policies do not exist: " code { (unknown.join(", ")) } ". Correct the names, or confirm them below." },
            Some(UNKNOWN_POLICIES),
        ))
    }

    async fn check_name(&self, body: &Value) -> Result<(), Rejection> {
        let found = purpose::existence(self.user, self.place, self.path, &self.target, body);
        match found.await.map_err(|said| Rejection::new(&said.why()))? {
            Existence::Absent => Ok(()),
            Existence::Unknown if self.given.has(OVERWRITE.0) => Ok(()),
            Existence::Unknown => Err(Rejection::with(
                html! { "Your policies do not allow checking whether this name is in use. To write it anyway, confirm below." },
                Some(OVERWRITE),
            )),
            Existence::Present => Err(Rejection::with(
                html! {
                    "An entry with this name already exists. Choose another name"
                    @if self.path.creates() { ", or " a href=(super::address(&self.target)) { "open the existing entry" } }
                    "."
                },
                None,
            )),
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
