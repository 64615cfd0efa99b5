//! The second factor of a login: a code that an authenticator app shows.

use std::collections::BTreeMap;

use axum::response::{IntoResponse as _, Response};
use maud::html;
use serde_json::{Map, Value, json};

use crate::{
    client::api::{Api, at},
    layout::page,
    request::{namespace, pairs::Pairs},
};

/// The page that asks for what `auth` says is missing; `None`: nothing is. Any one method of each requirement will do: the first that is
/// answered by a code is asked for.
pub(crate) fn asked(api: &dyn Api, auth: &Value, given: &Pairs) -> Option<Response> {
    let missing = at(auth, "mfa_requirement");
    let request = at(missing, "mfa_request_id").as_str()?;
    let requirements = at(missing, "mfa_constraints").as_object()?;
    let mut methods = BTreeMap::new();
    for requirement in requirements.values() {
        let mut any = at(requirement, "any").as_array().into_iter().flatten();
        let method = any.find(|method| at(method, "uses_passcode") == true)?;
        let name = at(method, "name").as_str().filter(|name| !name.is_empty());
        methods.insert(at(method, "id").as_str()?, name);
    }
    let content = html! {
        div.narrow {
            div.head { div { h1 { "Multi-factor authentication" } p { "Enter the current code from your authenticator app." } } }
            form.narrow-form method="post" action="/ui/login" {
                input type="hidden" name="way" value="factor";
                input type="hidden" name="request" value=(request);
                input type="hidden" name="to" value=(given.get("to"));
                @for (id, name) in &methods {
                    div.field {
                        label for={ "code-" (id) } { "Code" @if let Some(name) = name { " for " (name) } }
                        input type="hidden" name="method" value=(id);
                        input id={ "code-" (id) } name="code" inputmode="numeric" autocomplete="one-time-code" required;
                    }
                }
                div.actions { button.button.main { "Log in" } a.button href="/ui/login" { "Cancel" } }
            }
        }
    };
    Some(
        page::open(
            "Multi-factor authentication",
            "",
            &namespace::mark_forms(api, content),
        )
        .into_response(),
    )
}

/// What that page's form asks the API.
pub(crate) fn answered(given: &Pairs) -> (String, Value) {
    let codes = given.all("method").zip(given.all("code"));
    let codes = codes.map(|(method, code)| (method.to_owned(), json!([code.trim()])));
    let fields = json!({
        "mfa_request_id": given.get("request"),
        "mfa_payload": Map::from_iter(codes),
    });
    ("sys/mfa/validate".to_owned(), fields)
}
