//! The confirmation page in front of an action that cannot be undone.

use maud::html;
use serde_json::Value;

use super::task::TaskRequest;
use crate::{
    layout::page::{self, Severity},
    request::page_result::PageResult,
};

/// An action that runs only after the user has confirmed it.
pub(super) struct ConfirmationPage<'a> {
    pub(super) question: String,
    pub(super) consequence: &'a str,
    /// The label of the button.
    pub(super) button_label: &'a str,
    /// The API path below the mount.
    pub(super) path: String,
    /// The body to post; `None` deletes the path.
    pub(super) body: Option<Value>,
    /// The page to continue at.
    pub(super) next_url: String,
    /// Selects the success message on that page, such as `deleted`.
    pub(super) notice: &'a str,
}

impl ConfirmationPage<'_> {
    /// Shows the question for a GET request, and executes the action for a submitted form.
    pub(super) async fn serve(self, task: &TaskRequest) -> PageResult {
        let mut error = None;
        if task.form.is_some() {
            let response = match &self.body {
                Some(body) => task.post(&self.path, body).await,
                None => task.user.delete(&task.api_path(&self.path)).await,
            };
            if response.is_ok() {
                return task.redirect_with_notice(&response, &self.next_url, self.notice);
            }
            error = Some(response.error_message());
        }
        let content = html! {
            @if let Some(reason) = error { (page::alert(Severity::Error, &html! { (reason) })) }
            p { (page::inline_code(self.consequence)) }
            form.actions.gap-above method="post" action=(task.form_action_url()) {
                button.button.danger { (self.button_label) }
                a.button href=(task.current_url()) { "Cancel" }
            }
        };
        task.render_page(&self.question, &html! {}, &content)
    }
}
