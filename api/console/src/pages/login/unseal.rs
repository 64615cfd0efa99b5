//! Unsealing with operators' keys, one at a time. A key is sent to this node's `sys/unseal`, and
//! the console does not store it.

use axum::response::{IntoResponse as _, Redirect};
use http::{StatusCode, request::Parts};
use serde_json::json;

use super::form;
use crate::{
    client::{api::ApiMethod, calls},
    request::{
        form::FormBody, namespace::root_namespace_api, page_result::PageResult, params::FormParams,
    },
};

/// Submits an unseal key, or resets the progress.
pub(crate) async fn submit_unseal_key(parts: Parts, FormBody(form): FormBody) -> PageResult {
    let api = root_namespace_api(&parts)?;
    let body = match form.has("reset") {
        true => json!({ "reset": true }),
        false => json!({ "key": form.get("key").trim(), "migrate": form.has("migrate") }),
    };
    let response = calls::send(&*api, None, ApiMethod::Post, "sys/unseal", Some(&body)).await;
    if response.is_ok() {
        return Ok(Redirect::to("/ui/login").into_response());
    }
    let page = form::render_login_page(
        &*api,
        &FormParams::default(),
        Some(&response.error_message()),
    )
    .await;
    Ok((StatusCode::BAD_REQUEST, page).into_response())
}
