//! The handlers of the forms of a KV secret, and the confirmation pages of sharing and of
//! irreversible actions.

use axum::response::{IntoResponse as _, Redirect};
use http::HeaderMap;
use maud::{Html, html};
use serde_json::{Map, Value, json};
use strongroom_responses::engines::KvMetadataResponse;

use super::{
    edit::{self, SecretDraft},
    location::SecretLocation,
    metadata, read,
};
use crate::{
    client::{api::ApiResponse, known_error::KnownApiError},
    layout::page::NavigationArea,
    pages::wrapping,
    request::{
        baseline::{self, FieldEdit, FormBaseline, FormSaveError},
        existence::{self, Existence},
        page_result::{EarlyResponse, PageResult},
        params::FormParams,
        user::ConsoleUser,
    },
};

/// Executes the action in `do`. `more` and `more-new` add an empty row to the edit or create form,
/// `about` saves the metadata, and `remove` deletes the secret with all its versions.
pub(super) async fn dispatch_action(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    headers: &HeaderMap,
    form: &FormParams,
) -> PageResult {
    let version = form.get("version").parse::<u64>().unwrap_or_default();
    let action = form.get("do");
    let created_time = form.get(read::CREATED_TIME_INPUT);
    if matches!(
        action,
        "share" | "delete" | "undelete" | "destroy" | "remove"
    ) {
        require_same_version(user, location, action, version, created_time).await?;
    }

    let (response, notice) = match action {
        "create" => return create_secret(user, location, form).await,
        "recover" => return super::recover::recover_secret(user, location, form).await,
        "more-new" => {
            return edit::show_create_form(user, location, &draft_with_empty_row(form), None).await;
        }
        "more" => {
            let hidden_inputs = html! {
                (read::render_created_time_input(created_time))
                (baseline::render_resubmitted_input(form))
            };
            return edit::show_fields_form(
                user,
                location,
                &draft_with_empty_row(form),
                &hidden_inputs,
                None,
            )
            .await;
        }
        "fields" => return save_fields(user, location, form).await,
        "json" => return save_json(user, location, form).await,
        "about" => return metadata::save_metadata(user, location, form).await,
        "share" => return create_one_time_link(user, location, headers, form).await,
        "delete" => (
            delete_shown_version(user, location, version).await,
            "deleted",
        ),
        "undelete" => {
            let body = json!({ "versions": [version] });
            let path = location.api_path("undelete");
            (user.post(&path, &body).await, "restored")
        }
        "destroy" => {
            let body = json!({ "versions": [version] });
            let path = location.api_path("destroy");
            (user.post(&path, &body).await, "destroyed")
        }
        "remove" => {
            user.require_success(user.delete(&location.api_path("metadata")).await)?;
            let ancestors = location.ancestor_links();
            let folder = ancestors.last().map_or("/ui/secrets/", |(_, url)| url);
            return Ok(Redirect::to(folder).into_response());
        }
        _ => (
            ApiResponse {
                status: 400,
                ..ApiResponse::default()
            },
            "",
        ),
    };

    user.require_success(response)?;
    Ok(location.redirect_with_notice(notice))
}

/// Fails if `version` no longer has this `created_time`. Checks nothing if that is empty, as it is
/// for a user who may not read the metadata.
async fn require_same_version(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    action: &str,
    version: u64,
    created_time: &str,
) -> Result<(), EarlyResponse> {
    if created_time.is_empty() {
        return Ok(());
    }
    let response = user.get(&location.api_path("metadata")).await;
    if !matches!(response.status, 200 | 404) {
        return Err(user.error_page(&response));
    }
    // A load balancer may send the form twice.
    let is_already_removed = action == "remove" && response.status == 404;
    let metadata: KvMetadataResponse = response.parse_data().unwrap_or_default();
    if is_already_removed || read::created_time(&metadata, version) == created_time {
        return Ok(());
    }
    let reason = "The version on the page no longer exists: the secret may have been deleted and \
                  created again. Nothing was changed.";
    Err(user.error_page(&ApiResponse::error(409, reason)))
}

