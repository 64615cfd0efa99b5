//! Forms generated from an endpoint's fields.
//!
//! Invariants
//! - A form that creates first checks that the name is free
//!   ([`existence`](crate::request::existence)). A user who may not check that must confirm the
//!   write.
//! - A form that edits sends the fields that the user changed, unless someone else has changed them
//!   too. An endpoint that resets omitted fields also gets their current values.
//! - A form that edits reads the entry back, and names the edited fields that still have their old
//!   values.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Html, html};
use serde_json::{Map, Value};

use super::{
    ExplorerLocation,
    input::{self, NameSuggestions, PARAMETER_PREFIX, field_label},
    purpose::{self, FormPurpose, FormSituation},
    response,
    spec::{EngineSpec, ExplorerFieldKind, FieldNecessity, FieldSpec, OperationSpec, PathSpec},
    stored::{self, StoredFormValues},
};
use crate::{
    client::{
        api::{ApiMethod, ApiResponse, warnings_in},
        calls::new_request,
        known_error::KnownApiError,
    },
    layout::{
        page::{self, Severity},
        text::with_query,
    },
    request::{
        baseline::{self, FieldEdit, FormBaseline, FormSaveError},
        existence::{Existence, INVALID_NAME_MESSAGE},
        page_frame::SEAL_URL,
        page_result::{EarlyResponse, PageResult},
        params::FormParams,
        user::ConsoleUser,
    },
};

/// Marks a form that was rendered while its entry did not exist.
const NEW_ENTRY_INPUT: &str = "new";
/// The name and label of each checkbox with which the user overrides a check.
const OVERWRITE_CHECKBOX: (&str, &str) = ("overwrite", "Overwrite the entry if it exists");
const UNKNOWN_POLICIES_CHECKBOX: (&str, &str) =
    ("unknown-policies", "Use policies that do not exist yet");
const CLEAR_SECRETS_CHECKBOX: (&str, &str) = ("clear-secrets", "Save without the stored secret");
/// In a long form, these fields follow the required ones, in this order. The others are collapsed.
#[rustfmt::skip]
const PRIMARY_FIELDS: [&str; 37] = [
    "name", "description", "type", "plugin_name", "connection_url", "url", "username", "password",
    "allowed_roles", "db_name", "creation_statements", "plaintext", "ciphertext", "common_name",
    "alt_names", "certificate", "csr", "allowed_domains", "allow_subdomains", "allow_bare_domains",
    "key_type", "policies", "token_policies", "ttl", "default_ttl", "max_ttl", "token_ttl",
    "default_lease_ttl", "max_lease_ttl", "seal_wrap", "rate", "interval", "oidc_discovery_url",
    "oidc_client_id", "oidc_client_secret", "allowed_users", "allow_user_certificates",
];
/// API path prefixes, and the page that is shown after a change below them.
const DEDICATED_PAGES: [(&str, &str); 7] = [
    ("sys/mounts/", "/ui/secrets/"),
    ("sys/auth/", "/ui/access/methods"),
    ("sys/audit/", "/ui/cluster/audit"),
    ("sys/quotas/", "/ui/cluster/quotas"),
    ("sys/storage/raft/snapshot-auto/", "/ui/cluster/snapshots"),
    ("identity/entity/", "/ui/tasks/identity/entities"),
    ("identity/group/", "/ui/tasks/identity/groups"),
];

/// Parses the `do` parameter of a URL or a form.
pub(super) fn parse_method(name: &str) -> Option<ApiMethod> {
    match name {
        "post" => Some(ApiMethod::Post),
        "delete" => Some(ApiMethod::Delete),
        _ => None,
    }
}

/// The URL of the form for a path pattern. The form has inputs for the pattern's parameters.
pub(crate) fn form_url(mount: &str, pattern: &str, action: &str) -> String {
    with_query(
        &super::explorer_url(mount),
        &[("do", action), ("at", pattern)],
    )
}

/// The path that a form addresses.
struct FormPath<'s> {
    path: &'s PathSpec,
    /// Whether the form needs inputs for the path's parameters.
    needs_parameters: bool,
}

