//! The overview of login MFA, in the order in which it is set up.

use maud::{Html, html};

use super::{mfa_enforcements, mfa_enrollment, mfa_methods};
use crate::{
    layout::text::with_query,
    pages::tasks::{
        resource::{ActionButton, render_buttons},
        task::TaskRequest,
    },
    request::page_result::PageResult,
};

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    match (task.item_name.as_str(), task.action()) {
        ("", "") => show(task).await,
        ("", "enroll") => mfa_enrollment::enroll_entity(task).await,
        ("", "reset") => mfa_enrollment::choose_reset(task).await,
        ("", "confirm-reset") => mfa_enrollment::reset(task).await,
        _ => Err(task.not_found()),
    }
}

async fn show(task: &TaskRequest) -> PageResult {
    let create = |label, section: &str, path: String| {
        let url = with_query(&task.section_url(section, ""), &[("do", "create")]);
        [ActionButton::link(label, url, path).secondary()]
    };
    let folder = mfa_enforcements::FOLDER;
    let create_method = create(
        "Create TOTP method",
        "mfa-methods",
        mfa_methods::FOLDER.to_owned(),
    );
    let create_method = render_buttons(task, &create_method).await;
    let create_enforcement = create(
        "Create enforcement",
        "mfa-enforcements",
        format!("{folder}/"),
    );
    let create_enforcement = render_buttons(task, &create_enforcement).await;
    let enroll = render_buttons(task, &mfa_enrollment::buttons(task, ("entity", ""))).await;

    let methods = mfa_methods::list(task).await?.map(|methods| {
        methods
            .iter()
            .map(|method| (mfa_methods::label(method).to_owned(), method.id.clone()))
            .collect()
    });
    let enforcements = task.none_if_denied(task.list(folder, &[]).await)?;
    let enforcements = enforcements.map(|list| {
        list.keys()
            .into_iter()
            .map(|name| (name.clone(), name))
            .collect()
    });
    let content = html! {
        p.intro { "Login MFA asks for a code from an authenticator app. Set it up in this order." }
        section {
            h2 { "1. Methods" }
            (render_items(task, "mfa-methods", methods))
            div.actions.gap-above { (create_method) }
        }
        section {
            h2 { "2. Enrollment" }
            p {
                "Users enroll under “Your account”, or you enroll them. Reset MFA for a user who "
                "has lost their device."
            }
            div.actions.gap-above { (enroll) }
        }
        section {
            h2 { "3. Enforcements" }
            p { (mfa_enforcements::DESCRIPTION) }
            (render_items(task, "mfa-enforcements", enforcements))
            div.actions.gap-above { (create_enforcement) }
        }
    };
    task.render_page("Multi-factor authentication", &html! {}, &content)
}

/// `items` has the label and the key of each.
fn render_items(task: &TaskRequest, section: &str, items: Option<Vec<(String, String)>>) -> Html {
    let Some(mut items) = items else {
        return html! { p.muted.gap-above { "Your policies do not allow listing them." } };
    };
    items.sort();
    html! {
        @if items.is_empty() { p.muted.gap-above { "None yet." } }
        ul {
            @for (label, key) in &items {
                li.gap-above { a.mono href=(task.section_url(section, key)) { (label) } }
            }
        }
    }
}