/// Deletes the newest version, after checking that it is the one that was shown (0: the page did
/// not know). The API has no check-and-set for this, so a version that is written between the check
/// and the deletion is deleted instead. Nothing is checked if the user may not read the current
/// version number.
async fn delete_shown_version(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    shown_version: u64,
) -> ApiResponse {
    let newest = match shown_version {
        // There is no version to compare with, and looking up the newest one could read the
        // secret's values.
        0 => Ok(None),
        _ => read::read_current_version(user, location).await,
    };
    match newest {
        Ok(Some((newest, _))) if newest != shown_version => ApiResponse::error(
            409,
            "A newer version was written after the page was loaded. Nothing was deleted.",
        ),
        Ok(_) => user.delete(&location.api_path("data")).await,
        Err(response) => response,
    }
}

fn draft_with_empty_row(form: &FormParams) -> SecretDraft {
    let mut draft = SecretDraft::from_form(form);
    draft.new_entries.push((String::new(), String::new()));
    draft
}

/// Replaces all data of a secret.
async fn write_secret(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    values: Map<String, Value>,
    cas: Option<u64>,
) -> ApiResponse {
    if !location.mount.is_versioned {
        return user
            .post(&location.api_path("data"), &Value::Object(values))
            .await;
    }
    user.post(&location.api_path("data"), &kv2_write_body(values, cas))
        .await
}

fn kv2_write_body(values: Map<String, Value>, cas: Option<u64>) -> Value {
    match cas {
        Some(cas) => json!({ "data": values, "options": { "cas": cas } }),
        None => json!({ "data": values }),
    }
}

async fn create_secret(
    user: &ConsoleUser,
    folder: &SecretLocation<'_>,
    form: &FormParams,
) -> PageResult {
    let draft = SecretDraft::from_form(form);
    let name = draft.name.trim_matches('/');
    let values = match draft
        .json
        .as_deref()
        .map_or_else(|| Ok(draft.changes()), parse_json_object)
    {
        Ok(values) => values,
        Err(reason) => return edit::show_create_form(user, folder, &draft, Some(&reason)).await,
    };

    let location = folder.child(name);
    let reason = if name.is_empty()
        || name
            .split('/')
            .any(|segment| matches!(segment, "" | "." | ".."))
    {
        "Enter a name. Its path segments cannot be empty, “.” or “..”.".to_owned()
    } else if values.is_empty() {
        "Add at least one key.".to_owned()
    } else if let Some(reason) = reason_to_refuse_create(user, &location).await {
        reason
    } else {
        let response = write_secret(user, &location, values, Some(0)).await;
        if response.is_ok() {
            return Ok(location.redirect_with_notice("saved"));
        }
        if response.known_error() == Some(KnownApiError::CasMismatch) {
            "A secret with this name already exists, possibly with only deleted versions. Open it \
             to edit it."
                .to_owned()
        } else {
            response.error_message()
        }
    };
    edit::show_create_form(user, folder, &draft, Some(&reason)).await
}

/// Why creating the secret could overwrite one. KV version 2 uses check-and-set instead.
async fn reason_to_refuse_create(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
) -> Option<String> {
    if location.mount.is_versioned {
        return None;
    }
    match existence::check_path(user, &location.api_path("data")).await {
        Ok(Existence::Absent) => None,
        Ok(Existence::Present) => Some("A secret with this name already exists.".to_owned()),
        Ok(Existence::Unknown) => Some(
            "Your policies do not allow checking whether this secret exists. To write it anyway, \
             open it by name and edit it."
                .to_owned(),
        ),
        Err(response) => Some(response.error_message()),
    }
}

