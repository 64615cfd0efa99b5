//! List, create, show, edit and delete pages for named items, such as roles, keys and users.
//!
//! Invariants
//! - The API creates and updates at one path. Creating therefore checks that the name is free, and
//!   editing that the item still exists. The API has no check-and-set for these items, so a write
//!   by another client between our check and our write is not detected.
//! - An edit leaves every field that the user did not change as it is stored, including fields that
//!   the form does not have.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Html, html};
use serde_json::{Value, json};
use strongroom_kit::case::Case as _;
use strongroom_responses::engines::DatabaseConnectionResponse;

use super::{
    confirm::ConfirmationPage,
    field::{FieldScope, InputKind, SelectOptions, TaskField},
    form::{self, TaskForm},
    listing, output,
    task::TaskRequest,
};
use crate::{
    client::{
        api::{ApiResponse, warnings_in},
        known_error::KnownApiError,
    },
    layout::{page, text::with_query},
    pages::owner_revocation,
    request::{
        baseline, existence,
        page_result::{EarlyResponse, PageResult},
    },
};

/// How the API changes an existing item.
#[derive(Clone, Copy, Debug)]
pub(super) enum ResourceUpdateMethod {
    /// A POST changes the fields that it has.
    PartialPost,
    /// A POST to `NAME/config` changes the fields that it has.
    PartialPostToConfig,
    /// A PATCH changes the fields that it has. A POST resets all others.
    Patch,
    /// A POST resets omitted fields. The function builds it from the stored data and the changes.
    Rewrite(fn(&Value, Value) -> Value),
}

/// A type of named item.
pub(super) struct TaskResource<'a> {
    /// The API path of its listing, below the mount.
    pub(super) folder: &'a str,
    pub(super) title: &'static str,
    pub(super) noun: &'static str,
    pub(super) description: &'a str,
    /// The consequence of deleting one.
    pub(super) deletion_warning: &'static str,
    /// The fields of an item with this data.
    pub(super) fields: fn(&Value) -> Vec<TaskField>,
    /// The fields that the listing shows.
    pub(super) columns: &'static [&'static str],
    /// The name and options of a field that determines the other fields, and so is chosen first.
    pub(super) type_selector: Option<(&'static str, SelectOptions)>,
    pub(super) update_method: ResourceUpdateMethod,
}

/// A button on an item's page.
pub(super) struct ActionButton {
    label: &'static str,
    /// The API path below the mount that the user must have access to. With a leading slash, it is
    /// below the namespace instead.
    capability_path: String,
    capability: &'static str,
    url: String,
    /// Whether the button acts at once, instead of leading to a form.
    posts_immediately: bool,
    /// Whether it is highlighted if it is the first button.
    is_primary: bool,
}

impl ActionButton {
    /// Leads to a form that writes to `path`.
    pub(super) fn link(label: &'static str, url: String, path: String) -> Self {
        Self {
            label,
            capability_path: path,
            capability: "update",
            url,
            posts_immediately: false,
            is_primary: true,
        }
    }

    /// Leads to the confirmation of deleting `path`.
    pub(super) fn delete(url: String, path: String) -> Self {
        Self {
            capability: "delete",
            ..Self::link("Delete", url, path)
        }
    }

    /// Leads to the revocation of all tokens and leases of a `user`, `role` or `entity`.
    pub(super) fn revoke_tokens(kind: &str, mount: &str, name: &str) -> Self {
        let url = owner_revocation::form_url(kind, mount, name);
        let path = format!("/{}", owner_revocation::api_path(kind, mount, name));
        Self::link("Revoke tokens", url, path).secondary()
    }

    /// Never highlighted: for an action that is rare or disruptive.
    pub(super) fn secondary(self) -> Self {
        Self {
            is_primary: false,
            ..self
        }
    }

    /// Reads a secret at `path`.
    pub(super) fn read_secret(label: &'static str, url: String, path: String) -> Self {
        Self {
            capability: "read",
            posts_immediately: true,
            ..Self::link(label, url, path)
        }
    }
}

