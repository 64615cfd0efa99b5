//! The form of a DR replication operation. A link opens a page that describes the effect, and
//! submitting its form runs the operation.
//!
//! Invariants
//! - A token that was typed is never written into a page.
//! - The confirmation checkbox of a destructive operation is checked here, not only by the browser.

use maud::{Html, html};
use serde_json::{Map, Value};

use crate::{
    client::api::ApiResponse,
    layout::{page, text::with_query},
    request::params::FormParams,
};

/// How a field is entered and sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DrFieldKind {
    Text,
    /// A token: masked while it is typed, and never sent back to the browser.
    Token,
    /// Separated by commas.
    List,
    Checkbox,
}

/// A field of the API request.
pub(super) struct DrField {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) hint: &'static str,
    pub(super) kind: DrFieldKind,
    pub(super) is_required: bool,
}

pub(super) const CLUSTER_ADDRESS_FIELD: DrField = DrField {
    name: "primary_cluster_addr",
    label: "Cluster address for secondaries (optional)",
    hint: "For example, a TCP load balancer in front of the cluster port. Defaults to the \
           `cluster_addr` of every node.",
    kind: DrFieldKind::Text,
    is_required: false,
};

impl DrField {
    /// Renders the input, filled from the submitted form `params`.
    fn render_input(&self, params: &FormParams) -> Html {
        let name = self.name;
        let hint = format!("{name}-hint");
        let is_token = self.kind == DrFieldKind::Token;
        let value = if is_token {
            None
        } else {
            params.get_non_empty(name)
        };
        let input_type = if is_token { "password" } else { "text" };
        html! {
            div.field {
                @if self.kind == DrFieldKind::Checkbox {
                    label.checkbox {
                        input type="checkbox" name=(name) checked[params.has(name)]
                            aria-describedby=(hint);
                        span { (self.label) }
                    }
                } @else {
                    label for=(name) { (self.label) }
                    input.mono id=(name) name=(name) type=(input_type) value=[value]
                        required[self.is_required] autocomplete="off" autocapitalize="none"
                        spellcheck="false" aria-describedby=(hint);
                }
                p.hint id=(hint) { (page::inline_code(self.hint)) }
            }
        }
    }

    /// The field's value in the submitted form `params`; `None` if it was left empty.
    fn submitted_value(&self, params: &FormParams) -> Option<Value> {
        let text = params.get_non_empty(self.name)?;
        Some(match self.kind {
            DrFieldKind::Text | DrFieldKind::Token => Value::from(text),
            DrFieldKind::Checkbox => Value::Bool(true),
            DrFieldKind::List => {
                let items = text.split(',').map(str::trim);
                items.filter(|item| !item.is_empty()).collect()
            }
        })
    }
}

/// An operation of DR replication: one API request, and its form.
pub(super) struct DrAction {
    /// The value of `do` in links and forms.
    pub(super) name: &'static str,
    pub(super) path: &'static str,
    /// The heading, and the label of the button.
    pub(super) label: &'static str,
    /// What happens, and what is lost.
    pub(super) effect: &'static str,
    pub(super) fields: &'static [DrField],
    /// The label of the checkbox that confirms a destructive operation.
    pub(super) confirmation: Option<&'static str>,
}

impl DrAction {
    /// The one of `actions` that a link or a form names.
    pub(super) fn find_requested<'a>(
        actions: &[&'a Self],
        params: &FormParams,
    ) -> Option<&'a Self> {
        let mut actions = actions.iter().copied();
        actions.find(|action| action.name == params.get("do"))
    }

    /// Renders a description, with a link to the form on the page at `page_url`.
    pub(super) fn render_link(&self, page_url: &str) -> Html {
        html! {
            div.action-row {
                p { (page::inline_code(self.effect)) }
                a.button.danger[self.confirmation.is_some()]
                    href=(with_query(page_url, &[("do", self.name)]))
                {
                    (self.label)
                }
            }
        }
    }

    /// Renders the form, filled from `params`, with the error in `rejection`. `notice` is shown
    /// above the fields.
    pub(super) fn render_form(
        &self,
        page_url: &str,
        params: &FormParams,
        rejection: Option<&ApiResponse>,
        notice: &Html,
    ) -> Html {
        let is_destructive = self.confirmation.is_some();
        html! {
            div.card.narrow {
                h1 { (self.label) }
                p { (page::inline_code(self.effect)) }
                (notice)
                (page::error_alert("Request failed.", rejection.map(ApiResponse::error_message)))
                form method="post" action=(page_url) {
                    input type="hidden" name="do" value=(self.name);
                    @for field in self.fields { (field.render_input(params)) }
                    @if let Some(text) = self.confirmation {
                        div.field {
                            label.checkbox {
                                input type="checkbox" name="sure" required;
                                span { (text) }
                            }
                        }
                    }
                    div.actions.gap-above {
                        button.button.danger[is_destructive].primary[!is_destructive] {
                            (self.label)
                        }
                        a.button href=(page_url) { "Cancel" }
                    }
                }
            }
        }
    }

    /// The body of the API request, or why none may be sent.
    pub(super) fn request_body(&self, params: &FormParams) -> Result<Value, ApiResponse> {
        if self.confirmation.is_some() && !params.has("sure") {
            return Err(ApiResponse::error(400, "Select the checkbox to confirm."));
        }
        let fields = self.fields.iter();
        let fields = fields
            .filter_map(|field| Some((field.name.to_owned(), field.submitted_value(params)?)));
        Ok(Value::Object(fields.collect::<Map<_, _>>()))
    }
}
