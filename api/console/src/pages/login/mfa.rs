//! The MFA step of a login: a passcode from an authenticator app.
//!
//! In the form, `way=factor` tells the login handler that this is the MFA step, and `to` is the URL
//! to return to.

use std::collections::BTreeMap;

use axum::response::{IntoResponse as _, Response};
use maud::html;
use serde_json::{Map, Value, json};
use strongroom_responses::envelope::MfaRequirement;

use crate::{
    client::api::ConsoleApi,
    layout::page,
    request::{namespace, params::FormParams},
};

/// Renders the prompt for an MFA requirement. Any one method satisfies a constraint, so the first
/// that uses a passcode is chosen. `None` if a constraint has no such method.
pub(crate) fn render_mfa_prompt(
    api: &dyn ConsoleApi,
    requirement: &MfaRequirement,
    params: &FormParams,
) -> Option<Response> {
    let mut methods = BTreeMap::new();
    for constraint in requirement.mfa_constraints.values() {
        let method = constraint.any.iter().find(|method| method.uses_passcode)?;
        methods.insert(&method.id, &method.name);
    }

    let content = html! {
        div.narrow {
            div.page-header {
                div {
                    h1 { "Multi-factor authentication" }
                    p { "Enter the current code from your authenticator app." }
                }
            }
            form.narrow-form method="post" action="/ui/login" {
                input type="hidden" name="way" value="factor";
                input type="hidden" name="request" value=(requirement.mfa_request_id);
                input type="hidden" name="to" value=(params.get("to"));
                @for (id, name) in &methods {
                    div.field {
                        label for={ "code-" (id) } {
                            "Code"
                            @if !name.is_empty() { " for " (name) }
                        }
                        input type="hidden" name="method" value=(id);
                        input id={ "code-" (id) } name="code" inputmode="numeric"
                            autocomplete="one-time-code" required;
                    }
                }
                div.actions {
                    button.button.primary { "Log in" }
                    a.button href="/ui/login" { "Cancel" }
                }
            }
        }
    };
    Some(
        page::unauthenticated_page(
            "Multi-factor authentication",
            "",
            &namespace::add_namespace_to_forms(api, content),
        )
        .into_response(),
    )
}

/// The API path and request body for the submitted MFA form.
pub(crate) fn build_validate_request(params: &FormParams) -> (String, Value) {
    let codes = params.get_all("method").zip(params.get_all("code"));
    let codes = codes.map(|(method, code)| (method.to_owned(), json!([code.trim()])));
    let body = json!({
        "mfa_request_id": params.get("request"),
        "mfa_payload": Map::from_iter(codes),
    });
    ("sys/mfa/validate".to_owned(), body)
}