async fn save_fields(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    form: &FormParams,
) -> PageResult {
    let mut draft = SecretDraft::from_form(form);
    let mut expected = ExpectedSecretVersion::from_form(form);
    let changes = draft.changes();
    let saved = if changes.is_empty() {
        Err("There are no changes to save.".to_owned().into())
    } else if location.mount.is_versioned {
        match expected.check_not_recreated(user, location).await {
            Ok(()) => {
                let response = merge_versioned(user, location, changes, &mut draft).await;
                check_write_response(user, location, &response, &mut expected).await
            }
            Err(reason) => Err(reason.into()),
        }
    } else {
        merge_unversioned(user, location, changes, &mut draft, form).await
    };

    let Err(FormSaveError { reason, details }) = saved else {
        return Ok(location.redirect_with_notice("saved"));
    };
    draft.cas = expected.cas;
    let hidden_inputs = html! {
        (read::render_created_time_input(&expected.created_time))
        (baseline::render_resubmitted_input(form))
        (details)
    };
    edit::show_fields_form(user, location, &draft, &hidden_inputs, Some(&reason)).await
}

/// The stored values that `draft` changes; empty for a new secret.
///
/// Fails if the form lists keys of a version that has since been deleted, which check-and-set
/// misses: deleting or destroying a version does not change the current version number. `draft`
/// then keeps only what the user has entered, so that the next attempt saves what the form shows.
async fn read_values_to_merge(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    draft: &mut SecretDraft,
) -> Result<Map<String, Value>, ApiResponse> {
    match read::read_values(user, location, draft.cas.unwrap_or_default()).await {
        Err(response) if response.status == 404 => {}
        values => return values,
    }
    // After a conflict has reported that the secret was deleted, `cas` is 0: do not report it
    // again.
    if draft.existing_entries.is_empty() || draft.cas == Some(0) {
        return Ok(Map::new());
    }

    draft.forget_stored_keys();
    let reason = "The secret’s data was deleted while you were editing. Your input is kept below; \
                  saving again stores only these keys.";
    Err(ApiResponse::error(409, reason))
}

/// `values` with `changes`, in which null removes a key.
fn apply_changes(
    mut values: Map<String, Value>,
    changes: Map<String, Value>,
) -> Map<String, Value> {
    for (name, value) in changes {
        if value.is_null() {
            values.remove(&name);
        } else {
            values.insert(name, value);
        }
    }
    values
}

/// Changes some keys of a secret without versions, unless someone else has changed one of them.
async fn merge_unversioned(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    changes: Map<String, Value>,
    draft: &mut SecretDraft,
    form: &FormParams,
) -> Result<(), FormSaveError> {
    let values = read_values_to_merge(user, location, draft)
        .await
        .map_err(|response| response.error_message())?;
    let edits = changes.iter().map(|(name, value)| FieldEdit {
        name: name.clone(),
        label: name.clone(),
        submitted: if value.is_null() {
            String::new()
        } else {
            value.to_string()
        },
        current: values.get(name).map(Value::to_string).unwrap_or_default(),
        is_secret: true,
    });
    let edits: Vec<_> = edits.collect();
    FormBaseline::from_form(user, form).check_conflicts(user, &edits)?;

    let response = write_secret(user, location, apply_changes(values, changes), None).await;
    check_write_response(
        user,
        location,
        &response,
        &mut ExpectedSecretVersion::default(),
    )
    .await
}

/// Changes some keys of a versioned secret, and keeps the others.
async fn merge_versioned(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    changes: Map<String, Value>,
    draft: &mut SecretDraft,
) -> ApiResponse {
    let cas = draft.cas;
    if read::SecretCapabilities::load(user, location).await.patch {
        let response = user
            .patch(
                &location.api_path("data"),
                &kv2_write_body(changes.clone(), cas),
            )
            .await;
        if !matches!(response.status, 403 | 404) || response.needs_approval() {
            return response;
        }
    }
    // Without `patch`, read the secret and write all of it back with the changes.
    match read_values_to_merge(user, location, draft).await {
        Ok(values) => write_secret(user, location, apply_changes(values, changes), cas).await,
        Err(response) => response,
    }
}

