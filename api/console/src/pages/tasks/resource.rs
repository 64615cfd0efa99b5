//! List, create, show, edit and delete pages for named items, such as roles, keys and users.
//!
//! Invariants
//! - The API creates and updates at one path. Creating therefore checks that the name is free, and editing that the item still exists.
//!   The API has no check-and-set for these items, so a write between the check and ours is not detected.
//! - An edit leaves every field that the user did not change as it is stored, including fields that the form does not have.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Markup, html};
use serde_json::{Value, json};
use strongroom_kit::case::Case as _;

use super::{
    confirm::Confirmation,
    field::{Field, Input, Options, Scope},
    form::{self, Form},
    listing, output,
    task::Task,
};
use crate::{
    client::api::{Said, at},
    layout::{page, text::with_query},
    request::{
        baseline,
        outcome::{Outcome, Stop},
    },
};

/// How the API changes an existing item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Update {
    /// A POST changes the fields that it has.
    Merge,
    /// A POST to `NAME/config` changes the fields that it has.
    Config,
    /// A PATCH changes the fields that it has. A POST resets all others.
    Patch,
}

/// A type of named item.
pub(super) struct Resource {
    /// The API path of its listing, below the mount.
    pub(super) folder: &'static str,
    pub(super) title: &'static str,
    pub(super) noun: &'static str,
    pub(super) about: &'static str,
    /// The consequence of deleting one.
    pub(super) deletion: &'static str,
    /// The fields of an item with this data.
    pub(super) fields: fn(&Value) -> Vec<Field>,
    /// The fields that the listing shows.
    pub(super) columns: &'static [&'static str],
    /// A field that is chosen before the others because it determines them, and its options.
    pub(super) variants: Option<(&'static str, Options)>,
    pub(super) update: Update,
}

/// A button on an item's page.
pub(super) struct Action {
    label: &'static str,
    /// The API path below the mount that the user must have access to.
    path: String,
    capability: &'static str,
    address: String,
    /// Whether the button acts at once, instead of leading to a form.
    is_form: bool,
    /// Whether it is highlighted if it is the first button.
    is_primary: bool,
}

impl Action {
    /// Leads to a form that writes to `path`.
    pub(super) fn link(label: &'static str, address: String, path: String) -> Self {
        Self {
            label,
            path,
            capability: "update",
            address,
            is_form: false,
            is_primary: true,
        }
    }

    /// Never highlighted: for an action that is rare or disruptive.
    pub(super) fn secondary(self) -> Self {
        Self {
            is_primary: false,
            ..self
        }
    }

    /// Reads a secret at `path`.
    pub(super) fn read(label: &'static str, address: String, path: String) -> Self {
        Self {
            capability: "read",
            is_form: true,
            ..Self::link(label, address, path)
        }
    }
}

/// The buttons for those `actions` that the user's policies allow.
pub(super) async fn buttons(task: &Task, actions: &[Action]) -> Markup {
    let paths: Vec<_> = actions
        .iter()
        .map(|action| task.path(&action.path))
        .collect();
    let asked: Vec<_> = paths.iter().map(String::as_str).collect();
    let rights = task.user.rights_at(&asked).await;
    let allowed = actions.iter().zip(&paths).filter(|(action, path)| {
        rights.may(action.capability, path)
            || (action.capability == "patch" && rights.may("update", path))
    });
    html! {
        @for (index, (action, _)) in allowed.enumerate() {
            @let is_delete = action.capability == "delete";
            @let is_main = index == 0 && action.is_primary && !is_delete;
            @if action.is_form { form method="post" action=(action.address) { button.button.main[is_main] { (action.label) } } }
            @else { a.button.main[is_main].danger[is_delete] href=(action.address) { (action.label) } }
        }
    }
}

/// Stops a link to an action that only a form may run.
pub(super) fn require_form(task: &Task) -> Result<(), Stop> {
    match task.form {
        Some(_) => Ok(()),
        None => Err(Stop::with(Redirect::to(&task.here()))),
    }
}

