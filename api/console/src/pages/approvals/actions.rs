//! The forms that request an approval, grant it, and complete or withdraw the request.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use serde_json::json;
use strongroom_responses::envelope::field_names;
use zeroize::Zeroizing;

use super::wrapping_tokens;
use crate::{
    client::{
        api::{ApiMethod, ApiResponse, json_str},
        calls,
        controlled_call::{CONTROLLED_CALL_INPUT, ControlledCall},
    },
    layout::{
        page::{self, NavigationArea},
        text::with_query,
    },
    pages::wrapping::render_unwrapped_fields,
    request::{
        form::FormBody,
        page_frame::APPROVALS_URL,
        page_result::{EarlyResponse, PageResult},
        user::ConsoleUser,
    },
};

/// Executes the action in `do`.
pub(crate) async fn submit_action(user: ConsoleUser, FormBody(form): FormBody) -> PageResult {
    let accessor = form.get("accessor");
    match form.get("do") {
        "request" => request_approval(&user, form.get(CONTROLLED_CALL_INPUT)).await,
        "approve" => {
            let body = json!({ "accessor": accessor });
            user.require_success(user.post("sys/control-group/authorize", &body).await)?;
            redirect_to_inbox("approved")
        }
        "complete" => {
            let token = match form.get_non_empty("token") {
                Some(token) => Zeroizing::new(token.to_owned()),
                None => stored_token(&user, accessor).await?,
            };
            let response = spend_token(&user, accessor, &token, "sys/wrapping/unwrap").await?;
            show_result(&user, &response)
        }
        "withdraw" => {
            let token = stored_token(&user, accessor).await?;
            spend_token(&user, accessor, &token, "auth/token/revoke-self").await?;
            redirect_to_inbox("withdrawn")
        }
        _ => Err(user.error_page(&ApiResponse::error(400, "The form names no known action."))),
    }
}

async fn request_approval(user: &ConsoleUser, ciphertext: &str) -> PageResult {
    let Some(call) = ControlledCall::decrypt(&*user.api, &user.session, ciphertext) else {
        let reason = "This form belongs to another session. Nothing was requested.";
        return Err(user.error_page(&ApiResponse::error(400, reason)));
    };
    let response = call.request_approval(&*user.api, &user.session.token).await;
    let response = user.require_success(response)?;
    let wrap_info = if response.body.is_null() {
        None
    } else {
        response.parse_envelope()?.wrap_info
    };
    let Some(wrap_info) = wrap_info else {
        // The control group was removed after the form was shown.
        return show_result(user, &response);
    };
    if wrapping_tokens::store(user, &wrap_info).await {
        return redirect_to_inbox("requested");
    }

    let content = html! {
        p.intro {
            "Copy this wrapping token now. You need it to complete the request after its approval, \
             and the console could not store it in your token’s cubbyhole."
        }
        (page::masked_value("wrapping token", wrap_info.token.reveal()))
    };
    render_outcome(user, "Approval requested", &content)
}

async fn stored_token(
    user: &ConsoleUser,
    accessor: &str,
) -> Result<Zeroizing<String>, EarlyResponse> {
    wrapping_tokens::load(user, accessor).await.ok_or_else(|| {
        let reason = "The request’s wrapping token could not be read. The request may already have \
                      been completed or withdrawn.";
        user.error_page(&ApiResponse::error(409, reason))
    })
}

/// Posts to `path` with a wrapping token as the client token.
async fn spend_token(
    user: &ConsoleUser,
    accessor: &str,
    token: &str,
    path: &str,
) -> Result<ApiResponse, EarlyResponse> {
    let response = calls::send_without_body(&*user.api, Some(token), ApiMethod::Post, path).await;
    let response = user.require_success(response)?;
    wrapping_tokens::remove(user, accessor).await;
    Ok(response)
}

fn redirect_to_inbox(notice: &str) -> PageResult {
    Ok(Redirect::to(&with_query(APPROVALS_URL, &[("done", notice)])).into_response())
}

fn show_result(user: &ConsoleUser, response: &ApiResponse) -> PageResult {
    let lease_id = json_str(&response.body, field_names::LEASE_ID);
    let content = html! {
        p.intro {
            "The request was executed."
            @if !response.body.is_null() { " Its response is shown only once." }
        }
        (render_unwrapped_fields(&response.body))
        (page::warnings(&response.body))
        @if !lease_id.is_empty() { p.muted.gap-above { "Lease ID: " span.mono { (lease_id) } } }
    };
    render_outcome(user, "Request completed", &content)
}

fn render_outcome(user: &ConsoleUser, title: &str, content: &Markup) -> PageResult {
    let content = html! {
        div.narrow {
            div.page-header { h1 { (title) } }
            (content)
            p.gap-above { a href=(APPROVALS_URL) { "Back to approvals" } }
        }
    };
    user.render_page(title, NavigationArea::Approvals, &content)
}