/// The pattern in the parameter `at`, or the path of `location` with the suffix in the parameter
/// `below`, or else the path of `location` itself.
fn resolve_path<'s>(
    location: &ExplorerLocation,
    spec: &'s EngineSpec,
    params: &FormParams,
) -> Option<FormPath<'s>> {
    if let Some(pattern) = params.get_non_empty("at") {
        let path = spec.paths.iter().find(|path| path.pattern == pattern)?;
        return Some(FormPath {
            path,
            needs_parameters: true,
        });
    }
    let current_path = spec.best_match(&location.relative_path)?;
    match params.get_non_empty("below") {
        None => Some(FormPath {
            path: current_path,
            needs_parameters: false,
        }),
        Some(suffix) => {
            let pattern = format!("{}{suffix}", current_path.pattern);
            Some(FormPath {
                path: spec.paths.iter().find(|path| path.pattern == pattern)?,
                needs_parameters: true,
            })
        }
    }
}

/// The path of `location` itself, if the form addresses a path below it.
fn parent_spec<'s>(
    location: &ExplorerLocation,
    spec: &'s EngineSpec,
    params: &FormParams,
) -> Option<&'s PathSpec> {
    if !params.has("below") {
        return None;
    }
    spec.best_match(&location.relative_path)
}

/// The parameters of `path` that `location` does not fill in.
fn missing_parameters<'p>(
    location: &ExplorerLocation,
    spec: &EngineSpec,
    path: &'p PathSpec,
    params: &FormParams,
) -> Vec<&'p str> {
    let parent = parent_spec(location, spec, params);
    let filled_count = parent.map_or(0, |parent| parent.parameters().count());
    path.parameters().skip(filled_count).collect()
}

/// Behind a load balancer, `sys/seal` would seal an arbitrary node, so sealing has its own page.
fn redirect_sealing(location: &ExplorerLocation, path: &PathSpec) -> Result<(), EarlyResponse> {
    if location.mount == "sys/" && path.pattern.split('/').next() == Some("seal") {
        return Err(EarlyResponse::new(Redirect::to(SEAL_URL)));
    }
    Ok(())
}

/// Why a submitted form is shown again.
pub(super) struct FormRejection {
    reason: Html,
    /// Name and label of the checkbox that overrides the check.
    override_checkbox: Option<(&'static str, &'static str)>,
    /// Goes inside the form: after a conflict, the newer values and the checkbox that replaces
    /// them.
    details: Html,
}

impl FormRejection {
    fn new(reason: &str) -> Self {
        Self::with_override(page::inline_code(reason), None)
    }

    fn with_override(
        reason: Html,
        override_checkbox: Option<(&'static str, &'static str)>,
    ) -> Self {
        Self {
            reason,
            override_checkbox,
            details: html! {},
        }
    }
}

impl From<FormSaveError> for FormRejection {
    fn from(error: FormSaveError) -> Self {
        Self {
            reason: html! { (error.reason) },
            override_checkbox: None,
            details: error.details,
        }
    }
}