/// The version that a form was loaded with.
#[derive(Default)]
struct ExpectedSecretVersion {
    cas: Option<u64>,
    /// Its `created_time`; empty if that is not known.
    created_time: String,
}

impl ExpectedSecretVersion {
    fn from_form(form: &FormParams) -> Self {
        Self {
            cas: form.get("cas").parse().ok(),
            created_time: form.get(read::CREATED_TIME_INPUT).to_owned(),
        }
    }

    /// Fails if the secret was deleted, and perhaps created again, since the form was loaded.
    /// Check-and-set misses that if the new secret has reached the same version number.
    async fn check_not_recreated(
        &mut self,
        user: &ConsoleUser,
        location: &SecretLocation<'_>,
    ) -> Result<(), String> {
        if self.created_time.is_empty() {
            return Ok(());
        }
        match read::read_current_version(user, location).await {
            // A higher version is left to the write's check-and-set: if a load balancer has sent
            // this form twice, the API recognizes the write by its request ID and replays the first
            // response.
            Ok(Some((current_version, created_time)))
                if created_time != self.created_time
                    && self.cas.is_none_or(|cas| current_version <= cas) =>
            {
                Err(self.advance_after_conflict(current_version, created_time))
            }
            Ok(_) => Ok(()),
            Err(response) => Err(response.error_message()),
        }
    }

    /// Makes the current version the one that the next attempt expects, and returns the message
    /// about the conflict.
    fn advance_after_conflict(&mut self, current_version: u64, created_time: String) -> String {
        let summary = if current_version == 0 {
            "The secret was deleted while you were editing.".to_owned()
        } else if self.cas.is_some_and(|cas| current_version <= cas) {
            "The secret was deleted and created again while you were editing. Review it in another \
             tab."
                .to_owned()
        } else {
            format!(
                "Version {current_version} was written while you were editing. Review it in \
                 another tab."
            )
        };
        self.cas = Some(current_version);
        self.created_time = created_time;
        format!("{summary} Your input is kept below; saving again creates a newer version.")
    }
}

/// Checks the response to a write. If another version was written first, `expected` becomes that
/// version, for the next attempt.
async fn check_write_response(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    response: &ApiResponse,
    expected: &mut ExpectedSecretVersion,
) -> Result<(), FormSaveError> {
    if response.is_ok() {
        return Ok(());
    }
    let reason = response.error_message();
    if response.known_error() != Some(KnownApiError::CasMismatch) {
        return Err(reason.into());
    }
    let Ok(Some((current_version, created_time))) =
        read::read_current_version(user, location).await
    else {
        return Err(reason.into());
    };
    Err(expected
        .advance_after_conflict(current_version, created_time)
        .into())
}

/// Parses a secret's data. The error does not repeat any of it.
fn parse_json_object(text: &str) -> Result<Map<String, Value>, String> {
    match serde_json::from_str::<Value>(text) {
        Ok(Value::Object(values)) => Ok(values),
        Ok(_) => Err("The data must be a JSON object.".to_owned()),
        Err(error) => Err(format!(
            "Invalid JSON at line {}, column {}.",
            error.line(),
            error.column()
        )),
    }
}

async fn save_json(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    form: &FormParams,
) -> PageResult {
    let mut expected = ExpectedSecretVersion::from_form(form);
    let Err(FormSaveError { reason, details }) =
        replace_data(user, location, form, &mut expected).await
    else {
        return Ok(location.redirect_with_notice("saved"));
    };
    let hidden_inputs = html! {
        (read::render_created_time_input(&expected.created_time))
        (baseline::render_resubmitted_input(form))
        (details)
    };
    edit::show_json_form(
        user,
        location,
        form.get("json"),
        expected.cas,
        &hidden_inputs,
        Some(&reason),
    )
    .await
}

