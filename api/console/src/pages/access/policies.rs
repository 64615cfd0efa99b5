//! The list of policies, and an editor that marks an invalid line and tests a policy before it is
//! saved.

use axum::{
    extract::Path,
    response::{IntoResponse as _, Redirect},
};
use maud::{Html, html};
use serde_json::{Map, json};
use strongroom_kit::case::Case as _;
use strongroom_responses::access::AclPolicyResponse;

use super::explain::{self, CapabilitySubject};
use crate::{
    layout::{
        page::{self, NavigationArea, Severity},
        text::{percent_encode_path, with_query},
    },
    request::{
        baseline::{self, FieldEdit, FormBaseline, FormSaveError},
        existence::{self, Existence},
        form::FormBody,
        page_result::PageResult,
        params::{FormParams, QueryParams},
        user::ConsoleUser,
    },
};

/// The initial text of a new policy.
const NEW_POLICY_TEMPLATE: &str = "# Describe the purpose of this policy.\n\
                                   path \"secret/data/app/*\" {\n  capabilities = [\"read\"]\n}\n";
const EXPLAIN_PATH: &str = "sys/capabilities/explain";

/// Lists the policies, or redirects to the editor if the query parameter `name` is that of a new
/// policy.
pub(crate) async fn list_policies(
    user: ConsoleUser,
    QueryParams(query): QueryParams,
) -> PageResult {
    let names = user
        .require_success(user.list("sys/policies/acl").await)?
        .keys();
    let new_name = query.get_non_empty("name");
    if let Some(new_name) =
        new_name.filter(|new_name| !names.iter().any(|name| name.eq_ignore_case(new_name)))
    {
        return Ok(Redirect::to(&policy_url(new_name)).into_response());
    }

    let content = html! {
        (super::render_access_tabs(&user, "Policies"))
        @if let Some(name) = new_name {
            (page::alert(Severity::Error, &html! {
                "A policy named " b { (name) }
                " already exists. Choose another name, or edit the existing policy."
            }))
        }
        div.columns {
            div {
                h1 { "Policies" }
                table.gap-above {
                    (page::table_head("Policies", &["Name"]))
                    tbody {
                        @for name in &names {
                            tr {
                                td.mono {
                                    @if name == "root" {
                                        "root " span.muted { "grants all capabilities" }
                                    } @else {
                                        a href=(policy_url(name)) { (name) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            @if user.preloaded_capabilities.allows_write("sys/policies/acl/") {
                section {
                    h2 { "New policy" }
                    form action="/ui/access/policies" {
                        label for="name" { "Name" }
                        input.mono #name name="name" required autocapitalize="none"
                            spellcheck="false";
                        div.actions.gap-above { button.button { "Create policy" } }
                    }
                }
            }
        }
    };
    user.render_page("Policies", NavigationArea::Access, &content)
}

fn policy_url(name: &str) -> String {
    format!("/ui/access/policies/{}", percent_encode_path(name))
}

/// The contents of the editor.
struct PolicyDraft<'a> {
    text: &'a str,
    is_new: bool,
    /// The inputs that detect a concurrent change ([`baseline`]).
    baseline_inputs: Html,
}

impl<'a> PolicyDraft<'a> {
    fn from_form(form: &'a FormParams) -> Self {
        Self {
            text: form.get("policy"),
            is_new: form.has("new"),
            baseline_inputs: baseline::render_resubmitted_input(form),
        }
    }
}

/// Shows the editor, with the template if the policy does not exist.
pub(crate) async fn show_policy(
    user: ConsoleUser,
    Path(name): Path<String>,
    QueryParams(query): QueryParams,
) -> PageResult {
    let response = user.get(&format!("sys/policies/acl/{name}")).await;
    let (text, is_new) = match response.status {
        404 => (NEW_POLICY_TEMPLATE.to_owned(), true),
        _ => {
            let stored: AclPolicyResponse = user.require_success(response)?.parse_data()?;
            (stored.policy, false)
        }
    };

    let notice = query.has("done").then(|| {
        page::alert(
            Severity::Success,
            &html! { "Saved. The policy applies from the next request." },
        )
    });
    let line = query.get("line").parse().ok();
    let draft = PolicyDraft {
        text: &text,
        is_new,
        baseline_inputs: baseline::render_hidden_input(&user, [("policy", &text)]),
    };
    render_policy_page(&user, &name, &draft, &query, line, notice).await
}

async fn render_policy_page(
    user: &ConsoleUser,
    name: &str,
    draft: &PolicyDraft<'_>,
    params: &FormParams,
    line: Option<usize>,
    notice: Option<Html>,
) -> PageResult {
    let text = draft.text;
    let is_new = draft.is_new;
    let path = params.get("path").trim();
    let test_result = match path {
        "" => None,
        path => {
            let policies = Map::from_iter([(name.to_owned(), text.into())]);
            Some(
                explain::render_capabilities(
                    user,
                    &CapabilitySubject::Policies(&policies),
                    path,
                    name,
                )
                .await,
            )
        }
    };

    let capabilities = user
        .capabilities_at(&[&format!("sys/policies/acl/{name}")])
        .await;
    let policy_path = format!("sys/policies/acl/{name}");
    let has_error = notice.is_some() && line.is_some();

    let content = html! {
        (super::render_access_tabs(user, "Policies"))
        div.page-header {
            div {
                h1.mono { (name) }
                p.muted {
                    @if is_new {
                        "This policy has not been saved yet."
                    } @else {
                        "Changes apply immediately to all tokens that have this policy."
                    }
                }
            }
        }
        form.columns.equal method="post" action=(policy_url(name)) {
            @if is_new { input type="hidden" name="new"; }
            section {
                h2 { "Test the policy" }
                p.muted {
                    "Shows the capabilities of a token that has only this policy, using the text \
                     in the editor."
                }
                div.field.inline {
                    div {
                        label for="path" { "Path" }
                        input.mono #path name="path" value=(path) placeholder="secret/data/app"
                            autocapitalize="none" spellcheck="false";
                    }
                    button.button name="do" value="try" { "Test" }
                }
                @if let Some(test_result) = test_result { (test_result) }
            }
            section {
                h2 { label for="policy" { "Policy" } }
                (render_editor(text, line, has_error))
                @if let Some(notice) = notice { div #checked { (notice) } }
                (draft.baseline_inputs)
                div.actions.gap-above {
                    @if capabilities.allows_write(&policy_path) {
                        button.button.primary name="do" value="save" { "Save policy" }
                    }
                    @if user.preloaded_capabilities.allows_write(EXPLAIN_PATH) {
                        button.button name="do" value="check" { "Validate" }
                    }
                    @if !is_new
                        && capabilities.allows("delete", &policy_path)
                        && name != "default"
                    {
                        button.button.danger name="do" value="ask" { "Delete" }
                    }
                }
            }
        }
    };
    user.render_page(name, NavigationArea::Access, &content)
}

fn render_editor(text: &str, line: Option<usize>, has_error: bool) -> Html {
    let lines = text.lines().count().max(12) + 2;
    html! {
        div.editor {
            pre aria-hidden="true" {
                @for number in 1..=lines {
                    @if Some(number) == line { mark.error[has_error] { (number) } }
                    @else { (number) }
                    "\n"
                }
            }
            textarea #policy name="policy" rows=(lines) wrap="off" spellcheck="false"
                aria-invalid=[has_error.then_some("true")]
            {
                "\n" (text)
            }
        }
    }
}

/// Tests (`do=try`), validates (`check`), deletes (`ask` for the confirmation page, then `delete`)
/// or saves a policy.
pub(crate) async fn submit_policy(
    user: ConsoleUser,
    Path(name): Path<String>,
    FormBody(form): FormBody,
) -> PageResult {
    let path = format!("sys/policies/acl/{name}");
    let mut draft = PolicyDraft::from_form(&form);
    match form.get("do") {
        "try" => return render_policy_page(&user, &name, &draft, &form, None, None).await,
        "check" => return validate_policy(&user, &name, &form).await,
        "ask" => return render_delete_confirmation(&user, &name),
        "delete" => {
            user.require_success(user.delete(&path).await)?;
            return Ok(Redirect::to("/ui/access/policies").into_response());
        }
        _ => {}
    }

    let Err(FormSaveError { reason, details }) = save_policy(&user, &path, &form).await else {
        return Ok(Redirect::to(&with_query(&policy_url(&name), &[("done", "")])).into_response());
    };
    draft.baseline_inputs = html! { (draft.baseline_inputs) (details) };
    let notice = page::alert(Severity::Error, &html! { b { "Not saved. " } (reason) });
    render_policy_page(
        &user,
        &name,
        &draft,
        &form,
        error_line_number(&reason),
        Some(notice),
    )
    .await
}

/// Writes the policy, unless someone else has created, changed or deleted it while the editor was
/// open.
async fn save_policy(
    user: &ConsoleUser,
    path: &str,
    form: &FormParams,
) -> Result<(), FormSaveError> {
    let text = form.get("policy");
    let mut body = json!({ "policy": text });
    if form.has("new") {
        if existence::check_path(user, path)
            .await
            .map_err(|response| response.error_message())?
            != Existence::Absent
        {
            let reason = "A policy with this name already exists. Copy your text, then reload the \
                          page to see it.";
            return Err(reason.to_owned().into());
        }
    } else {
        let stored = user.get(path).await;
        if !stored.is_ok() && stored.status != 404 {
            return Err(stored.error_message().into());
        }

        let current: AclPolicyResponse = stored.parse_data().map_err(String::from)?;
        let edit = FieldEdit {
            name: "policy".to_owned(),
            label: "Policy".to_owned(),
            submitted: text.to_owned(),
            current: current.policy,
            is_secret: false,
        };
        let baseline = FormBaseline::from_form(user, form);
        baseline.check_conflicts(user, std::slice::from_ref(&edit))?;
        let is_unchanged = edit.submitted == edit.current.replace("\r\n", "\n");
        if is_unchanged && stored.is_ok() {
            return Ok(());
        }

        // A write replaces the whole policy, so this setting must be sent again.
        if current.allow_slashes_in_identity_templates {
            body = json!({ "policy": text, "allow_slashes_in_identity_templates": true });
        }
    }

    let response = user.post(path, &body).await;
    if response.is_ok() {
        Ok(())
    } else {
        Err(response.error_message().into())
    }
}

/// Has the server parse the policy without storing it.
async fn validate_policy(user: &ConsoleUser, name: &str, form: &FormParams) -> PageResult {
    let text = form.get("policy");
    let body = json!({ "paths": [EXPLAIN_PATH], "policies": { name: text } });
    let response = user.post(EXPLAIN_PATH, &body).await;
    let (severity, message) = match response.is_ok() {
        true => (
            Severity::Success,
            "The policy is valid. It has not been saved.".to_owned(),
        ),
        false => (Severity::Error, response.error_message()),
    };
    let notice = html! {
        (page::alert(severity, &html! { (message) }))
        (page::warnings(&response.body))
    };
    render_policy_page(
        user,
        name,
        &PolicyDraft::from_form(form),
        form,
        error_line_number(&message),
        Some(notice),
    )
    .await
}

/// The line number in a parse error.
fn error_line_number(message: &str) -> Option<usize> {
    let (_, rest) = message.split_once("line ")?;
    let end = rest
        .find(|letter: char| !letter.is_ascii_digit())
        .unwrap_or(rest.len());
    rest.get(..end)?.parse().ok()
}

fn render_delete_confirmation(user: &ConsoleUser, name: &str) -> PageResult {
    let content = html! {
        div.card.narrow {
            h1 { "Delete the policy " span.mono { (name) } "?" }
            p { "Tokens that have this policy immediately lose the capabilities that it grants." }
            form method="post" action=(policy_url(name)) {
                div.actions.gap-above {
                    button.button.danger name="do" value="delete" { "Delete policy" }
                    a.button href=(policy_url(name)) { "Cancel" }
                }
            }
        }
    };
    user.render_page(name, NavigationArea::Access, &content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_number_is_extracted_from_a_parse_error() {
        assert_eq!(
            error_line_number("failed to parse policy: line 12: no capability"),
            Some(12)
        );
        assert_eq!(error_line_number("at line 3"), Some(3));
        assert_eq!(error_line_number("offline mode"), None);
        assert_eq!(error_line_number("nothing"), None);
    }
}