/// Shows the form of an endpoint: empty, with the stored values, or after a `rejection` with the
/// submitted ones.
pub(super) async fn show_form(
    user: &ConsoleUser,
    location: &ExplorerLocation,
    spec: &EngineSpec,
    method: ApiMethod,
    params: &FormParams,
    rejection: Option<FormRejection>,
) -> PageResult {
    let Some(FormPath {
        path,
        needs_parameters,
    }) = resolve_path(location, spec, params)
    else {
        return Ok(page::not_found().await.into_response());
    };
    redirect_sealing(location, path)?;
    let Some(operation) = path.operation(method).or_else(|| path.operations.first()) else {
        return Ok(page::not_found().await.into_response());
    };

    let purpose = |situation| FormPurpose::classify(location, path, operation.method, situation);
    let existing = FormSituation {
        needs_parameters,
        is_new: false,
    };
    let mut stored = None;
    if purpose(existing) == FormPurpose::Edit && rejection.is_none() {
        let read = StoredFormValues::read(user, path, &read_path(path, &location.path())).await;
        // Saving an empty form would overwrite the stored values that could not be read.
        if read.response.is_unavailable() {
            return Err(user.error_page(&read.response));
        }
        stored = Some(read);
    }
    let status = stored.as_ref().map(|stored| stored.response.status);
    // This endpoint only creates, and the entry may exist: go to the endpoint that edits it.
    if let (Some(200 | 403), Some(suffix)) = (status, spec.update_endpoint_suffix(path)) {
        let editor_url = super::explorer_url(&format!("{}{suffix}", location.path()));
        return Ok(Redirect::to(&with_query(&editor_url, &[("do", "post")])).into_response());
    }

    // Fields are filled only from a rejected submission, never from the query: a crafted link could
    // otherwise hide a value among the collapsed fields.
    let empty = FormParams::default();
    let submitted = if rejection.is_some() { params } else { &empty };
    let is_new =
        stored.as_ref().is_some_and(StoredFormValues::is_absent) || submitted.has(NEW_ENTRY_INPUT);
    let purpose = purpose(FormSituation { is_new, ..existing });
    let parameters = if needs_parameters {
        missing_parameters(location, spec, path, params)
    } else {
        Vec::new()
    };

    let (primary_fields, advanced_fields) = partition_fields(location, path, operation, purpose);
    let names = NameSuggestions::load(user, &location.mount, &operation.fields).await;
    let is_expanded = rejection.is_some() || primary_fields.len() < 3;

    let baseline_inputs = match &stored {
        Some(stored) => render_baseline(user, &operation.fields, stored),
        None => baseline::render_resubmitted_input(submitted),
    };

    let values = stored.map(|stored| stored.values).unwrap_or_default();
    let render_input =
        |field: &FieldSpec| input::render_field(field, values.get(&field.name), submitted, &names);
    let content = html! {
        (render_form_header(location, path, operation, needs_parameters))
        @if let Some(rejection) = &rejection {
            (page::alert(Severity::Error, &html! { b { "Request failed. " } (rejection.reason) }))
        }
        @if let Some(warning) = purpose.warning(location, path) {
            (page::alert(Severity::Warning, &html! { (warning) }))
        }
        @if status == Some(403) { (render_unreadable_warning()) }
        form.narrow-form method="post" action=(location.url()) {
            @for name in ["at", "below"] {
                @if params.has(name) { input type="hidden" name=(name) value=(params.get(name)); }
            }
            @if is_new { input type="hidden" name=(NEW_ENTRY_INPUT); }
            (baseline_inputs)
            @if let Some(rejection) = &rejection { (rejection.details) }
            (render_override_checkboxes(rejection.as_ref(), submitted))
            @for name in parameters {
                @let declared = operation.parameters.iter().find(|field| field.name == name);
                (input::render_parameter(name, declared, params))
            }
            @for field in primary_fields { (render_input(field)) }
            @if !advanced_fields.is_empty() {
                details.field open[is_expanded] {
                    summary { "More settings" }
                    @for field in advanced_fields { (render_input(field)) }
                }
            }
            (render_form_buttons(location, path, operation, purpose, needs_parameters))
        }
    };
    location.render_page(user, &content)
}

fn render_unreadable_warning() -> Html {
    let text = html! {
        "Your policies do not allow reading the current values. Saving may reset the fields that \
         you leave empty."
    };
    page::alert(Severity::Warning, &text)
}

/// The breadcrumb and the operation's summary.
fn render_form_header(
    location: &ExplorerLocation,
    path: &PathSpec,
    operation: &OperationSpec,
    needs_parameters: bool,
) -> Html {
    let (ancestors, heading) = match needs_parameters {
        true => (
            vec![(
                location.path().trim_end_matches('/').to_owned(),
                location.url(),
            )],
            path.pattern.split("/{").next().unwrap_or_default(),
        ),
        false => (location.ancestor_links(), location.last_segment()),
    };
    html! {
        div.page-header {
            div {
                (page::breadcrumb(&ancestors, heading))
                p { (page::inline_code(operation.summary.trim_end_matches('.'))) "." }
            }
        }
    }
}

