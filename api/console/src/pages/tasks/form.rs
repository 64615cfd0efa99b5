//! A form of [`TaskField`]s: shows it, turns its submission into a request body, and shows it again
//! if that is rejected.

use maud::{Html, html};
use serde_json::{Map, Value};

use super::{
    field::{ADD_PREFIX, FieldError, InputKind, ORIGINAL_VALUE_PREFIX, REMOVE_PREFIX, TaskField},
    inputs, references,
    task::TaskRequest,
};
use crate::{
    client::api::{ApiResponse, json_field, json_str},
    layout::page::{self, Severity},
    request::{
        baseline::{FieldEdit, FormBaseline},
        page_result::EarlyResponse,
        params::FormParams,
    },
};

/// A page with one form.
pub(super) struct TaskForm<'a> {
    pub(super) task: &'a TaskRequest,
    pub(super) title: String,
    /// The label of the submit button.
    pub(super) button_label: &'a str,
    pub(super) fields: &'a [TaskField],
    /// Shown above the form.
    pub(super) intro: Html,
    /// Values in the API's format that replace the fields' initial ones.
    pub(super) values: Value,
    /// Whether `values` are the stored ones. Only the changed fields are then sent, and the form is
    /// rejected if someone else has changed one of them too.
    pub(super) is_edit: bool,
    pub(super) is_destructive: bool,
    pub(super) cancel_url: String,
    /// The URL that the form is posted to.
    pub(super) action_url: String,
}

impl<'a> TaskForm<'a> {
    pub(super) fn new(
        task: &'a TaskRequest,
        title: &str,
        button_label: &'a str,
        fields: &'a [TaskField],
    ) -> Self {
        Self {
            task,
            title: title.to_owned(),
            button_label,
            fields,
            intro: html! {},
            values: Value::Null,
            is_edit: false,
            is_destructive: false,
            cancel_url: task.current_url(),
            action_url: task.form_action_url(),
        }
    }

    /// Shows the submit button as dangerous.
    pub(super) fn destructive(self) -> Self {
        Self {
            is_destructive: true,
            ..self
        }
    }

    /// Adds a paragraph above the form. Names in backticks are shown as code.
    pub(super) fn with_description(self, text: &str) -> Self {
        let intro = html! { (self.intro) p.intro { (page::inline_code(text)) } };
        Self { intro, ..self }
    }

    /// The submitted fields as a request body. The error is the form's page: if nothing was
    /// submitted, a value is invalid, or someone else has changed an edited field.
    pub(super) async fn submitted_body(&self) -> Result<Value, EarlyResponse> {
        let Some(form) = &self.task.form else {
            return Err(self.to_early_response(None).await);
        };
        let body = match self.parse(form).await {
            Ok(body) => body,
            Err(error) => return Err(self.to_early_response(Some(&error.to_string())).await),
        };

        if self.is_edit {
            let sent_fields = self
                .fields
                .iter()
                .filter(|field| body.contains_key(field.name))
                // Concurrent changes of these lists are merged.
                .filter(|field| !matches!(field.kind, InputKind::References(_)));
            let edits = sent_fields.map(|field| FieldEdit {
                name: field.name.to_owned(),
                label: field.label.to_owned(),
                submitted: field.submitted_text(form).unwrap_or_default(),
                current: field.stored_text(&self.values),
                is_secret: field.is_secret(),
            });
            let edits: Vec<_> = edits.collect();
            let originals = self
                .fields
                .iter()
                .map(|field| (field.name, field.original_text(form)));
            let baseline =
                FormBaseline::from_form(&self.task.user, form).with_loaded_texts(originals);
            if let Err(conflict) = baseline.check_conflicts(&self.task.user, &edits) {
                return Err(self.render(Some(&conflict.reason), &conflict.details).await);
            }
        }
        Ok(Value::Object(body))
    }

    async fn parse(&self, form: &FormParams) -> Result<Map<String, Value>, FieldError> {
        let mut body = parse_submission(self.fields, form, self.is_edit)?;
        let stored = if self.is_edit {
            &self.values
        } else {
            &Value::Null
        };
        for field in self.fields {
            let value = Box::pin(references::submitted_value(
                &self.task.user,
                field,
                form,
                stored,
            ))
            .await?;
            body.extend(value.map(|value| (field.name.to_owned(), value)));
        }
        Ok(body)
    }

    /// The fields as they are shown: required ones first. An edit can keep a stored secret.
    fn displayed_fields(&self) -> Vec<TaskField> {
        let mut fields = self.fields.to_vec();
        fields.sort_by_key(|field| !field.required);
        for field in &mut fields {
            field.advanced &= !field.required;
            field.required &= !(self.is_edit && field.is_secret());
        }
        fields
    }

    /// Returns `response` if it is a success. Otherwise the error is the form's page, with the
    /// API's message.
    pub(super) async fn require_success(
        &self,
        response: ApiResponse,
    ) -> Result<ApiResponse, EarlyResponse> {
        if response.is_ok() {
            return Ok(response);
        }
        Err(self
            .to_early_response(Some(&response.error_message()))
            .await)
    }

