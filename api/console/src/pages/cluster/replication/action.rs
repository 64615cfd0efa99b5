//! An operation of DR replication as a form: a link shows what it does, and the form runs it.
//!
//! Invariants
//! - A token that was typed is never written into a page.
//! - The server checks the confirmation of a destructive operation.

use maud::{Markup, html};
use serde_json::{Map, Value};

use crate::{
    client::api::ApiResponse,
    layout::{
        page::{self, Severity},
        text::with_query,
    },
    request::params::FormParams,
};

/// How a field is entered and sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    /// Text that is never shown.
    Token,
    /// Separated by commas.
    List,
    Checkbox,
}

/// A field of the API request.
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) hint: &'static str,
    pub(super) kind: Kind,
    pub(super) is_required: bool,
}

pub(super) const CLUSTER_ADDRESS: Field = Field {
    name: "primary_cluster_addr",
    label: "Cluster address for secondaries (optional)",
    hint: "For example, a TCP load balancer in front of the cluster port. Defaults to the \
           `cluster_addr` of every node.",
    kind: Kind::Text,
    is_required: false,
};

impl Field {
    /// Renders the input, filled from the submitted form `given`.
    fn shown(&self, given: &FormParams) -> Markup {
        let (name, hint) = (self.name, format!("{}-hint", self.name));
        let is_token = self.kind == Kind::Token;
        let value = given.get_non_empty(name).filter(|_| !is_token);
        let input_type = if is_token { "password" } else { "text" };
        html! {
            div.field {
                @if self.kind == Kind::Checkbox {
                    label.tick {
                        input type="checkbox" name=(name) checked[given.has(name)]
                            aria-describedby=(hint);
                        span { (self.label) }
                    }
                } @else {
                    label for=(name) { (self.label) }
                    input.path id=(name) name=(name) type=(input_type) value=[value]
                        required[self.is_required] autocomplete="off" autocapitalize="none"
                        spellcheck="false" aria-describedby=(hint);
                }
                p.hint id=(hint) { (page::inline_code(self.hint)) }
            }
        }
    }

    /// The field's value in the submitted form `given`; `None` if it was left empty.
    fn value(&self, given: &FormParams) -> Option<Value> {
        let text = given.get_non_empty(self.name)?;
        Some(match self.kind {
            Kind::Text | Kind::Token => Value::from(text),
            Kind::Checkbox => Value::Bool(true),
            Kind::List => {
                let items = text.split(',').map(str::trim);
                items.filter(|item| !item.is_empty()).collect()
            }
        })
    }
}

/// An operation of DR replication: one API request, and its form.
pub(super) struct Action {
    /// The value of `do` in links and forms.
    pub(super) name: &'static str,
    pub(super) path: &'static str,
    /// The heading, and the label of the button.
    pub(super) label: &'static str,
    /// What happens, and what is lost.
    pub(super) effect: &'static str,
    pub(super) fields: &'static [Field],
    /// The label of the checkbox that confirms a destructive operation.
    pub(super) confirmation: Option<&'static str>,
}

impl Action {
    /// The one of `actions` that a link or a form names.
    pub(super) fn chosen<'a>(actions: &[&'a Self], given: &FormParams) -> Option<&'a Self> {
        let mut actions = actions.iter().copied();
        actions.find(|action| action.name == given.get("do"))
    }

    /// Renders a description, with a link to the form on the page at the URL `address`.
    pub(super) fn offer(&self, address: &str) -> Markup {
        html! {
            div.choice {
                p { (page::inline_code(self.effect)) }
                a.button.danger[self.confirmation.is_some()]
                    href=(with_query(address, &[("do", self.name)]))
                {
                    (self.label)
                }
            }
        }
    }

    /// Renders the form, filled from `given`, with the error in `refused`. `notice` is shown above
    /// the fields.
    pub(super) fn form(
        &self,
        address: &str,
        given: &FormParams,
        refused: Option<&ApiResponse>,
        notice: &Markup,
    ) -> Markup {
        let is_destructive = self.confirmation.is_some();
        html! {
            div.card.narrow {
                h1 { (self.label) }
                p { (page::inline_code(self.effect)) }
                (notice)
                @if let Some(said) = refused {
                    (page::alert(Severity::Error, &html! {
                        b { "Request failed. " }
                        (said.error_message())
                    }))
                }
                form method="post" action=(address) {
                    input type="hidden" name="do" value=(self.name);
                    @for field in self.fields { (field.shown(given)) }
                    @if let Some(text) = self.confirmation {
                        div.field {
                            label.tick {
                                input type="checkbox" name="sure" required;
                                span { (text) }
                            }
                        }
                    }
                    div.actions.after {
                        button.button.danger[is_destructive].main[!is_destructive] { (self.label) }
                        a.button href=(address) { "Cancel" }
                    }
                }
            }
        }
    }

    /// The body of the API request, or why none may be sent.
    pub(super) fn body(&self, given: &FormParams) -> Result<Value, ApiResponse> {
        if self.confirmation.is_some() && !given.has("sure") {
            return Err(ApiResponse::error(400, "Select the checkbox to confirm."));
        }
        let fields = self.fields.iter();
        let fields = fields.filter_map(|field| Some((field.name.to_owned(), field.value(given)?)));
        Ok(Value::Object(fields.collect::<Map<_, _>>()))
    }
}