fn render_baseline(user: &ConsoleUser, fields: &[FieldSpec], stored: &StoredFormValues) -> Html {
    let values = fields
        .iter()
        .map(|field| (field.name.as_str(), stored.canonical_text(field)));
    baseline::render_hidden_input(user, values)
}

/// The checkbox that overrides the failed check, and those that the user has already checked.
fn render_override_checkboxes(rejection: Option<&FormRejection>, submitted: &FormParams) -> Html {
    let offered_override = rejection.and_then(|rejection| rejection.override_checkbox);
    html! {
        @for checkbox @ (name, text) in [OVERWRITE_CHECKBOX, UNKNOWN_POLICIES_CHECKBOX, CLEAR_SECRETS_CHECKBOX] {
            @if offered_override == Some(checkbox) || submitted.has(name) {
                div.field {
                    label.checkbox {
                        input type="checkbox" name=(name) checked[submitted.has(name)];
                        span { (text) }
                    }
                }
            }
        }
    }
}

fn render_form_buttons(
    location: &ExplorerLocation,
    path: &PathSpec,
    operation: &OperationSpec,
    purpose: FormPurpose,
    needs_parameters: bool,
) -> Html {
    let action = match operation.method {
        ApiMethod::Delete => "delete",
        ApiMethod::Get | ApiMethod::List => "get",
        ApiMethod::Post | ApiMethod::Patch => "post",
    };
    let class = if purpose == FormPurpose::Delete {
        "button danger"
    } else {
        "button primary"
    };
    let cancel_url = if needs_parameters {
        location.url()
    } else {
        super::explorer_url(&read_path(path, &location.path()))
    };

    html! {
        div.actions.gap-above {
            button class=(class) name="do" value=(action) { (purpose.button_label(path)) }
            a.button href=(cancel_url) { "Cancel" }
        }
    }
}

/// The fields that are visible at first, and those that are collapsed.
fn partition_fields<'o>(
    location: &ExplorerLocation,
    path: &PathSpec,
    operation: &'o OperationSpec,
    purpose: FormPurpose,
) -> (Vec<&'o FieldSpec>, Vec<&'o FieldSpec>) {
    let is_hidden = |field: &FieldSpec| {
        // With an ID, the request would update an existing entry instead of creating one.
        let is_id = matches!(field.name.as_str(), "id" | "method_id");
        purpose == FormPurpose::SelectEntry
            || (is_id && purpose::is_identity_collection(location, path))
            || path.parameters().any(|name| name == field.name)
    };
    let rank = |field: &FieldSpec| PRIMARY_FIELDS.iter().position(|name| *name == field.name);
    let fields = operation.fields.iter().filter(|field| !is_hidden(field));
    let (mut primary_fields, mut advanced_fields): (Vec<_>, Vec<_>) = fields.partition(|field| {
        field.necessity() == FieldNecessity::Required
            || operation.fields.len() <= 8
            || rank(field).is_some()
    });
    primary_fields.sort_by_key(|field| {
        (
            field.necessity() != FieldNecessity::Required,
            rank(field).unwrap_or(PRIMARY_FIELDS.len()),
            field.necessity(),
        )
    });
    advanced_fields.sort_by_key(|field| field.necessity());
    (primary_fields, advanced_fields)
}

/// Where the values that are written to `target` can be read.
fn read_path(path: &PathSpec, target: &str) -> String {
    match path.edits_parent_entry() {
        true => parent_folder(target).trim_end_matches('/').to_owned(),
        false => target.to_owned(),
    }
}

/// The API path of a submitted form.
fn target_path(
    location: &ExplorerLocation,
    spec: &EngineSpec,
    path: &PathSpec,
    needs_parameters: bool,
    params: &FormParams,
) -> String {
    let value = |name: &str| params.get(&format!("{PARAMETER_PREFIX}{name}"));
    let current_path = parent_spec(location, spec, params);
    match (needs_parameters, current_path) {
        (false, _) => location.path(),
        (true, None) => format!("{}{}", location.mount, path.fill_parameters(value)),
        (true, Some(current_path)) => {
            let rest = path
                .pattern
                .get(current_path.pattern.len()..)
                .unwrap_or_default();
            let rest = PathSpec {
                pattern: rest.to_owned(),
                operations: Vec::new(),
                is_of_plugin: path.is_of_plugin,
            };
            format!("{}{}", location.path(), rest.fill_parameters(value))
        }
    }
}