/// The buttons for those `actions` that the user's policies allow.
pub(super) async fn render_buttons(task: &TaskRequest, actions: &[ActionButton]) -> Html {
    let paths: Vec<_> = actions
        .iter()
        .map(|action| match action.capability_path.strip_prefix('/') {
            Some(path) => path.to_owned(),
            None => task.api_path(&action.capability_path),
        })
        .collect();
    let path_refs: Vec<_> = paths.iter().map(String::as_str).collect();
    let capabilities = task.user.capabilities_at(&path_refs).await;
    let allowed = actions.iter().zip(&paths).filter(|(action, path)| {
        capabilities.allows(action.capability, path)
            || (action.capability == "patch" && capabilities.allows("update", path))
    });
    html! {
        @for (index, (action, _)) in allowed.enumerate() {
            @let is_delete = action.capability == "delete";
            @let is_main = index == 0 && action.is_primary && !is_delete;
            @if action.posts_immediately {
                form method="post" action=(action.url) {
                    button.button.primary[is_main] { (action.label) }
                }
            } @else {
                a.button.primary[is_main].danger[is_delete] href=(action.url) { (action.label) }
            }
        }
    }
}

/// Redirects a GET request, for an action that only a submitted form may run.
pub(super) fn require_form_submission(task: &TaskRequest) -> Result<(), EarlyResponse> {
    match task.form {
        Some(_) => Ok(()),
        None => Err(EarlyResponse::new(Redirect::to(&task.current_url()))),
    }
}

