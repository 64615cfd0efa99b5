//! Revokes all tokens and leases of an entity, a user or a role. The form takes a name instead of
//! offering a list, because the owner may have been deleted.

use maud::{Html, html};
use serde_json::json;
use strongroom_responses::leases::OwnerRevocationResponse;

use crate::{
    client::api::{ApiResponse, MalformedResponse},
    layout::{
        page::{self, NavigationArea, Severity},
        text::{pluralize, with_query},
    },
    request::{
        form::FormBody,
        page_result::PageResult,
        params::{FormParams, QueryParams},
        user::ConsoleUser,
    },
};

pub(crate) const URL: &str = "/ui/revoke";
const TITLE: &str = "Revoke tokens and leases";
const KINDS: [(&str, &str); 3] = [("user", "User"), ("role", "Role"), ("entity", "Entity")];

/// The URL of the form, filled in for one owner.
pub(crate) fn form_url(kind: &str, mount: &str, name: &str) -> String {
    with_query(URL, &[("kind", kind), ("mount", mount), ("name", name)])
}

pub(crate) fn api_path(kind: &str, mount: &str, name: &str) -> String {
    let (kind, default_mount) = match kind {
        "entity" => return format!("sys/leases/revoke-entity/{name}"),
        "role" => ("role", "approle"),
        _ => ("user", "userpass"),
    };
    let mount = mount.trim().trim_matches('/');
    let mount = match mount.strip_prefix("auth/").unwrap_or(mount) {
        "" => default_mount,
        mount => mount,
    };
    format!("sys/leases/revoke-{kind}/auth/{mount}/{name}")
}

pub(crate) async fn show_form(user: ConsoleUser, QueryParams(query): QueryParams) -> PageResult {
    user.render_page(TITLE, NavigationArea::Access, &render_form(&query, None))
}

fn render_form(params: &FormParams, error: Option<String>) -> Html {
    html! {
        div.page-header { h1 { (TITLE) } }
        (page::error_alert("The revocation failed.", error))
        form.card.narrow method="post" action=(URL) {
            p {
                "All tokens of this owner stop working, with their child tokens and leases. This \
                 cannot be undone."
            }
            div.field {
                label for="kind" { "Owner" }
                select #kind name="kind" {
                    @for (kind, label) in KINDS {
                        option value=(kind) selected[kind == params.get("kind")] { (label) }
                    }
                }
            }
            div.field {
                label for="name" { "Name" }
                input.mono #name name="name" required value=(params.get("name"))
                    autocapitalize="none" spellcheck="false" aria-describedby="name-hint";
                p.hint #name-hint {
                    "A deleted user or role is found too. For an entity, enter its name or ID."
                }
            }
            div.field {
                label for="mount" { "Auth method path" }
                input.mono #mount name="mount" value=(params.get("mount"))
                    autocapitalize="none" spellcheck="false" aria-describedby="mount-hint";
                p.hint #mount-hint {
                    "If empty, userpass for a user, and approle for a role. An entity is revoked \
                     in all auth methods."
                }
            }
            div.actions.gap-above { button.button.danger { "Revoke" } }
        }
    }
}

pub(crate) async fn revoke(user: ConsoleUser, FormBody(form): FormBody) -> PageResult {
    let name = form.get("name").trim();
    let path = api_path(form.get("kind"), form.get("mount"), name);
    let response = user.post(&path, &json!({})).await;
    if response.status == 400 {
        let content = render_form(&form, Some(response.error_message()));
        return user.render_page(TITLE, NavigationArea::Access, &content);
    }
    let response = user.require_success(response)?;
    let content = html! {
        div.page-header { h1 { "Tokens and leases of " span.mono { (name) } } }
        (render_result(&response)?)
    };
    user.render_page(TITLE, NavigationArea::Access, &content)
}

/// What a successful revocation has revoked, and what it has left.
pub(crate) fn render_result(response: &ApiResponse) -> Result<Html, MalformedResponse> {
    let result: OwnerRevocationResponse = response.parse_data()?;
    Ok(html! {
        @if result.tokens + result.leases > 0 {
            (page::alert(Severity::Success, &html! {
                "Revoked " (pluralize(result.tokens, "service token", "service tokens"))
                ", and queued " (pluralize(result.leases, "lease", "leases")) " for revocation."
            }))
        }
        (page::warnings(&response.body))
        @if result.batch_tokens_revoked { p { "Any batch tokens are revoked." } }
        @if result.leases > 0 {
            p { a href="/ui/cluster/leases" { "Leases" } " lists the revocations that fail." }
        }
        h2 { "Not affected" }
        ul { @for sentence in &result.remaining { li { (sentence) } } }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        client::api::ApiMethod,
        testing::{MockConsoleApi, send_as_browser},
    };

    #[tokio::test]
    async fn the_result_shows_counts_warnings_and_what_remains() {
        for (form, path) in [
            ("kind=user&name=a", "user/auth/userpass/a"),
            ("kind=role&name=a&mount=auth/ci/", "role/auth/ci/a"),
            ("kind=entity&name=a", "entity/a"),
        ] {
            let data = json!({ "tokens": 2, "remaining": ["Orphans."] });
            let body = json!({ "data": data, "warnings": ["Other aliases."] });
            let path = format!("sys/leases/revoke-{path}");
            let api = MockConsoleApi::with_kv_mount().with_response(ApiMethod::Post, &path, body);
            let (_, page, _) = send_as_browser(api, "POST", URL, form).await;
            for text in ["2 service tokens", "Orphans.", "Other aliases."] {
                assert!(page.contains(text), "{form}: {text}");
            }
        }
    }
}