/// A submitted form.
struct ExplorerSubmission<'a> {
    user: &'a ConsoleUser,
    location: &'a ExplorerLocation,
    path: &'a PathSpec,
    operation: &'a OperationSpec,
    purpose: FormPurpose,
    /// The API path that the request is sent to.
    target: String,
    params: &'a FormParams,
}

pub(super) async fn submit_form(
    user: &ConsoleUser,
    location: &ExplorerLocation,
    spec: &EngineSpec,
    params: &FormParams,
) -> PageResult {
    let method = parse_method(params.get("do")).unwrap_or(ApiMethod::Get);
    let Some(FormPath {
        path,
        needs_parameters,
    }) = resolve_path(location, spec, params)
    else {
        return Ok(page::not_found().await.into_response());
    };
    redirect_sealing(location, path)?;
    let operation = path.operation(method).or_else(|| path.operations.first());
    let Some(operation) = operation else {
        return Ok(page::not_found().await.into_response());
    };

    let situation = FormSituation {
        needs_parameters,
        is_new: params.has(NEW_ENTRY_INPUT),
    };
    let purpose = FormPurpose::classify(location, path, method, situation);
    let mut target = target_path(location, spec, path, needs_parameters, params);
    if purpose == FormPurpose::SelectEntry {
        let editor_url = with_query(&super::explorer_url(&target), &[("do", "post")]);
        return Ok(Redirect::to(&editor_url).into_response());
    }
    if purpose == FormPurpose::Create {
        // With a trailing slash, the existence check could read the path as a folder, while the
        // write would go to the entry.
        target.truncate(target.trim_end_matches('/').len());
    }

    let submission = ExplorerSubmission {
        user,
        location,
        path,
        operation,
        purpose,
        target,
        params,
    };
    match submission.execute(method).await {
        Ok((response, unchanged_fields)) => submission.render_result(&response, &unchanged_fields),
        Err(rejection) => show_form(user, location, spec, method, params, Some(rejection)).await,
    }
}

