//! The user's own account: changing a userpass password, and enrolling in MFA.
//!
//! The logins come from the token's entity, which exists only in its own namespace. In any other,
//! the same username would be someone else's.

use maud::{Html, html};
use strongroom_kit::case::Case as _;
use strongroom_responses::access::AliasSummary;

use super::{
    mfa_enrollment,
    record::{IdentitySummary, mount_of},
};
use crate::{
    client::api::json_field,
    layout::text::with_query,
    pages::tasks::{
        field::{InputKind, TaskField},
        form::{TaskForm, take_field},
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

const TITLE: &str = "Your account";
const PASSWORD: TaskField =
    TaskField::new("password", "New password", InputKind::Password).required();
const REPEATED: TaskField =
    TaskField::new("repeated", "Repeat the new password", InputKind::Password).required();

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    let explain = |text: &str| task.render_page(TITLE, &html! {}, &html! { p { (text) } });
    if task.user.entity_id.is_empty() {
        return explain(
            "This token has no entity. To manage your password or MFA, log in with an auth method.",
        );
    }
    if task.action() == "enroll" {
        return mfa_enrollment::enroll_self(task).await;
    }
    let response = task
        .get(&format!("entity/id/{}", task.user.entity_id))
        .await;
    if matches!(response.status, 403 | 404) {
        return explain(
            "Your entity cannot be read here. Switch to the namespace in which you logged in. Your \
             policies must allow reading your own entity, as the default policy does.",
        );
    }
    let entity: IdentitySummary = task.user.require_success(response)?.parse_data()?;
    let logins: Vec<_> = entity
        .all_aliases()
        .filter(|alias| alias.mount.mount_type.as_deref() == Some("userpass"))
        .collect();
    let chosen = logins
        .iter()
        .find(|alias| alias.id == task.query.get("alias"));
    match (task.action(), chosen) {
        ("", _) => show(task, &entity, &logins).await,
        ("password", Some(login)) => change_password(task, login).await,
        _ => Err(task.not_found()),
    }
}

/// Usernames ignore case, but policies do not: they may spell it as the alias or in lowercase.
async fn password_path(task: &TaskRequest, login: &AliasSummary) -> String {
    let path_of = |name: &str| format!("{}users/{name}/password", mount_of(login));
    let path = path_of(&login.name);
    if task
        .user
        .capabilities_at(&[&path])
        .await
        .allows("update", &path)
    {
        return path;
    }
    path_of(&login.name.fold_case())
}

/// A button, or the capability that the user lacks for it.
async fn render_action(
    task: &TaskRequest,
    label: &str,
    query: &[(&str, &str)],
    path: &str,
) -> Html {
    let capabilities = task.user.capabilities_at(&[path]).await;
    html! {
        p.intro.gap-above {
            @if capabilities.allows("update", path) {
                a.button href=(with_query(&task.current_url(), query)) { (label) }
            } @else {
                "Ask an administrator: this needs " code { "update" } " on " code { (path) } "."
            }
        }
    }
}

async fn show(
    task: &TaskRequest,
    entity: &IdentitySummary,
    logins: &[&AliasSummary],
) -> PageResult {
    let mut passwords = Vec::new();
    for login in logins {
        let label = match logins {
            [_] => "Change password".to_owned(),
            _ => format!("Change password in {}", mount_of(login)),
        };
        let query = [("do", "password"), ("alias", login.id.as_str())];
        passwords
            .push(render_action(task, &label, &query, &password_path(task, login).await).await);
    }
    let path = task.api_path(mfa_enrollment::SELF_PATH);
    let enroll = render_action(
        task,
        "Set up an authenticator app",
        &[("do", "enroll")],
        &path,
    )
    .await;
    let content = html! {
        dl.properties {
            dt { "Logins" } dd.mono { (entity.describe_aliases()) }
            dt { "Entity" } dd.mono { (entity.name) }
        }
        section {
            h2 { "Password" }
            @for action in &passwords { (action) }
            @if passwords.is_empty() {
                p { "Strongroom stores no password for you. Change it at your identity provider." }
            }
        }
        section { h2 { "Multi-factor authentication" } (enroll) }
    };
    task.render_page(TITLE, &html! {}, &content)
}

async fn change_password(task: &TaskRequest, login: &AliasSummary) -> PageResult {
    let description = format!(
        "For `{}` in `{}`. Your sessions and tokens stay valid.",
        login.name,
        mount_of(login)
    );
    let form = TaskForm::new(
        task,
        "Change your password",
        "Change password",
        &[PASSWORD, REPEATED],
    )
    .with_description(&description);
    let mut body = form.submitted_body().await?;
    if take_field(&mut body, REPEATED.name) != *json_field(&body, PASSWORD.name) {
        return Err(form.to_early_response(Some("The passwords differ.")).await);
    }
    let response = task
        .user
        .post(&password_path(task, login).await, &body)
        .await;
    let response = form.require_success(response).await?;
    task.redirect_with_notice(&response, &task.current_url(), "password-changed")
}