impl TaskResource<'_> {
    /// Serves the pages that all resources have.
    pub(super) async fn serve(&self, task: &TaskRequest) -> PageResult {
        match (task.item_name.as_str(), task.action()) {
            ("", "") => self.list(task).await,
            ("", "create") => self.create(task).await,
            ("", _) => Err(task.not_found()),
            (_, "") => self.show(task, Vec::new()).await,
            (_, "edit") => self.edit(task).await,
            (_, "delete") => self.delete(task).await,
            (_, _) => Err(task.not_found()),
        }
    }

    /// The API path of the addressed item, below the mount.
    pub(super) fn item_path(&self, task: &TaskRequest) -> String {
        format!("{}/{}", self.folder, task.item_name)
    }

    /// The data of the addressed item; `None` if the user cannot read it, but may still be able to
    /// use it.
    pub(super) async fn load(&self, task: &TaskRequest) -> Result<Option<Value>, EarlyResponse> {
        let response = task.get(&self.item_path(task)).await;
        Ok(task.none_if_denied(response)?.as_ref().map(flattened_data))
    }

    /// The item's page, with `actions` before the common ones.
    pub(super) async fn show(&self, task: &TaskRequest, actions: Vec<ActionButton>) -> PageResult {
        let response = task.get(&self.item_path(task)).await;
        // Such as a rotation that keeps failing.
        let warnings = page::warnings(&response.body);
        let data = task.none_if_denied(response)?.as_ref().map(flattened_data);
        self.render_item_page(task, data.as_ref(), actions, &warnings)
            .await
    }

    /// Like [`TaskResource::show`], for data that is already loaded, and with `extra_content` below
    /// the settings.
    pub(super) async fn render_item_page(
        &self,
        task: &TaskRequest,
        data: Option<&Value>,
        mut actions: Vec<ActionButton>,
        extra_content: &Html,
    ) -> PageResult {
        let path = self.item_path(task);
        if let Some(kind) = task.token_owner_kind() {
            actions.push(ActionButton::revoke_tokens(
                kind,
                &task.mount,
                &task.item_name,
            ));
        }
        if data.is_some() {
            let (capability, path) = match self.update_method {
                ResourceUpdateMethod::PartialPost | ResourceUpdateMethod::Rewrite(_) => {
                    ("update", path.clone())
                }
                ResourceUpdateMethod::PartialPostToConfig => ("update", format!("{path}/config")),
                ResourceUpdateMethod::Patch => ("patch", path.clone()),
            };
            let edit = ActionButton::link("Edit", task.action_url("edit"), path);
            actions.push(ActionButton { capability, ..edit });
        }
        actions.push(ActionButton::delete(task.action_url("delete"), path));

        let content = html! {
            @match data {
                Some(data) => { (output::render_settings(&(self.fields)(data), data)) },
                None => {
                    p { "Your policies do not allow reading the settings of this " (self.noun) "." }
                }
            }
            (extra_content)
        };
        task.render_page(
            &task.item_name,
            &render_buttons(task, &actions).await,
            &content,
        )
    }

    async fn list(&self, task: &TaskRequest) -> PageResult {
        if let Some(name) = task.query.get_non_empty("open") {
            return Ok(Redirect::to(&task.section_url(&task.section, name)).into_response());
        }
        let subfolder = listing::subfolder(task);
        let folder = format!("{}/{subfolder}", self.folder);
        let folder = folder.trim_end_matches('/');
        let table = match task.none_if_denied(task.list(folder, &[]).await)? {
            Some(listing) => {
                let names = listing
                    .keys()
                    .iter()
                    .map(|key| format!("{subfolder}{key}"))
                    .collect();
                self.render_table(task, names).await
            }
            None => listing::render_list_denied(task, folder, "Name"),
        };
        let may_create = task.may_write(&format!("{}/", self.folder)).await;
        let actions = html! {
            @if may_create {
                a.button.primary href=(task.action_url("create")) { "Create " (self.noun) }
            }
        };
        let content = html! { p.intro { (page::inline_code(self.description)) } (table) };
        task.render_page(self.title, &actions, &content)
    }

    async fn render_table(&self, task: &TaskRequest, mut names: Vec<String>) -> Html {
        let search = listing::render_search_box(task, names.len());
        let search_term = task.query.get("find").trim().case_insensitive_key();
        names.retain(|name| name.case_insensitive_key().contains(&search_term));
        let (names, pagination) = listing::paginate(task, &names);
        let path = |name: &String| format!("{}/{name}", self.folder);
        let paths: Vec<_> = names.iter().map(path).collect();
        let items = task.get_concurrently(&paths).await;

        let mut columns = (self.fields)(&Value::Null);
        columns.retain(|field| self.columns.contains(&field.name));
        let mut headings = vec!["Name"];
        headings.extend(columns.iter().map(|field| field.label));
        let rows = html! {
            @for (name, item) in names.iter().zip(&items) {
                @let stored = flattened_data(item);
                tr {
                    td.mono {
                        a href=(listing::entry_url(task, name)) { (name) }
                        @if !warnings_in(&item.body).is_empty() {
                            " " span.badge.warning { "Warning" }
                        }
                    }
                    @if name.ends_with('/') {
                        @for _ in &columns { td {} }
                    } @else if item.is_ok() {
                        @for field in &columns { td { (output::render_setting(field, &stored)) } }
                    } @else if !columns.is_empty() {
                        td colspan=(columns.len()) { (page::read_failure("Its settings", item)) }
                    }
                }
            }
        };
        html! {
            (search)
            @if names.is_empty() {
                p {
                    "No " (self.title.to_ascii_lowercase())
                    @if search_term.is_empty() { " yet." } @else { " match." }
                }
            } @else {
                (listing::render_table(self.title, &headings, &rows))
                (pagination)
            }
        }
    }

    async fn create(&self, task: &TaskRequest) -> PageResult {
        let title = format!("Create {}", self.noun);
        let mut values = json!({});
        if let Some((name, options)) = self.type_selector {
            let chosen = task.query.get("type");
            if !options.iter().any(|(value, _)| *value == chosen) {
                return render_type_selector(task, &title, options);
            }
            form::set_field(&mut values, name, chosen);
        }

        let name_kind = if task.engine.allows_slash_in_new_name() {
            InputKind::Text
        } else {
            InputKind::Name
        };
        let mut fields = vec![TaskField::new("name", "Name", name_kind).required()];
        fields.extend((self.fields)(&values));
        fields.retain(|field| field.scope != FieldScope::Edit);
        let form = TaskForm {
            values,
            ..TaskForm::new(task, &title, "Create", &fields)
        };

        let mut body = form.submitted_body().await?;
        let name = form::take_field(&mut body, "name");
        let name = name.as_str().unwrap_or_default();
        if name.split('/').any(str::is_empty) {
            return Err(form
                .to_early_response(Some("Name: a slash needs text on both sides."))
                .await);
        }
        if let Err(reason) = self.check_name_is_free(task, name).await {
            return Err(form.to_early_response(Some(&reason)).await);
        }
        let response = form.post(&format!("{}/{name}", self.folder), &body).await?;
        task.redirect_with_notice(&response, &task.section_url(&task.section, name), "created")
    }

    /// Fails if an item has this name, or if the user may neither read nor list the items.
    async fn check_name_is_free(&self, task: &TaskRequest, name: &str) -> Result<(), String> {
        let noun = self.noun;
        let response = task.get(&format!("{}/{name}", self.folder)).await;
        let exists = match response.status {
            404 if response.known_error() == Some(KnownApiError::UnsupportedPath) => {
                return Err(existence::INVALID_NAME_MESSAGE.to_owned());
            }
            404 => false,
            // The listing may show only the folder of such a name.
            403 if name.contains('/') => {
                return Err(format!(
                    "To check that this name is free, your policies must allow reading it as a {noun}."
                ));
            }
            403 => {
                let Some(listing) = task.list(self.folder, &[]).await.ok() else {
                    return Err(format!(
                        "The console cannot check that this name is free. Your policies must allow \
                         reading the {noun} or listing {}.",
                        task.api_path(self.folder)
                    ));
                };
                // Some mounts store names in lowercase.
                let name = name.case_insensitive_key();
                listing
                    .keys()
                    .iter()
                    .any(|key| key.case_insensitive_key() == name)
            }
            _ if response.is_ok() => true,
            _ => return Err(response.error_message()),
        };

        if exists {
            return Err(format!(
                "A {noun} named “{name}” already exists. Choose another name, or edit the existing \
                 {noun}."
            ));
        }
        Ok(())
    }

    async fn edit(&self, task: &TaskRequest) -> PageResult {
        let path = self.item_path(task);
        let read_response = task.get(&path).await;
        if !read_response.is_ok() && task.form.is_none() {
            return Err(task.user.error_page(&read_response));
        }

        let stored = flattened_data(&read_response);
        let mut fields = (self.fields)(&stored);
        fields.retain(|field| field.scope != FieldScope::Create);
        let title = format!("Edit {} {}", self.noun, task.item_name);
        let form = TaskForm {
            values: stored,
            is_edit: true,
            ..TaskForm::new(task, &title, "Save", &fields)
        };

        if read_response.status == 404 {
            return Err(form
                .to_early_response(Some(baseline::DELETED_MESSAGE))
                .await);
        }
        form.require_success(read_response).await?;
        let changes = form.submitted_body().await?;
        if changes == json!({}) {
            return task.redirect_with_notice(
                &ApiResponse::default(),
                &task.current_url(),
                "unchanged",
            );
        }

        let response = match self.update_method {
            ResourceUpdateMethod::PartialPost => task.post(&path, &changes).await,
            ResourceUpdateMethod::PartialPostToConfig => {
                task.post(&format!("{path}/config"), &changes).await
            }
            ResourceUpdateMethod::Rewrite(build_body) => {
                task.post(&path, &build_body(&form.values, changes)).await
            }
            ResourceUpdateMethod::Patch => {
                patch_or_rewrite(task, &path, &form.values, &changes).await
            }
        };
        task.redirect_with_notice(
            &form.require_success(response).await?,
            &task.current_url(),
            "saved",
        )
    }

    async fn delete(&self, task: &TaskRequest) -> PageResult {
        let confirmation = ConfirmationPage {
            question: format!("Delete {} {}?", self.noun, task.item_name),
            consequence: self.deletion_warning,
            button_label: "Delete",
            path: self.item_path(task),
            body: None,
            next_url: task.section_url(&task.section, ""),
            notice: "deleted",
        };
        let owner = task.token_owner_kind().zip(Some(task.item_name.as_str()));
        confirmation.serve_for(task, owner).await
    }
}

