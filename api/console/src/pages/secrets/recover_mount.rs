//! The form that recovers a whole secrets engine from the backups.

use maud::html;
use strongroom_responses::recovery::{MountRecoveryResponse, MountRecoveryStatus};

use crate::{
    client::{
        api::{ApiCall, ApiMethod, ApiResponse},
        calls,
    },
    layout::page::{self, NavigationArea, Severity},
    request::{
        form::FormBody,
        page_result::PageResult,
        params::FormParams,
        user::{ConsoleUser, RECOVER_MOUNT_PATH},
    },
};

pub(crate) const URL: &str = "/ui/recover-mount";
const TITLE: &str = "Recover a secrets engine";

pub(crate) async fn show_form(user: ConsoleUser) -> PageResult {
    render_form(&user, &FormParams::default(), None)
}

fn render_form(user: &ConsoleUser, form: &FormParams, error: Option<&str>) -> PageResult {
    let field = |name: &str, label: &str, hint: &str| {
        html! {
            div.field {
                label for=(name) { (label) }
                input.mono id=(name) name=(name) value=(form.get(name)) required[name == "path"]
                    autocapitalize="none" spellcheck="false" aria-describedby={ (name) "-hint" };
                p.hint id={ (name) "-hint" } { (hint) }
            }
        }
    };
    let content = html! {
        div.page-header {
            div {
                h1 { (TITLE) }
                p {
                    "Copy a KV, transit, PKI, SSH, TOTP or KMIP engine from the backups, with its \
                     settings, keys and all versions. Nothing that exists is changed."
                }
            }
        }
        (page::error_alert("Not recovered.", error))
        form.narrow-form method="post" action=(URL) {
            (field("path", "Path", "The path that the engine had."))
            (field("to", "New path (optional)", "Required if the old path is in use."))
            (field(
                "until",
                "Until (optional)",
                "A time such as 2026-01-31T14:05:00Z. Leave it empty for the last state before \
                 the engine was disabled.",
            ))
            div.actions {
                button.button.primary { "Recover" }
                a.button href="/ui/secrets/" { "Cancel" }
            }
        }
    };
    user.render_page(TITLE, NavigationArea::Secrets, &content)
}

/// Sends the paths of `form`, and the further parameter `extra`.
async fn send(user: &ConsoleUser, form: &FormParams, extra: Option<(&str, &str)>) -> ApiResponse {
    let namespace = user.api.namespace().trim_matches('/');
    let paths = ["path", "to"].map(|name| {
        let path = form.get(name).trim().trim_matches('/');
        (!path.is_empty()).then(|| (name, format!("{namespace}/{path}")))
    });
    let paths = paths.iter().flatten();
    let paths = paths.map(|(name, path)| (*name, path.trim_start_matches('/')));
    let query: Vec<_> = paths.chain(extra).collect();
    let token = Some(user.session.token.as_str());
    let request = ApiCall {
        query: &query,
        ..calls::new_request(token, ApiMethod::Post, RECOVER_MOUNT_PATH, None)
    };
    user.api.ask_root_namespace(request).await
}

/// Starts a recovery, or continues to wait for the one that the form names.
pub(crate) async fn recover(user: ConsoleUser, FormBody(form): FormBody) -> PageResult {
    let mut id = form.get("resume").to_owned();
    if id.is_empty() {
        let until = match form.get("until").trim() {
            "" => None,
            text => match strongroom_kit::time::parse_ms(text) {
                Some(ms) => Some(ms.max(0).to_string()),
                None => {
                    let error = "Enter the time with its zone, as in 2026-01-31T14:05:00Z.";
                    return render_form(&user, &form, Some(error));
                }
            },
        };
        let started = send(&user, &form, until.as_deref().map(|ms| ("until", ms))).await;
        if !started.is_ok() {
            return render_form(&user, &form, Some(&started.error_message()));
        }
        id = started.parse_data::<MountRecoveryResponse>()?.recovery_id;
    }

    let response = send(&user, &form, Some(("resume", &id))).await;
    // After any other error, the recovery may still be running.
    if response.status == 400 {
        return render_form(&user, &form, Some(&response.error_message()));
    }
    let report: MountRecoveryResponse = response.parse_data().unwrap_or_default();
    let outcome = match report.status {
        MountRecoveryStatus::Interrupted => {
            return render_form(
                &user,
                &form,
                Some("The leader has changed, or the cluster was restored. Try again."),
            );
        }
        MountRecoveryStatus::Complete => html! {
            (page::alert(Severity::Success, &html! {
                "The secrets engine was recovered at " code { (report.path) } "."
            }))
            @if !report.snapshot_time.is_empty() {
                p { "It has the backup’s data of " code { (report.snapshot_time) } "." }
            }
            (page::warnings(&response.body))
            p.gap-above { a.button href="/ui/secrets/" { "Show the secrets engines" } }
        },
        MountRecoveryStatus::Searching | MountRecoveryStatus::Copying => html! {
            (page::read_failure("The recovery’s progress", &response))
            p {
                @if report.status == MountRecoveryStatus::Copying {
                    "The leader has copied " (report.values) " values so far. "
                } @else if response.is_ok() {
                    "The leader is searching the backups. "
                }
                "The recovery continues if you leave this page, and the engine is listed once it \
                 is complete."
            }
            form method="post" action=(URL) {
                input type="hidden" name="resume" value=(id);
                @for name in ["path", "to", "until"] {
                    input type="hidden" name=(name) value=(form.get(name));
                }
                p.gap-above { button.button.primary { "Wait for the result" } }
            }
        },
    };
    let content = html! { div.page-header { h1 { (TITLE) } } (outcome) };
    user.render_page(TITLE, NavigationArea::Secrets, &content)
}