impl ExplorerSubmission<'_> {
    /// Sends the request. Returns the response, and the labels of the edited fields that still have
    /// their old values.
    async fn execute(
        &self,
        method: ApiMethod,
    ) -> Result<(ApiResponse, Vec<String>), FormRejection> {
        let stored = self.read_stored().await;
        let fields = match &stored {
            Some(stored) => self.edited_fields(stored)?,
            None => self.operation.fields.iter().collect(),
        };
        if fields.is_empty() && stored.is_some() {
            let status = 204;
            return Ok((
                ApiResponse {
                    status,
                    ..ApiResponse::default()
                },
                Vec::new(),
            ));
        }

        let body = match method {
            ApiMethod::Post => Some(self.build_and_check_body(&fields, stored.as_ref()).await?),
            ApiMethod::Get | ApiMethod::List | ApiMethod::Patch | ApiMethod::Delete => None,
        };
        let token = Some(self.user.session.token.as_str());
        let request = new_request(token, method, &self.target, body.as_ref());
        let response = self.user.send(request).await;
        if self.purpose == FormPurpose::Create
            && response.known_error() == Some(KnownApiError::UnsupportedPath)
        {
            return Err(FormRejection::new(INVALID_NAME_MESSAGE));
        }
        if !response.is_ok() {
            return Err(FormRejection::new(&response.error_message()));
        }

        let (Some(before), Some(after)) = (stored, self.read_stored().await) else {
            return Ok((response, Vec::new()));
        };
        let unchanged_fields = fields.iter().filter(|field| {
            let submitted = input::submitted_text(field, self.params);
            before.values.get(&field.name).is_some_and(|old| {
                after.values.get(&field.name) == Some(old)
                    && !field
                        .kind
                        .is_same_value(&field.kind.format_value(old), &submitted)
            })
        });
        Ok((
            response,
            unchanged_fields
                .map(|field| field_label(&field.name))
                .collect(),
        ))
    }

    /// The entry that is edited; `None` if the form does not edit, or its entry is still to be
    /// created.
    async fn read_stored(&self) -> Option<StoredFormValues> {
        if self.purpose != FormPurpose::Edit {
            return None;
        }
        let stored =
            StoredFormValues::read(self.user, self.path, &read_path(self.path, &self.target)).await;
        (!stored.is_absent() || !self.params.has(NEW_ENTRY_INPUT)).then_some(stored)
    }

    /// The fields that the user has changed. Fails if writing them could undo another write.
    fn edited_fields(&self, stored: &StoredFormValues) -> Result<Vec<&FieldSpec>, FormRejection> {
        let response = &stored.response;
        let params = self.params;
        if stored.is_absent() {
            return Err(FormRejection::new(baseline::DELETED_MESSAGE));
        }
        // Only a form that was loaded without the stored values can be saved without them.
        if response.is_unavailable() || (!response.is_ok() && params.has(input::HAD_VALUE_INPUT)) {
            let reason = format!(
                "The current values cannot be read. {}",
                response.error_message()
            );
            return Err(FormRejection::new(&reason));
        }
        if params.has(NEW_ENTRY_INPUT) {
            return Err(FormRejection::new(
                "This entry already exists: it was created after the form was opened. Open the \
                 form again to edit it.",
            ));
        }

        let baseline = FormBaseline::from_form(self.user, params);
        let (primary_fields, advanced_fields) =
            partition_fields(self.location, self.path, self.operation, self.purpose);
        let mut edited = Vec::new();
        let mut edits = Vec::new();
        for field in primary_fields.into_iter().chain(advanced_fields) {
            let edit = FieldEdit {
                name: field.name.clone(),
                label: field_label(&field.name),
                submitted: field.canonical_text(&input::submitted_text(field, params)),
                current: stored.canonical_text(field),
                is_secret: field.kind == ExplorerFieldKind::Secret,
            };
            if baseline.is_edited(&edit) {
                edited.push(field);
                edits.push(edit);
            }
        }

        baseline.check_conflicts(self.user, &edits)?;
        Ok(edited)
    }

    /// Builds the request body that writes `edited`, and runs the checks that the user has not
    /// overridden.
    async fn build_and_check_body(
        &self,
        edited: &[&FieldSpec],
        stored: Option<&StoredFormValues>,
    ) -> Result<Value, FormRejection> {
        let fields = &self.operation.fields;
        let params = self.params;
        let mut body =
            input::build_body(edited, params).map_err(|reason| FormRejection::new(&reason))?;
        if let Some(stored) = stored
            && !stored::is_partial_write(self.location, self.path)
        {
            let is_untouched = |field: &&FieldSpec| {
                edited
                    .iter()
                    .all(|edited_field| edited_field.name != field.name)
            };
            let untouched = fields.iter().filter(is_untouched);
            body.extend(
                untouched
                    .filter_map(|field| Some((field.name.clone(), stored.value_to_resend(field)?))),
            );
        }

        let empty = Map::new();
        let before = stored.map_or(&empty, |stored| &stored.values);
        // An endpoint that reports `token_reviewer_jwt_set` instead of the value also drops the
        // value if a write omits it.
        let is_set = |name: &str| before.get(&format!("{name}_set")) == Some(&Value::Bool(true));
        let lost_secret = fields
            .iter()
            .find(|field| is_set(&field.name) && !body.contains_key(&field.name));
        if let Some(field) = lost_secret
            && !params.has(CLEAR_SECRETS_CHECKBOX.0)
        {
            return Err(FormRejection::with_override(
                html! {
                    "Saving would remove the stored value of “" (field_label(&field.name))
                    "”, which cannot be read back. Enter it again, or confirm below."
                },
                Some(CLEAR_SECRETS_CHECKBOX),
            ));
        }

        let body = Value::Object(body);
        if self.purpose == FormPurpose::Create {
            self.check_name_is_free(&body).await?;
        }

        if params.has(UNKNOWN_POLICIES_CHECKBOX.0) {
            return Ok(body);
        }
        let names = NameSuggestions::load(self.user, &self.location.mount, fields).await;
        let unknown = names.unknown_policies(edited, params, before);
        if unknown.is_empty() {
            return Ok(body);
        }
        Err(FormRejection::with_override(
            html! {
                "These policies do not exist: " code { (unknown.join(", ")) }
                ". Correct the names, or confirm them below."
            },
            Some(UNKNOWN_POLICIES_CHECKBOX),
        ))
    }

    async fn check_name_is_free(&self, body: &Value) -> Result<(), FormRejection> {
        let existence =
            purpose::check_existence(self.user, self.location, self.path, &self.target, body);
        match existence
            .await
            .map_err(|response| FormRejection::new(&response.error_message()))?
        {
            Existence::Absent => Ok(()),
            Existence::Unknown if self.params.has(OVERWRITE_CHECKBOX.0) => Ok(()),
            Existence::Unknown => Err(FormRejection::with_override(
                html! {
                    "Your policies do not allow checking whether this name is in use. To write it \
                     anyway, confirm below."
                },
                Some(OVERWRITE_CHECKBOX),
            )),
            Existence::Present => Err(FormRejection::with_override(
                html! {
                    "An entry with this name already exists. Choose another name"
                    @if self.path.creates_named_entry() {
                        ", or "
                        a href=(super::explorer_url(&self.target)) { "open the existing entry" }
                    }
                    "."
                },
                None,
            )),
        }
    }

    /// The page after a successful request.
    fn render_result(&self, response: &ApiResponse, unchanged_fields: &[String]) -> PageResult {
        let Self {
            user,
            location,
            path,
            target,
            ..
        } = self;
        let is_readable = path.operation(ApiMethod::Get).is_some() || path.edits_parent_entry();
        let has_secrets = response::has_secrets(response, target);
        // A response that only repeats the settings is replaced by a redirect to their page.
        let only_repeats_settings = matches!(self.purpose, FormPurpose::Create | FormPurpose::Edit)
            && is_readable
            && !has_secrets
            && warnings_in(&response.body).is_empty();

        let result_path = match self.purpose {
            FormPurpose::Delete => parent_folder(target).to_owned(),
            FormPurpose::Create | FormPurpose::Edit if is_readable => read_path(path, target),
            FormPurpose::Create
            | FormPurpose::Edit
            | FormPurpose::SelectEntry
            | FormPurpose::Read
            | FormPurpose::Execute => location.mount.clone(),
        };

        if unchanged_fields.is_empty() && (response.body.is_null() || only_repeats_settings) {
            let dedicated_page = DEDICATED_PAGES
                .iter()
                .find(|(path, _)| target.starts_with(path));
            let success_url = || with_query(&super::explorer_url(&result_path), &[("done", "")]);
            let redirect_url =
                dedicated_page.map_or_else(success_url, |(_, page)| (*page).to_owned());
            return Ok(Redirect::to(&redirect_url).into_response());
        }

        let back_url = match self.purpose == FormPurpose::Edit {
            true => super::explorer_url(&result_path),
            false => location.url(),
        };
        let content = html! {
            div.page-header {
                div {
                    (location.breadcrumb())
                    @if unchanged_fields.is_empty() {
                        p {
                            "The request succeeded."
                            @if has_secrets {
                                " Copy the secret values that you need: they may not be shown \
                                 again."
                            }
                        }
                    }
                }
            }
            @if !unchanged_fields.is_empty() {
                (page::alert(Severity::Warning, &html! {
                    b { "Some changes had no effect. " }
                    "The server accepted the request, but these fields kept their previous values: "
                    (unchanged_fields.join(", ")) "."
                }))
            }
            (response::render_response_for_path(user, response, target))
            p.gap-above { a href=(back_url) { "Back" } }
        };
        location.render_page(user, &content)
    }
}

/// The folder that contains `path`, with its trailing slash.
fn parent_folder(path: &str) -> &str {
    path.trim_end_matches('/')
        .rfind('/')
        .and_then(|index| path.get(..=index))
        .unwrap_or(path)
}
