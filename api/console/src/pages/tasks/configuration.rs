//! The page and the form of a mount that has one configuration.

use maud::html;
use serde_json::{Value, json};

use super::{
    credentials,
    field::{FieldError, TaskField},
    form::TaskForm,
    output,
    resource::{self, ActionButton},
    task::TaskRequest,
};
use crate::{
    client::api::ApiResponse,
    layout::page,
    request::{baseline, page_result::PageResult},
};

/// Builds the request of an edit from the stored data and the changes.
type CompleteEdit = fn(&Value, Value) -> Result<Value, FieldError>;

/// A mount's connection to another system.
pub(super) struct EngineConfigurationPage {
    /// The API path below the mount. A POST changes the fields that it has.
    pub(super) path: &'static str,
    pub(super) description: &'static str,
    pub(super) fields: &'static [TaskField],
    /// The API path that rotates the engine's own credentials, if it can.
    pub(super) rotate_root_path: Option<&'static str>,
}

fn mount_noun(task: &TaskRequest) -> &'static str {
    if task.mount.starts_with("auth/") {
        "auth method"
    } else {
        "engine"
    }
}

impl EngineConfigurationPage {
    pub(super) async fn serve(&self, task: &TaskRequest) -> PageResult {
        self.serve_with(task, |_, changes| Ok(changes)).await
    }

    /// Like [`Self::serve`], for an endpoint that resets omitted fields.
    pub(super) async fn serve_with(
        &self,
        task: &TaskRequest,
        complete_edit: CompleteEdit,
    ) -> PageResult {
        match (
            task.item_name.as_str(),
            task.action(),
            self.rotate_root_path,
        ) {
            ("", "", _) => self.show(task).await,
            ("", "create" | "edit", _) => self.edit(task, complete_edit).await,
            ("", "rotate", Some(path)) => {
                credentials::confirm_root_rotation(task, path.to_owned()).await
            }
            _ => Err(task.not_found()),
        }
    }

    async fn show(&self, task: &TaskRequest) -> PageResult {
        let link = |label, action| {
            ActionButton::link(label, task.action_url(action), self.path.to_owned())
        };
        let response = task.get(self.path).await;
        let mut actions = Vec::new();
        let settings = match response.status {
            404 => {
                actions.push(link("Configure", "create"));
                html! { p { "This " (mount_noun(task)) " is not configured yet." } }
            }
            403 => html! { p { "Your policies do not allow reading the configuration." } },
            200 => {
                actions.push(link("Edit", "edit"));
                output::render_settings(self.fields, response.raw_data())
            }
            _ => return Err(task.user.error_page(&response)),
        };
        if let Some(path) = self.rotate_root_path
            && response.status != 404
        {
            actions.push(credentials::rotate_root_button(task, path.to_owned()));
        }
        let content = html! {
            (page::warnings(&response.body))
            p.intro { (page::inline_code(self.description)) }
            (settings)
        };
        task.render_page(
            "Configuration",
            &resource::render_buttons(task, &actions).await,
            &content,
        )
    }

    async fn edit(&self, task: &TaskRequest, complete_edit: CompleteEdit) -> PageResult {
        let stored = task.get(self.path).await;
        let form = TaskForm {
            values: stored.raw_data().clone(),
            is_edit: task.action() == "edit",
            ..TaskForm::new(
                task,
                &format!("Configure the {}", mount_noun(task)),
                "Save",
                self.fields,
            )
        };
        let obstacle = match stored.status {
            200 if !form.is_edit => {
                Some("This mount is already configured. Cancel, and choose Edit.")
            }
            404 if form.is_edit => Some(baseline::DELETED_MESSAGE),
            200 | 404 => None,
            _ => return Err(task.user.error_page(&stored)),
        };
        if obstacle.is_some() {
            return Err(form.to_early_response(obstacle).await);
        }

        let mut body = form.submitted_body().await?;
        let url = task.current_url();
        if form.is_edit && body == json!({}) {
            return task.redirect_with_notice(&ApiResponse::default(), &url, "unchanged");
        }
        if form.is_edit {
            body = match complete_edit(&form.values, body) {
                Ok(body) => body,
                Err(error) => return Err(form.to_early_response(Some(&error.to_string())).await),
            };
        }
        task.redirect_with_notice(&form.post(self.path, &body).await?, &url, "saved")
    }
}
