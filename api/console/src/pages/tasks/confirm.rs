//! The confirmation page in front of an action that cannot be undone.

use maud::{Html, html};
use serde_json::{Value, json};

use super::task::TaskRequest;
use crate::{
    client::api::ApiResponse,
    layout::page::{self, Severity},
    pages::owner_revocation,
    request::page_result::PageResult,
};

/// The kind of an owner of tokens (`user`, `role` or `entity`), and its name.
type Owner<'a> = (&'a str, &'a str);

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
        self.serve_for(task, None).await
    }

    /// Like [`ConfirmationPage::serve`]. If the action deletes the `owner` of tokens, the page also
    /// offers to revoke those.
    pub(super) async fn serve_for(
        self,
        task: &TaskRequest,
        owner: Option<Owner<'_>>,
    ) -> PageResult {
        let mut error = None;
        if let Some(form) = &task.form {
            if let Some(owner) = owner.filter(|_| form.has("revoke")) {
                return self.delete_and_revoke(task, owner).await;
            }
            let response = self.execute(task).await;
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
                @if let Some(owner) = owner { (render_revocation_offer(task, owner).await) }
                a.button href=(task.current_url()) { "Cancel" }
            }
        };
        task.render_page(&self.question, &html! {}, &content)
    }

    /// A user or role is deleted first, so that nobody can log in after the revocation. An entity is
    /// deleted last, because only its record names the entities that were merged into it; a token
    /// that it gets in between stops working with the deletion.
    async fn delete_and_revoke(&self, task: &TaskRequest, (kind, name): Owner<'_>) -> PageResult {
        let path = owner_revocation::api_path(kind, &task.mount, name);
        let skipped = ApiResponse::error(424, "It was not attempted, as the other step failed.");
        let (mut deletion, mut revocation) = (skipped.clone(), skipped);
        let revokes_first = kind == "entity";
        if !revokes_first {
            deletion = self.execute(task).await;
        }
        if revokes_first || deletion.is_ok() {
            revocation = task.user.post(&path, &json!({})).await;
        }
        if revokes_first && revocation.is_ok() {
            deletion = self.execute(task).await;
        }

        let error = |response: &ApiResponse| (!response.is_ok()).then(|| response.error_message());
        let content = html! {
            @if deletion.is_ok() { (page::alert(Severity::Success, &html! { "Deleted." })) }
            (page::warnings(&deletion.body))
            (page::error_alert("The deletion failed.", error(&deletion)))
            (page::error_alert("The revocation failed, so tokens may still be valid.", error(&revocation)))
            @if revocation.is_ok() { (owner_revocation::render_result(&revocation)?) }
            div.actions.gap-above {
                @if !deletion.is_ok() {
                    a.button.danger href=(task.form_action_url()) { "Try again" }
                } @else if !revocation.is_ok() {
                    @let url = owner_revocation::form_url(kind, &task.mount, name);
                    a.button.danger href=(url) { "Revoke tokens" }
                }
                a.button href=(self.next_url) { "Continue" }
            }
        };
        task.render_page("Deletion and revocation", &html! {}, &content)
    }

    async fn execute(&self, task: &TaskRequest) -> ApiResponse {
        match &self.body {
            Some(body) => task.post(&self.path, body).await,
            None => task.user.delete(&task.api_path(&self.path)).await,
        }
    }
}

/// The button that deletes and revokes, or the capabilities that the user lacks for it.
async fn render_revocation_offer(task: &TaskRequest, (kind, name): Owner<'_>) -> Html {
    let path = owner_revocation::api_path(kind, &task.mount, name);
    let capabilities = task.user.capabilities_at(&[&path]).await;
    html! {
        @if capabilities.allows("update", &path) && capabilities.allows("sudo", &path) {
            button.button.danger name="revoke" value="true" { "Delete and revoke tokens" }
        } @else {
            span.muted { "Revoking its tokens needs update and sudo on " code { (path) } "." }
        }
    }
}
