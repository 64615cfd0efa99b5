//! A form of typed fields: shows it, turns its submission into a request body, and shows it again if that is rejected.

use maud::{Markup, html};
use serde_json::{Map, Value};

use super::{
    field::{Field, Input, ORIGINAL},
    inputs,
    task::Task,
};
use crate::{
    client::api::{Said, at},
    layout::page::{self, Mood},
    request::{
        baseline::{Baseline, Edit},
        outcome::Stop,
        pairs::Pairs,
    },
};

/// A page with one form.
pub(super) struct Form<'a> {
    pub(super) task: &'a Task,
    pub(super) title: String,
    /// The label of the submit button.
    pub(super) verb: &'a str,
    pub(super) fields: &'a [Field],
    /// Shown above the form.
    pub(super) intro: Markup,
    /// Values in the API's format that replace the fields' initial ones.
    pub(super) values: Value,
    /// Whether `values` are stored ones, of which only changes are sent, unless someone else has changed the same field.
    pub(super) is_edit: bool,
    pub(super) cancel: String,
    /// The address that the form is posted to.
    pub(super) target: String,
}

impl<'a> Form<'a> {
    pub(super) fn new(task: &'a Task, title: &str, verb: &'a str, fields: &'a [Field]) -> Self {
        Self {
            task,
            title: title.to_owned(),
            verb,
            fields,
            intro: html! {},
            values: Value::Null,
            is_edit: false,
            cancel: task.here(),
            target: task.target(),
        }
    }

    /// Adds a paragraph above the form. Names in backticks are shown as code.
    pub(super) fn about(self, text: &str) -> Self {
        let intro = html! { (self.intro) p.about { (page::words(text)) } };
        Self { intro, ..self }
    }

    /// The submitted fields as a request body. Stops with the form itself if nothing was submitted, or something invalid or stale.
    pub(super) async fn body(&self) -> Result<Value, Stop> {
        let Some(form) = &self.task.form else {
            return Err(self.show(None).await);
        };
        let body = match parse(self.fields, form, self.is_edit) {
            Ok(body) => body,
            Err(why) => return Err(self.show(Some(&why)).await),
        };
        if self.is_edit {
            let sent = self
                .fields
                .iter()
                .filter(|field| body.contains_key(field.name));
            let edits = sent.map(|field| Edit {
                name: field.name.to_owned(),
                label: field.label.to_owned(),
                typed: field.submitted(form).unwrap_or_default(),
                current: field.stored(&self.values),
                is_secret: field.is_secret(),
            });
            let edits: Vec<_> = edits.collect();
            let originals = self
                .fields
                .iter()
                .map(|field| (field.name, field.original(form)));
            let baseline = Baseline::of(&self.task.user, form).loaded_with(originals);
            if let Err(refusal) = baseline.check(&self.task.user, &edits) {
                return Err(self.render(Some(&refusal.why), &refusal.details).await);
            }
        }
        Ok(Value::Object(body))
    }

    /// `said` if it is a success. Otherwise stops with the form and the API's error.
    pub(super) async fn check(&self, said: Said) -> Result<Said, Stop> {
        if said.is_ok() {
            return Ok(said);
        }
        Err(self.show(Some(&said.why())).await)
    }

    /// Posts `body` below the mount, as checked by [`Form::check`].
    pub(super) async fn post(&self, inner: &str, body: &Value) -> Result<Said, Stop> {
        self.check(self.task.post(inner, body).await).await
    }

    /// The page. With an `error`, the fields hold what was submitted.
    pub(super) async fn show(&self, error: Option<&str>) -> Stop {
        self.render(error, &html! {}).await
    }

