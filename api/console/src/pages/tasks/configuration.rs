//! The page and the form of an engine that has one configuration.

use maud::html;
use serde_json::json;

use super::{
    credentials,
    field::TaskField,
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

/// An engine's connection to the system for which it issues credentials.
pub(super) struct EngineConfigurationPage {
    /// The API path below the mount. A POST changes the fields that it has.
    pub(super) path: &'static str,
    pub(super) description: &'static str,
    pub(super) fields: &'static [TaskField],
    /// The API path that rotates the engine's own credentials, if it can.
    pub(super) rotate_root_path: Option<&'static str>,
}

impl EngineConfigurationPage {
    pub(super) async fn serve(&self, task: &TaskRequest) -> PageResult {
        match (
            task.item_name.as_str(),
            task.action(),
            self.rotate_root_path,
        ) {
            ("", "", _) => self.show(task).await,
            ("", "create" | "edit", _) => self.edit(task).await,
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
                html! { p { "This engine is not configured yet." } }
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

    async fn edit(&self, task: &TaskRequest) -> PageResult {
        let stored = task.get(self.path).await;
        let form = TaskForm {
            values: stored.raw_data().clone(),
            is_edit: task.action() == "edit",
            ..TaskForm::new(task, "Configure the engine", "Save", self.fields)
        };
        let obstacle = match stored.status {
            200 if !form.is_edit => {
                Some("The engine is already configured. Cancel, and choose Edit.")
            }
            404 if form.is_edit => Some(baseline::DELETED_MESSAGE),
            200 | 404 => None,
            _ => return Err(task.user.error_page(&stored)),
        };
        if obstacle.is_some() {
            return Err(form.to_early_response(obstacle).await);
        }

        let body = form.submitted_body().await?;
        let url = task.current_url();
        if form.is_edit && body == json!({}) {
            return task.redirect_with_notice(&ApiResponse::default(), &url, "unchanged");
        }
        task.redirect_with_notice(&form.post(self.path, &body).await?, &url, "saved")
    }
}
