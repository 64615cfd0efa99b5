//! Shows a token's capabilities at a path, and the policy rules that decide them.

use axum::response::Response;
use maud::{Html, html};
use serde_json::{Map, Value, json};
use strongroom_responses::access::{ExplainCapabilitiesResponse, ExplainedRule, Explanation};

use crate::{
    client::api::{ApiResponse, MalformedResponse},
    layout::{
        page::{self, NavigationArea, Severity},
        text::percent_encode_path,
    },
    request::{
        form::FormBody,
        page_result::{EarlyResponse, PageResult},
        params::{FormParams, QueryParams},
        user::ConsoleUser,
    },
};

const EXPLAIN_PATH: &str = "sys/capabilities/explain";
/// The API name and the label of each capability.
const CAPABILITIES: [(&str, &str); 6] = [
    ("read", "Read"),
    ("list", "List"),
    ("create", "Create"),
    ("update", "Update"),
    ("patch", "Patch"),
    ("delete", "Delete"),
];

/// Whose capabilities are checked.
pub(super) enum CapabilitySubject<'a> {
    /// The logged-in user.
    Caller,
    /// A token or an accessor.
    Token(&'a str),
    /// A token that has exactly these policies, given as texts by name.
    Policies(&'a Map<String, Value>),
}

/// Shows the empty form. It is submitted by POST, so that the token appears in no URL.
pub(crate) async fn show_capabilities_form(
    user: ConsoleUser,
    QueryParams(query): QueryParams,
) -> PageResult {
    render_page(&user, &query, None)
}

/// Shows the form with the result of the check.
pub(crate) async fn check_capabilities(user: ConsoleUser, FormBody(form): FormBody) -> PageResult {
    let token = form.get("token").trim();
    let subject = if token.is_empty() {
        CapabilitySubject::Caller
    } else {
        CapabilitySubject::Token(token)
    };
    let result = render_capabilities(&user, &subject, form.get("path").trim(), "").await;
    render_page(&user, &form, Some(&result))
}

fn render_page(
    user: &ConsoleUser,
    params: &FormParams,
    result: Option<&Html>,
) -> Result<Response, EarlyResponse> {
    let content = html! {
        (super::render_access_tabs(user, "Capabilities"))
        div.page-header {
            div {
                h1 { "Check a token’s capabilities" }
                p { "Shows what a token can do at a path, and which policy rule decides it." }
            }
        }
        div.columns.equal {
            form method="post" action="/ui/access/ask" {
                div.field {
                    label for="token" { "Token or accessor" }
                    input.mono #token name="token" type="password" autocomplete="off"
                        spellcheck="false" aria-describedby="token-hint";
                    p.hint #token-hint { "Leave empty to check your own token." }
                }
                div.field {
                    label for="path" { "Path" }
                    input.mono #path name="path" required value=(params.get("path"))
                        placeholder="secret/data/app" autocapitalize="none" spellcheck="false";
                }
                div.actions { button.button.primary { "Check" } }
            }
            div { @if let Some(result) = result { (result) } }
        }
    };
    user.render_page("Capabilities", NavigationArea::Access, &content)
}

/// Renders each capability at `path` with the rules that decide it. Links to lines of
/// `current_policy` stay on the page.
pub(super) async fn render_capabilities(
    user: &ConsoleUser,
    subject: &CapabilitySubject<'_>,
    path: &str,
    current_policy: &str,
) -> Html {
    let path = path
        .strip_prefix("/v1/")
        .unwrap_or(path)
        .trim_start_matches('/');

    let mut rows = Vec::new();
    let mut warnings = Html::default();
    for (capability, name) in CAPABILITIES {
        let response = request_explanation(user, subject, path, capability).await;
        // The error is shown in place, because an error page would lose the text in the editor.
        if !response.is_ok() {
            return page::alert(Severity::Error, &html! { (response.error_message()) });
        }

        let explanations = response.parse_data::<ExplainCapabilitiesResponse>().ok();
        // The only entry is for `path`, but its key may differ: the server trims the path.
        let Some(explanation) = explanations.and_then(|all| all.paths.into_values().next()) else {
            return page::alert(Severity::Error, &html! { (MalformedResponse::MESSAGE) });
        };
        rows.push((capability, name, explanation));
        // They are the same for every capability.
        warnings = page::warnings(&response.body);
    }
    html! { (warnings) (render_capability_table(&rows, path, current_policy)) }
}

async fn request_explanation(
    user: &ConsoleUser,
    subject: &CapabilitySubject<'_>,
    path: &str,
    operation: &str,
) -> ApiResponse {
    let paths = [path];
    let body = match subject {
        CapabilitySubject::Caller => json!({ "paths": paths, "operation": operation }),
        CapabilitySubject::Policies(policies) => {
            json!({ "paths": paths, "operation": operation, "policies": policies })
        }
        CapabilitySubject::Token(text) => {
            // The dot is only a hint: a custom token ID has none, and an accessor that was imported
            // from a Vault namespace has one.
            let (likely_field, other_field) = match text.contains('.') {
                true => ("token", "accessor"),
                false => ("accessor", "token"),
            };
            let body = |field: &str| json!({ "paths": paths, "operation": operation, field: text });
            let response = user.post(EXPLAIN_PATH, &body(likely_field)).await;
            if response.status != 400 {
                return response;
            }
            let retried = user.post(EXPLAIN_PATH, &body(other_field)).await;
            return retried.ok().unwrap_or(response);
        }
    };
    user.post(EXPLAIN_PATH, &body).await
}

/// Each of `rows` is a capability's API name, its label, and the API's explanation for it.
fn render_capability_table(
    rows: &[(&str, &str, Explanation)],
    path: &str,
    current_policy: &str,
) -> Html {
    // The API treats create and update as one operation, so the same rule decides both.
    let has_capability = |explanation: &Explanation, capability: &str| {
        let mut granted = explanation.capabilities.iter();
        granted.any(|granted| granted == capability || granted == "root")
    };
    let allowed: Vec<&str> = rows
        .iter()
        .filter(|(capability, _, explanation)| has_capability(explanation, capability))
        .map(|(_, name, _)| *name)
        .collect();
    let heading = match allowed.as_slice() {
        [] => "No capabilities at this path.".to_owned(),
        names if names.len() == CAPABILITIES.len() => "All capabilities at this path.".to_owned(),
        names => format!(
            "Capabilities at this path: {}.",
            names.join(", ").to_ascii_lowercase()
        ),
    };

    // Capabilities with the same result for the same reason share a row.
    let mut grouped_rows: Vec<(Vec<&str>, bool, Html)> = Vec::new();
    for (capability, name, explanation) in rows {
        let is_granted = has_capability(explanation, capability);
        let reason = render_reason(explanation, is_granted, current_policy);
        let text = reason.clone().into_string();
        match grouped_rows
            .iter_mut()
            .find(|(_, _, existing_reason)| existing_reason.clone().into_string() == text)
        {
            Some((names, ..)) => names.push(*name),
            None => grouped_rows.push((vec![*name], is_granted, reason)),
        }
    }

    html! {
        div.explanation role="status" {
            h3 { (heading) }
            div.scroll tabindex="0" role="region" aria-label="Capabilities and reasons" {
                table {
                    caption.sr-only { "Capabilities at " (path) }
                    thead {
                        tr {
                            th scope="col" { "Capability" }
                            th scope="col" { "Granted" }
                            th scope="col" { "Reason" }
                        }
                    }
                    tbody {
                        @for (names, is_granted, reason) in &grouped_rows {
                            tr {
                                th scope="row" { @for name in names { div { (name) } } }
                                td { @if *is_granted { b.success { "Yes" } } @else { b { "No" } } }
                                td { (reason) }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn render_reason(explanation: &Explanation, is_granted: bool, current_policy: &str) -> Html {
    html! {
        @match (explanation.decided_by.first(), is_granted) {
            (None, true) => "The root policy grants all capabilities.",
            (None, false) => "No rule matches this path.",
            (Some(rule), true) => { (render_rule_link(rule, current_policy)) " grants it." },
            (Some(rule), false) => {
                (render_rule_link(rule, current_policy))
                " is the most specific matching rule and does not grant it."
            }
        }
        @for rule in explanation.passed_over.iter().take(2) {
            " "
            span.muted {
                (render_rule_link(rule, current_policy)) " is ignored because it is less specific."
            }
        }
    }
}

/// A link to the policy line that defines `rule`.
fn render_rule_link(rule: &ExplainedRule, current_policy: &str) -> Html {
    let ExplainedRule { policy, line, .. } = rule;
    html! {
        @if policy == current_policy {
            a href="#policy" { "Line " (line) }
        } @else {
            a href={ "/ui/access/policies/" (percent_encode_path(policy)) "?line=" (line) } {
                (policy) ", line " (line)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        client::api::ApiMethod,
        testing::{MockConsoleApi, send_as_browser},
    };

    #[tokio::test]
    async fn the_testers_show_a_warning_once() {
        for (uri, form) in [
            ("/ui/access/ask", "path=a"),
            ("/ui/access/policies/p", "do=try&path=a"),
            ("/ui/access/policies/p", "do=check"),
        ] {
            let body =
                json!({ "data": { "paths": { "a": {} } }, "warnings": ["matches no mount"] });
            let api =
                MockConsoleApi::with_kv_mount().with_response(ApiMethod::Post, EXPLAIN_PATH, body);
            let (_, page, _) = send_as_browser(api, "POST", uri, form).await;
            assert_eq!(page.matches("matches no mount").count(), 1, "{form}");
        }
    }
}