    /// Posts `body` below the mount, and checks the response with [`TaskForm::require_success`].
    pub(super) async fn post(
        &self,
        relative_path: &str,
        body: &Value,
    ) -> Result<ApiResponse, EarlyResponse> {
        self.require_success(self.task.post(relative_path, body).await)
            .await
    }

    /// The form's page, as the response that ends the handler. With an `error`, the fields hold
    /// what was submitted, except for secret ones.
    pub(super) async fn to_early_response(&self, error: Option<&str>) -> EarlyResponse {
        self.render(error, &html! {}).await
    }

    async fn render(&self, error: Option<&str>, conflict_details: &Html) -> EarlyResponse {
        let submitted = error.and(self.task.form.as_ref());
        let mut main_controls = Vec::new();
        let mut advanced_controls = Vec::new();
        let mut is_expanded = false;
        for field in &self.displayed_fields() {
            let original = match submitted {
                Some(form) if self.is_edit => field.original_text(form).to_owned(),
                _ if self.is_edit || !json_field(&self.values, field.name).is_null() => {
                    field.stored_text(&self.values)
                }
                _ => field.initial.to_owned(),
            };
            let text = match submitted {
                _ if field.is_secret() => String::new(),
                Some(form) => field.submitted_text(form).unwrap_or_default(),
                None => original.clone(),
            };
            let has_typed =
                |prefix| submitted.is_some_and(|form| !field.typed_names(prefix, form).is_empty());
            is_expanded |= field.advanced
                && (text != original || has_typed(ADD_PREFIX) || has_typed(REMOVE_PREFIX));
            let control = Box::pin(inputs::render(
                self.task,
                field,
                &text,
                json_str(&self.values, "id"),
            ))
            .await;
            let group = if field.advanced {
                &mut advanced_controls
            } else {
                &mut main_controls
            };
            group.push(html! {
                (control)
                @if self.is_edit && !field.is_secret() {
                    input type="hidden" name={ (ORIGINAL_VALUE_PREFIX) (field.name) }
                        value=(original);
                }
            });
        }

        let needs_retyping = |field: &TaskField| {
            field.is_secret() && submitted.is_some_and(|form| !form.get(field.name).is_empty())
        };
        let fields_to_retype: Vec<_> = self
            .fields
            .iter()
            .filter(|field| needs_retyping(field))
            .collect();

        let content = html! {
            @if let Some(reason) = error {
                (page::alert(Severity::Error, &html! {
                    (reason)
                    @for field in &fields_to_retype { br; "Enter “" (field.label) "” again." }
                }))
            }
            (self.intro)
            form.narrow-form.task-form method="post" action=(self.action_url) {
                (conflict_details)
                @for control in &main_controls { (control) }
                @if !advanced_controls.is_empty() {
                    details.field open[is_expanded || fields_to_retype.iter().any(|field| field.advanced)] {
                        summary { "More options" }
                        @for control in &advanced_controls { (control) }
                    }
                }
                div.actions {
                    button.button.primary[!self.is_destructive].danger[self.is_destructive] {
                        (self.button_label)
                    }
                    a.button href=(self.cancel_url) { "Cancel" }
                }
            }
        };
        match self.task.render_page(&self.title, &html! {}, &content) {
            Ok(page) => EarlyResponse::new(page),
            Err(early_response) => early_response,
        }
    }
}

/// Removes a field from a request body, for a value that the console uses itself. Null if there is
/// none.
pub(super) fn take_field(body: &mut Value, name: &str) -> Value {
    let removed = body.as_object_mut().and_then(|body| body.remove(name));
    removed.unwrap_or_default()
}

/// Sets a field of a request body.
pub(super) fn set_field(body: &mut Value, name: &str, value: impl Into<Value>) {
    if let Some(body) = body.as_object_mut() {
        body.insert(name.to_owned(), value.into());
    }
}

/// An edit sends the fields that differ from what the form first showed. Other forms send every
/// checkbox and every field that is not empty.
fn parse_submission(
    fields: &[TaskField],
    form: &FormParams,
    is_edit: bool,
) -> Result<Map<String, Value>, FieldError> {
    let mut body = Map::new();
    for field in fields.iter().filter(|field| !field.is_reference()) {
        let text = field.submitted_text(form)?;
        field.check_required(text.is_empty() && !(is_edit && field.is_secret()))?;
        let is_sent = if is_edit {
            let original = field.original_text(form);
            // Submitting can alter a value that the user did not touch: a list loses empty items,
            // and a one-line input loses line breaks.
            let is_untouched = (field.is_text_list() && form.get(field.name) == original)
                || (field.kind == InputKind::Text && text == original.replace('\n', ""));
            text != original && !is_untouched
        } else {
            !text.is_empty() || field.kind == InputKind::Checkbox
        };
        if is_sent {
            field.write_to_body(&text, &mut body)?;
        }
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const FIELDS: [TaskField; 4] = [
        TaskField::new("ttl", "TTL", InputKind::Duration),
        TaskField::new("names", "Names", InputKind::List),
        TaskField::new("flag", "Flag", InputKind::Checkbox),
        TaskField::new("password", "Password", InputKind::Password),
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
            let body = parse_submission(&FIELDS, &FormParams::parse(form.as_bytes()), is_edit);
            assert_eq!(body.map(Value::Object), Ok(want), "{form}");
        }
    }
}
