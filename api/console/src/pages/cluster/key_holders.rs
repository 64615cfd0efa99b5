//! The section of the key page that lists the key holders, and lets one verify a share.

use maud::{Html, html};
use serde_json::json;
use strongroom_responses::key_holders::{KeyHoldersResponse, VerifyKeyResponse};

use crate::{
    layout::{
        page::{self, Severity},
        text,
    },
    request::{page_result::EarlyResponse, params::FormParams, user::ConsoleUser},
};

pub(super) const LIST_PATH: &str = "sys/key-holders";
pub(super) const VERIFY_PATH: &str = "sys/key-holders/verify";
/// The value of the form field `do`.
pub(super) const VERIFY_ACTION: &str = "verify-key";

/// Verifies the share in `form`, and renders the result.
pub(super) async fn verify(user: &ConsoleUser, form: &FormParams) -> Result<Html, EarlyResponse> {
    let body = json!({ "key": form.get("key"), "holder": form.get("holder").trim() });
    let response = user.post(VERIFY_PATH, &body).await;
    if !response.is_ok() {
        let error = Some(response.error_message());
        return Ok(page::error_alert("Request failed.", error));
    }
    let result: VerifyKeyResponse = response.parse_data()?;
    let severity = match result.valid {
        Some(true) if result.recorded => Severity::Success,
        Some(false) => Severity::Error,
        Some(true) | None => Severity::Warning,
    };
    Ok(page::alert(severity, &html! { (result.message) }))
}

/// Renders as much of the section as the user may use.
pub(super) async fn render(user: &ConsoleUser) -> Result<Html, EarlyResponse> {
    let capabilities = user.capabilities_at(&[LIST_PATH, VERIFY_PATH]).await;
    let may_verify = capabilities.allows_write(VERIFY_PATH);
    let list = if capabilities.allows("read", LIST_PATH) {
        let response = user.get_without_offer(LIST_PATH, &[]).await;
        if response.is_ok() {
            render_list(&response.parse_data()?)
        } else {
            page::read_failure("The key holders", &response)
        }
    } else if may_verify {
        html! {}
    } else {
        return Ok(html! {});
    };
    Ok(html! {
        section #key-holders {
            h2 { "Key holders" }
            (list)
            @if may_verify {
                form.narrow.gap-above method="post" action="/ui/cluster/keys" {
                    div.field {
                        label for="key" { "Your key share" }
                        input #key name="key" type="password" required autocomplete="off";
                    }
                    div.field {
                        label for="holder" { "Holder’s name, if the share has none yet" }
                        input #holder name="holder" autocomplete="off";
                    }
                    div.actions {
                        button.button name="do" value=(VERIFY_ACTION) { "Verify the share" }
                    }
                }
            }
        }
    })
}

fn render_list(status: &KeyHoldersResponse) -> Html {
    html! {
        p {
            @if status.overdue { b.warning { (status.summary()) } } @else { (status.summary()) }
            @if let Some(due) = &status.due_time { " Due: " (text::render_time(due)) "." }
        }
        @if !status.holders.is_empty() {
            div.scroll tabindex="0" role="region" aria-label="Key holder list" {
                table {
                    (page::table_head("Key holders", &["Share", "Holder", "Verified", "Verified by"]))
                    tbody {
                        @for holder in &status.holders {
                            tr {
                                td { (holder.share) }
                                td { (holder.name) }
                                td { (text::render_time(holder.verify_time.as_deref().unwrap_or("Never"))) }
                                td { (holder.verified_by) }
                            }
                        }
                    }
                }
            }
        }
    }
}