/// Replaces a secret's data, unless someone else has changed it.
async fn replace_data(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    form: &FormParams,
    expected: &mut ExpectedSecretVersion,
) -> Result<(), FormSaveError> {
    let values = parse_json_object(form.get("json"))?;
    if !location.mount.is_versioned {
        let current = match read::read_values(user, location, 0).await {
            Ok(current) => current,
            // A user who cannot read the secret got an empty form.
            Err(response) if matches!(response.status, 403 | 404) => Map::new(),
            Err(response) => return Err(response.error_message().into()),
        };
        let edit = FieldEdit {
            name: edit::JSON_BASELINE_KEY.to_owned(),
            label: "Secret data".to_owned(),
            submitted: format!("{:#}", Value::Object(values.clone())),
            current: format!("{:#}", Value::Object(current)),
            is_secret: true,
        };
        FormBaseline::from_form(user, form).check_conflicts(user, &[edit])?;
    }

    expected.check_not_recreated(user, location).await?;
    let response = write_secret(user, location, values, expected.cas).await;
    check_write_response(user, location, &response, expected).await
}

/// Reads the secret with response wrapping, and shows the one-time link.
async fn create_one_time_link(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    headers: &HeaderMap,
    form: &FormParams,
) -> PageResult {
    let ttl = wrapping::selected_ttl(form);
    let version = form.get("version");
    let query = [("version", version)];
    let query: &[_] = if location.mount.is_versioned && !version.is_empty() {
        &query
    } else {
        &[]
    };
    let response = user.require_success(
        user.get_wrapped(&location.api_path("data"), query, ttl)
            .await,
    )?;
    let content = html! {
        div.page-header { div { (location.breadcrumb()) } }
        (wrapping::render_one_time_link(&response, headers, ttl)?)
        p.gap-above { a href=(location.url()) { "Back to the secret" } }
    };
    user.render_page(&location.full_path(), NavigationArea::Secrets, &content)
}

/// Shows the confirmation page for sharing a secret, destroying a version or deleting all versions.
pub(super) async fn show_confirmation(
    user: &ConsoleUser,
    location: &SecretLocation<'_>,
    requested_action: &str,
    query: &FormParams,
) -> PageResult {
    let version = query.get("version");
    let created_time = match query.get_non_empty(read::CREATED_TIME_INPUT) {
        Some(created_time) => created_time.to_owned(),
        None => {
            let history = read::SecretVersionHistory::load(user, location).await?;
            history
                .created_time(version.parse().unwrap_or_default())
                .to_owned()
        }
    };

    let (title, text, button, class): (String, Html, &str, &str) = match requested_action {
        "share" => (
            "Share with a one-time link".to_owned(),
            html! {
                p {
                    "Creates a link that shows this version’s values once, to the first person who \
                     opens it. Creating the link reads the secret with response wrapping."
                }
                (wrapping::render_ttl_field())
            },
            "Create link",
            "button primary",
        ),
        "destroy" => (
            format!("Destroy version {version}?"),
            html! {
                p {
                    "The version’s data is permanently removed from all nodes. Earlier snapshots \
                     still contain it. Other versions are not affected."
                }
            },
            "Destroy version",
            "button danger",
        ),
        _ => (
            "Permanently delete this secret?".to_owned(),
            html! {
                p {
                    "All of its versions and metadata are removed from all nodes. Applications can \
                     no longer read it."
                }
                p { "Earlier snapshots still contain it." }
            },
            "Delete permanently",
            "button danger",
        ),
    };
    let action = if matches!(requested_action, "share" | "destroy") {
        requested_action
    } else {
        "remove"
    };

    let content = html! {
        div.page-header { div { (location.breadcrumb()) } }
        div.card.narrow-form {
            h2 { (title) }
            form method="post" action=(location.url()) {
                input type="hidden" name="version" value=(version);
                (read::render_created_time_input(&created_time))
                (text)
                div.actions.gap-above {
                    button class=(class) name="do" value=(action) { (button) }
                    a.button href=(location.url()) { "Cancel" }
                }
            }
        }
    };
    user.render_page(&location.full_path(), NavigationArea::Secrets, &content)
}