impl Resource {
    /// Serves the pages that all resources have.
    pub(super) async fn serve(&self, task: &Task) -> Outcome {
        match (task.name.as_str(), task.action()) {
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
    pub(super) fn path(&self, task: &Task) -> String {
        format!("{}/{}", self.folder, task.name)
    }

    /// The data of the addressed item; `None` if the user cannot read it, but may still be able to use it.
    pub(super) async fn load(&self, task: &Task) -> Result<Option<Value>, Stop> {
        let said = task.get(&self.path(task)).await;
        Ok(task.permitted(said)?.as_ref().map(data))
    }

    /// The item's page, with `actions` before the common ones.
    pub(super) async fn show(&self, task: &Task, actions: Vec<Action>) -> Outcome {
        let data = self.load(task).await?;
        self.page(task, data.as_ref(), actions, &html! {}).await
    }

    /// As [`Resource::show`], for data that is loaded, and with `more` below the settings.
    pub(super) async fn page(
        &self,
        task: &Task,
        data: Option<&Value>,
        mut actions: Vec<Action>,
        more: &Markup,
    ) -> Outcome {
        let path = self.path(task);
        if data.is_some() {
            let (capability, path) = match self.update {
                Update::Merge => ("update", path.clone()),
                Update::Config => ("update", format!("{path}/config")),
                Update::Patch => ("patch", path.clone()),
            };
            let edit = Action::link("Edit", task.link_to("edit"), path);
            actions.push(Action { capability, ..edit });
        }
        actions.push(Action {
            capability: "delete",
            ..Action::link("Delete", task.link_to("delete"), path)
        });
        let content = html! {
            @match data {
                Some(data) => { (output::settings(&(self.fields)(data), data)) }
                None => { p { "Your policies do not allow reading the settings of this " (self.noun) "." } }
            }
            (more)
        };
        task.page(&task.name, &buttons(task, &actions).await, &content)
    }

    async fn list(&self, task: &Task) -> Outcome {
        if let Some(name) = task.query.given("open") {
            return Ok(Redirect::to(&task.link(&task.section, name)).into_response());
        }
        let listed = match task.permitted(task.list(self.folder, &[]).await)? {
            Some(listing) => self.table(task, listing.keys()).await,
            None => listing::denied(task, self.folder, "Name"),
        };
        let may_create = task.may_write(&format!("{}/", self.folder)).await;
        let actions = html! {
            @if may_create { a.button.main href=(task.link_to("create")) { "Create " (self.noun) } }
        };
        let content = html! { p.about { (page::words(self.about)) } (listed) };
        task.page(self.title, &actions, &content)
    }

    async fn table(&self, task: &Task, mut names: Vec<String>) -> Markup {
        let search = listing::search(task, names.len());
        let wanted = task.query.get("find").trim().loose_case();
        names.retain(|name| name.loose_case().contains(&wanted));
        let (names, pages) = listing::paginate(task, &names);
        let path = |name: &String| format!("{}/{name}", self.folder);
        let paths: Vec<_> = names.iter().map(path).collect();
        let items = task.get_all(&paths).await;
        let mut columns = (self.fields)(&Value::Null);
        columns.retain(|field| self.columns.contains(&field.name));
        let mut headings = vec!["Name"];
        headings.extend(columns.iter().map(|field| field.label));
        let rows = html! {
            @for (name, item) in names.iter().zip(&items) {
                @let stored = data(item);
                tr {
                    td.path { a href=(task.link(&task.section, name)) { (name) } }
                    @for field in &columns { td { @if item.is_ok() { (output::setting(field, &stored)) } } }
                }
            }
        };
        html! {
            (search)
            @if names.is_empty() { p { "No " (self.title.to_ascii_lowercase()) @if wanted.is_empty() { " yet." } @else { " match." } } }
            @else { (listing::table(self.title, &headings, &rows)) (pages) }
        }
    }

    async fn create(&self, task: &Task) -> Outcome {
        let title = format!("Create {}", self.noun);
        let mut values = json!({});
        if let Some((name, options)) = self.variants {
            let chosen = task.query.get("type");
            if !options.iter().any(|(value, _)| *value == chosen) {
                return choose_variant(task, &title, options);
            }
            form::set(&mut values, name, chosen);
        }
        let mut fields = vec![Field::new("name", "Name", Input::Name).required()];
        fields.extend((self.fields)(&values));
        fields.retain(|field| field.scope != Scope::Edit);
        let form = Form {
            values,
            ..Form::new(task, &title, "Create", &fields)
        };
        let mut body = form.body().await?;
        let name = form::take(&mut body, "name");
        let name = name.as_str().unwrap_or_default();
        if let Err(why) = self.check_free(task, name).await {
            return Err(form.show(Some(&why)).await);
        }
        let said = form.post(&format!("{}/{name}", self.folder), &body).await?;
        task.done(&said, &task.link(&task.section, name), "created")
    }

    /// Fails unless it is certain that no item has this name.
    async fn check_free(&self, task: &Task, name: &str) -> Result<(), String> {
        let noun = self.noun;
        let said = task.get(&format!("{}/{name}", self.folder)).await;
        let exists = match said.status {
            404 => false,
            403 => {
                let Some(listing) = task.list(self.folder, &[]).await.ok() else {
                    return Err(format!(
                        "The console cannot check that this name is free. Your policies must allow reading the {noun} or listing {}.",
                        task.path(self.folder)
                    ));
                };
                // Some mounts store names in lowercase.
                let name = name.loose_case();
                listing.keys().iter().any(|key| key.loose_case() == name)
            }
            _ if said.is_ok() => true,
            _ => return Err(said.why()),
        };
        if exists {
            return Err(format!(
                "A {noun} named “{name}” already exists. Choose another name, or edit the existing {noun}."
            ));
        }
        Ok(())
    }

    async fn edit(&self, task: &Task) -> Outcome {
        let path = self.path(task);
        let read = task.get(&path).await;
        if !read.is_ok() && task.form.is_none() {
            return Err(task.user.refused(&read));
        }
        let stored = data(&read);
        let mut fields = (self.fields)(&stored);
        fields.retain(|field| field.scope != Scope::Create);
        let title = format!("Edit {} {}", self.noun, task.name);
        let form = Form {
            values: stored,
            is_edit: true,
            ..Form::new(task, &title, "Save", &fields)
        };
        if read.status == 404 {
            return Err(form.show(Some(baseline::DELETED)).await);
        }
        form.check(read).await?;
        let changes = form.body().await?;
        if changes == json!({}) {
            return task.done(&Said::default(), &task.here(), "unchanged");
        }
        let said = match self.update {
            Update::Merge => task.post(&path, &changes).await,
            Update::Config => task.post(&format!("{path}/config"), &changes).await,
            Update::Patch => patch(task, &path, &form.values, &changes).await,
        };
        task.done(&form.check(said).await?, &task.here(), "saved")
    }

    async fn delete(&self, task: &Task) -> Outcome {
        let confirmation = Confirmation {
            question: format!("Delete {} {}?", self.noun, task.name),
            consequence: self.deletion,
            verb: "Delete",
            path: self.path(task),
            body: None,
            next: task.link(&task.section, ""),
            notice: "deleted",
        };
        confirmation.serve(task).await
    }
}

/// The `data` of a response. A database connection is written flat but returns some fields nested; those are moved up.
fn data(said: &Said) -> Value {
    let mut data = said.data().cloned().unwrap_or_default();
    if let Value::Object(details) = at(at(&said.body, "data"), "connection_details") {
        data.extend(details.clone());
    }
    Value::Object(data)
}

/// Many policies grant `update` but not `patch`. Without it, the stored fields are written back with the changes.
async fn patch(task: &Task, inner: &str, stored: &Value, changes: &Value) -> Said {
    let path = task.path(inner);
    if task.user.rights_at(&[&path]).await.may("patch", &path) {
        let said = task.user.patch(&path, changes).await;
        // A token that cannot query its capabilities appears to have all of them.
        if said.status != 403 {
            return said;
        }
    }
    let mut whole = stored.as_object().cloned().unwrap_or_default();
    whole.extend(changes.as_object().cloned().unwrap_or_default());
    task.user.post(&path, &Value::Object(whole)).await
}

fn choose_variant(task: &Task, title: &str, options: Options) -> Outcome {
    let content = html! {
        p.about { "Choose the type." }
        div.actions {
            @for (value, label) in options {
                a.button href=(with_query(&task.here(), &[("do", "create"), ("type", *value)])) { (label) }
            }
        }
    };
    task.page(title, &html! {}, &content)
}
