//! Forms made of an endpoint's fields. What is left empty is not sent, and the API says what is missing.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use serde_json::{Map, Value};

use super::{
    Place, answer,
    spec::{Field, Kind, Operation, Path, Spec},
};
use crate::{
    client::{
        api::{Method, at, texts},
        ask::plainly,
    },
    layout::{
        page::{self, Mood},
        text::with_query,
    },
    request::{outcome::Outcome, pairs::Pairs, user::User},
};

/// In the names of inputs: a parameter of the path, and a field of the body.
const PARAMETER: &str = "in-path.";
const FIELD: &str = "field.";
/// Names the fields that said something when the form was made.
const HAD: &str = "had";
/// Of a long form, these come first and in this order; the others are folded away.
#[rustfmt::skip]
const USUAL: [&str; 30] = [
    "name", "description", "type", "plugin_name", "connection_url", "url", "username", "password", "allowed_roles", "db_name", "creation_statements",
    "common_name", "alt_names", "certificate", "csr", "allowed_domains", "allow_subdomains", "allow_bare_domains", "key_type", "policies", "token_policies",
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

pub(super) async fn show(
    user: &User,
    place: &Place,
    spec: &Spec,
    method: Method,
    given: &Pairs,
    refused: Option<&str>,
) -> Outcome {
    let Some((path, asks)) = meant(place, spec, given) else {
        return Ok(page::missing().await.into_response());
    };
    let Some(operation) = path.operation(method).or_else(|| path.operations.first()) else {
        return Ok(page::missing().await.into_response());
    };
    // What there is now, to be changed.
    let is_change = method == Method::Post
        && !asks
        && path.operation(Method::Get).is_some()
        && !operation.fields.is_empty();
    let known = if is_change && refused.is_none() {
        let said = user.get(&place.path()).await;
        // An empty form would replace what could not be read.
        if said.is_trouble() {
            return Err(user.refused(&said));
        }
        said.data().cloned().unwrap_or_default()
    } else {
        Map::new()
    };
    let (name, title) = match operation.method {
        Method::Delete => ("delete", "Remove"),
        Method::Get | Method::List => ("get", "Show"),
        Method::Post | Method::Patch if path.operation(Method::Get).is_some() => ("post", "Save"),
        Method::Post | Method::Patch => ("post", "Do it"),
    };
    let own = if asks && given.has("below") {
        spec.find(&place.inner)
    } else {
        None
    };
    let parameters = path
        .parameters()
        .skip(own.map_or(0, |own| own.parameters().count()));
    let parameters: Vec<&str> = if asks {
        parameters.collect()
    } else {
        Vec::new()
    };
    let in_path: Vec<&str> = path.parameters().collect();
    let fields = operation
        .fields
        .iter()
        .filter(|field| !in_path.contains(&field.name.as_str()));
    let rank = |field: &Field| USUAL.iter().position(|name| *name == field.name);
    let (mut first, more): (Vec<_>, Vec<_>) = fields
        .partition(|field| field.needed || operation.fields.len() <= 8 || rank(field).is_some());
    first.sort_by_key(|field| rank(field).unwrap_or(USUAL.len()));
    let is_open = refused.is_some() || first.len() < 3;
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
    // Only what the user has typed comes back: a link could hide a value among the folded fields.
    let nothing = Pairs::default();
    let typed = if refused.is_some() { given } else { &nothing };
    let input = |field: &Field| input(field, known.get(&field.name), typed);
    let content = html! {
        div.head { div {
            (page::breadcrumb(&above, heading))
            p { (page::words(&operation.about)) "." }
        } }
        @if let Some(why) = refused { (page::alert(Mood::Act, &html! { b { "Not done. " } (why) })) }
        @if name == "delete" { (page::alert(Mood::Look, &html! { b { "This cannot be undone. " } "All that it holds goes with it." })) }
        form.narrow-form method="post" action=(place.address()) {
            @for name in ["at", "below"] { @if given.has(name) { input type="hidden" name=(name) value=(given.get(name)); } }
            @for parameter in &parameters {
                div.field {
                    label for={ "p-" (parameter) } { (label(parameter)) }
                    input.path id={ "p-" (parameter) } name={ (PARAMETER) (parameter) } required value=(given.get(&format!("{PARAMETER}{parameter}"))) autocapitalize="none" spellcheck="false";
                    @if *parameter == "exported" { p.hint { code { "internal" } ": the key stays here. " code { "exported" } ": it is shown once." } }
                }
            }
            @for field in first { (input(field)) }
            @if !more.is_empty() {
                details.field open[is_open] {
                    summary { "More settings" }
                    @for field in more { (input(field)) }
                }
            }
            div.actions {
                button class=(if name == "delete" { "button danger" } else { "button main" }) name="do" value=(name) { (title) }
                a.button href=(place.address()) { "Cancel" }
            }
        }
    };
    user.page(place.last(), place.area(), &content)
}

fn label(name: &str) -> String {
    let words = name.split('_').map(|word| match word {
        "ca" | "cn" | "crl" | "csr" | "db" | "ip" | "jwt" | "oidc" | "pem" | "tls" | "ttl"
        | "uri" | "url" => word.to_uppercase(),
        _ => word.to_owned(),
    });
    let plain = words.collect::<Vec<_>>().join(" ");
    let mut letters = plain.chars();
    letters.next().map_or(String::new(), |first| {
        first.to_uppercase().chain(letters).collect()
    })
}

fn input(field: &Field, known: Option<&Value>, given: &Pairs) -> Markup {
    let (id, name) = (
        format!("f-{}", field.name),
        format!("{FIELD}{}", field.name),
    );
    let hint = format!("{id}-hint");
    // What there was can be emptied.
    let had = known.is_some_and(|known| !field.kind.text(known).is_empty())
        || given.all(HAD).any(|had| had == field.name);
    let text = match given.has(&name) {
        true => given.get(&name).to_owned(),
        false => known.map_or(String::new(), |value| field.kind.text(value)),
    };
    // An input would drop the line breaks.
    let kind = if field.kind == Kind::Text && text.contains('\n') {
        Kind::Lines
    } else {
        field.kind
    };
    html! {
        div.field {
            label for=(id) { (label(&field.name)) }
            @if had { input type="hidden" name=(HAD) value=(field.name); }
            @match kind {
                Kind::Truth => select id=(id) name=(name) aria-describedby=(hint) {
                    @for (value, label) in [("", "not set"), ("true", "yes"), ("false", "no")] { option value=(value) selected[value == text] { (label) } }
                },
                Kind::Lines | Kind::Blocks | Kind::List | Kind::Json => textarea id=(id) name=(name) rows="3" spellcheck="false" aria-describedby=(hint) { "\n" (text) },
                Kind::Secret => textarea.covered id=(id) name=(name) rows="1" autocomplete="off" spellcheck="false" placeholder=" " aria-describedby=(hint) { "\n" (text) },
                Kind::Text | Kind::Number => { input.path id=(id) name=(name) value=(text) autocapitalize="none" autocomplete="off" spellcheck="false" aria-describedby=(hint); }
            }
            p.hint id=(hint) {
                (page::words(&field.about))
                @match field.kind { Kind::List => " One in a line.", Kind::Blocks => " Between two of them, a line “---”.", Kind::Json => " As JSON.", Kind::Text | Kind::Lines | Kind::Secret | Kind::Number | Kind::Truth => "" }
            }
        }
    }
}

pub(super) async fn send(user: &User, place: &Place, spec: &Spec, given: &Pairs) -> Outcome {
    let method = method(given.get("do")).unwrap_or(Method::Get);
    let Some((path, asks)) = meant(place, spec, given) else {
        return Ok(page::missing().await.into_response());
    };
    let own = spec.find(&place.inner).filter(|_| given.has("below"));
    let target = match (asks, own) {
        (false, _) => place.path(),
        (true, None) => format!(
            "{}{}",
            place.mount,
            path.filled(|name| given.get(&format!("{PARAMETER}{name}")))
        ),
        (true, Some(own)) => {
            let rest = Path {
                pattern: path
                    .pattern
                    .get(own.pattern.len()..)
                    .unwrap_or_default()
                    .to_owned(),
                operations: Vec::new(),
            };
            format!(
                "{}{}",
                place.path(),
                rest.filled(|name| given.get(&format!("{PARAMETER}{name}")))
            )
        }
    };
    let body = match path.operation(method) {
        Some(operation) if method == Method::Post => match body(operation, given) {
            Ok(body) => Some(Value::Object(body)),
            Err(why) => return show(user, place, spec, method, given, Some(&why)).await,
        },
        Some(_) | None => None,
    };
    let asked = plainly(Some(&user.session.token), method, &target, body.as_ref());
    let said = user.api.ask(asked).await;
    if !said.is_ok() {
        return show(user, place, spec, method, given, Some(&said.why())).await;
    }
    // What only repeats the settings is better seen on their own page.
    let is_echo = method == Method::Post
        && path.folder() == Some("roles")
        && texts(at(&said.body, "warnings")).is_empty();
    if said.body.is_null() || is_echo {
        let own = OWN_PAGES.iter().find(|(path, _)| target.starts_with(path));
        if let Some((_, page)) = own {
            return Ok(Redirect::to(page).into_response());
        }
        // Where the thing is now, or was.
        let there = match method {
            Method::Delete => above(&target).to_owned(),
            _ if path.operation(Method::Get).is_some() => target,
            Method::Get | Method::List | Method::Post | Method::Patch => place.mount.clone(),
        };
        return Ok(
            Redirect::to(&with_query(&super::address(&there), &[("done", "")])).into_response(),
        );
    }
    let content = html! {
        div.head { div { (page::breadcrumb(&place.above(), place.last())) p { "Done. Keep what you need: it may not be shown again." } } }
        (answer(user, &said))
        p.after { a href=(place.address()) { "Back" } }
    };
    user.page(place.last(), place.area(), &content)
}

/// The folder that a path is in.
fn above(path: &str) -> &str {
    path.trim_end_matches('/')
        .rfind('/')
        .and_then(|at| path.get(..=at))
        .unwrap_or(path)
}

/// The fields that say something.
fn body(operation: &Operation, given: &Pairs) -> Result<Map<String, Value>, String> {
    let mut body = Map::new();
    for field in &operation.fields {
        let text = given.get(&format!("{FIELD}{}", field.name));
        match field.kind.value(text) {
            Some(value) => {
                body.insert(field.name.clone(), value);
            }
            None if text.trim().is_empty() => {
                if given.all(HAD).any(|had| had == field.name) {
                    body.insert(field.name.clone(), field.kind.nothing());
                }
            }
            None => return Err(format!("{} is no JSON.", label(&field.name))),
        }
    }
    Ok(body)
}