    async fn render(&self, error: Option<&str>, conflict: &Markup) -> Stop {
        let submitted = self.task.form.as_ref().filter(|_| error.is_some());
        let (mut main, mut more) = (Vec::new(), Vec::new());
        let mut opens_more = false;
        for field in self.fields {
            let original = match submitted {
                Some(form) if self.is_edit => field.original(form).to_owned(),
                _ if self.is_edit || !at(&self.values, field.name).is_null() => {
                    field.stored(&self.values)
                }
                _ => field.initial.to_owned(),
            };
            let text = match submitted {
                _ if field.is_secret() => String::new(),
                Some(form) => field.submitted(form).unwrap_or_default(),
                None => original.clone(),
            };
            opens_more |= field.advanced && text != original;
            let control = inputs::render(self.task, field, &text).await;
            let group = if field.advanced { &mut more } else { &mut main };
            group.push(html! {
                (control)
                @if self.is_edit && !field.is_secret() { input type="hidden" name={ (ORIGINAL) (field.name) } value=(original); }
            });
        }
        let is_dropped = |field: &Field| {
            field.is_secret() && submitted.is_some_and(|form| !form.get(field.name).is_empty())
        };
        let dropped: Vec<_> = self
            .fields
            .iter()
            .filter(|field| is_dropped(field))
            .collect();
        let content = html! {
            @if let Some(why) = error {
                (page::alert(Mood::Act, &html! { (why) @for field in &dropped { br; "Enter “" (field.label) "” again." } }))
            }
            (self.intro)
            form.narrow-form.typed method="post" action=(self.target) {
                (conflict)
                @for control in &main { (control) }
                @if !more.is_empty() {
                    details.field open[opens_more || dropped.iter().any(|field| field.advanced)] {
                        summary { "More options" }
                        @for control in &more { (control) }
                    }
                }
                div.actions { button.button.main { (self.verb) } a.button href=(self.cancel) { "Cancel" } }
            }
        };
        match self.task.page(&self.title, &html! {}, &content) {
            Ok(page) => Stop::with(page),
            Err(stop) => stop,
        }
    }
}

/// Removes a field from a request body, for a value that the console uses itself. Null if there is none.
pub(super) fn take(body: &mut Value, name: &str) -> Value {
    let removed = body.as_object_mut().and_then(|body| body.remove(name));
    removed.unwrap_or_default()
}

/// Sets a field of a request body.
pub(super) fn set(body: &mut Value, name: &str, value: impl Into<Value>) {
    if let Some(body) = body.as_object_mut() {
        body.insert(name.to_owned(), value.into());
    }
}

/// An edit sends the fields that differ from what the form first showed. Other forms send checkboxes and all that is not empty.
fn parse(fields: &[Field], form: &Pairs, is_edit: bool) -> Result<Map<String, Value>, String> {
    let mut body = Map::new();
    for field in fields {
        let text = field.submitted(form)?;
        if field.required && text.is_empty() {
            return Err(field.invalid("a value is required"));
        }
        let is_sent = if is_edit {
            let original = field.original(form);
            // Even untouched, a list loses empty items, and a one-line input loses line breaks.
            let is_untouched = (field.input == Input::List && form.get(field.name) == original)
                || (field.input == Input::Text && text == original.replace('\n', ""));
            text != original && !is_untouched
        } else {
            !text.is_empty() || field.input == Input::Checkbox
        };
        if is_sent {
            field.write(&text, &mut body)?;
        }
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const FIELDS: [Field; 4] = [
        Field::new("ttl", "TTL", Input::Duration),
        Field::new("names", "Names", Input::List),
        Field::new("flag", "Flag", Input::Checkbox),
        Field::new("password", "Password", Input::Password),
    ];

    #[test]
    fn only_what_was_entered_or_edited_is_sent() {
        for (form, is_edit, want) in [
            ("ttl=&names=&password=", false, json!({ "flag": false })),
            (
                "ttl=1&ttl_unit=hours&original.ttl=3600&password=",
                true,
                json!({}),
            ),
            (
                "ttl=5&ttl_unit=minutes&original.ttl=5",
                true,
                json!({ "ttl": "300s" }),
            ),
            ("names=a,b&original.names=a,b", true, json!({})),
            (
                "names=&original.names=a&original.flag=true",
                true,
                json!({ "names": [], "flag": false }),
            ),
            ("password=+x", true, json!({ "password": " x" })),
        ] {
            let body = parse(&FIELDS, &Pairs::parse(form.as_bytes()), is_edit);
            assert_eq!(body.map(Value::Object), Ok(want), "{form}");
        }
    }
}