/// The `data` of a response. A database connection returns some fields under `connection_details`;
/// they are copied to the top level, where a write has them.
fn flattened_data(response: &ApiResponse) -> Value {
    let mut data = response.data().cloned().unwrap_or_default();
    if let Ok(connection) = response.parse_data::<DatabaseConnectionResponse>() {
        data.extend(connection.connection_details);
    }
    Value::Object(data)
}

/// Sends `changes` as a PATCH. Many policies grant `update` but not `patch`: the stored fields are
/// then written back with the changes.
async fn patch_or_rewrite(
    task: &TaskRequest,
    relative_path: &str,
    stored: &Value,
    changes: &Value,
) -> ApiResponse {
    let path = task.api_path(relative_path);
    if task
        .user
        .capabilities_at(&[&path])
        .await
        .allows("patch", &path)
    {
        let response = task.user.patch(&path, changes).await;
        // `capabilities_at` reports all capabilities if its query fails, so a 403 is still
        // possible.
        if response.status != 403 || response.needs_approval() {
            return response;
        }
    }
    task.user
        .post(&path, &merged(stored, changes.clone()))
        .await
}

/// The `stored` fields, with `changes` in place of theirs.
pub(super) fn merged(stored: &Value, changes: Value) -> Value {
    let mut fields = stored.as_object().cloned().unwrap_or_default();
    if let Value::Object(changes) = changes {
        fields.extend(changes);
    }
    Value::Object(fields)
}

fn render_type_selector(task: &TaskRequest, title: &str, options: SelectOptions) -> PageResult {
    let content = html! {
        p.intro { "Choose the type." }
        div.actions {
            @for (value, label) in options {
                a.button
                    href=(with_query(&task.current_url(), &[("do", "create"), ("type", *value)]))
                {
                    (label)
                }
            }
        }
    };
    task.render_page(title, &html! {}, &content)
}
