//! Unsealing by operators' keys, one at a time. A key goes to `sys/unseal` of this node and is kept nowhere here.

use axum::response::{IntoResponse as _, Redirect};
use http::{StatusCode, request::Parts};
use serde_json::json;

use super::form;
use crate::{
    client::{api::Method, ask},
    request::{form::Form, namespace::root_api_of, outcome::Outcome, pairs::Pairs},
};

/// Takes a key, or forgets those that were given.
pub(crate) async fn give(parts: Parts, Form(form): Form) -> Outcome {
    let api = root_api_of(&parts)?;
    let body = match form.has("reset") {
        true => json!({ "reset": true }),
        false => json!({ "key": form.get("key").trim(), "migrate": form.has("migrate") }),
    };
    let said = ask::send(&*api, None, Method::Post, "sys/unseal", Some(&body)).await;
    if said.is_ok() {
        return Ok(Redirect::to("/ui/login").into_response());
    }
    let page = form::shown(&*api, &Pairs::default(), Some(&said.why())).await;
    Ok((StatusCode::BAD_REQUEST, page).into_response())
}
