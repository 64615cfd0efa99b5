//! Generates a user's TOTP key and shows it once, or deletes it.

use axum::response::{IntoResponse as _, Redirect};
use maud::{Html, html};
use qrcode::{Color, QrCode};
use serde_json::json;

use crate::{
    client::api::json_str,
    layout::{
        page::{self, Severity},
        text::with_query,
    },
    pages::tasks::{
        confirm::ConfirmationPage,
        field::{InputKind, TaskField},
        form::TaskForm,
        names::{NameIndex, ReferenceKind},
        resource::ActionButton,
        task::TaskRequest,
    },
    request::{page_result::PageResult, params::FormParams},
};

pub(super) const SELF_PATH: &str = "mfa/method/totp/generate";
const ADMIN_PATH: &str = "mfa/method/totp/admin-generate";
const RESET_PATH: &str = "mfa/method/totp/admin-destroy";
/// The white border that scanners need, in modules.
const QUIET_ZONE: usize = 4;

const ENTITY: TaskField = TaskField::new(
    "entity_id",
    "Entity",
    InputKind::Reference(ReferenceKind::Entity),
)
.required();
const METHOD: TaskField = TaskField::new(
    "method_id",
    "MFA method",
    InputKind::Reference(ReferenceKind::MfaMethod),
)
.required();

/// An administrator's buttons. `preset` is `entity` or `method`, with the ID to preselect.
pub(super) fn buttons(task: &TaskRequest, preset: (&str, &str)) -> Vec<ActionButton> {
    let actions = [
        ("Enroll in MFA", "enroll", ADMIN_PATH),
        ("Reset MFA", "reset", RESET_PATH),
    ];
    Vec::from(actions.map(|(label, action, path)| {
        let url = with_query(&task.section_url("mfa", ""), &[("do", action), preset]);
        ActionButton::link(label, url, path.to_owned()).secondary()
    }))
}

fn preset_form<'a>(
    task: &'a TaskRequest,
    title: &str,
    button_label: &'a str,
    fields: &'a [TaskField],
) -> TaskForm<'a> {
    TaskForm {
        values: json!({
            "entity_id": task.query.get_non_empty("entity"),
            "method_id": task.query.get_non_empty("method"),
        }),
        ..TaskForm::new(task, title, button_label, fields)
    }
}

pub(super) async fn enroll_self(task: &TaskRequest) -> PageResult {
    let fields = [match task.query.get_non_empty("method") {
        Some(_) => TaskField {
            kind: InputKind::Hidden,
            ..METHOD
        },
        None => METHOD.hint("If none is listed, ask an administrator for the enrollment link."),
    }];
    let form = preset_form(
        task,
        "Set up an authenticator app",
        "Generate QR code",
        &fields,
    )
    .with_description("Have the app ready: the QR code is shown only once.");
    let enrolled = "You are already enrolled. For a new device, ask an administrator to reset MFA.";
    enroll(&form, SELF_PATH, enrolled).await
}

pub(super) async fn enroll_entity(task: &TaskRequest) -> PageResult {
    let form = preset_form(
        task,
        "Enroll a user in MFA",
        "Generate QR code",
        &[ENTITY, METHOD],
    )
    .with_description("The user must scan the QR code, which is shown only once.");
    enroll(
        &form,
        ADMIN_PATH,
        "This entity is already enrolled. Reset its MFA first.",
    )
    .await
}

async fn enroll(form: &TaskForm<'_>, path: &str, when_enrolled: &str) -> PageResult {
    let response = form.post(path, &form.submitted_body().await?).await?;
    let url = json_str(response.raw_data(), "url");
    // For an existing key, the API succeeds with only a warning.
    let Some((_, query)) = url.split_once('?') else {
        return Err(form.to_early_response(Some(when_enrolled)).await);
    };
    let parameters = FormParams::parse(query.as_bytes());
    let content = html! {
        (page::alert(Severity::Warning, &html! {
            "Scan the code with the authenticator app before you leave. It cannot be shown again."
        }))
        @if let Ok(code) = QrCode::new(url) {
            details.collapsible {
                summary.button {
                    span.if-closed { "Show QR code" } span.if-open { "Hide QR code" }
                }
                div { (render_qr_code(&code)) }
            }
        }
        section {
            h2 { "Or enter the key by hand" }
            dl.properties {
                dt { "Key" } dd { (page::masked_value("key", parameters.get("secret"))) }
                dt { "Settings" }
                dd {
                    (parameters.get("algorithm")) ", " (parameters.get("digits")) " digits, "
                    (parameters.get("period")) " seconds"
                }
            }
        }
        div.actions.gap-above { a.button href=(form.cancel_url) { "Done" } }
    };
    form.task.render_page(&form.title, &html! {}, &content)
}

/// Inline SVG, because the content security policy allows no `data:` image.
fn render_qr_code(code: &QrCode) -> Html {
    let width = code.width();
    let size = width + 2 * QUIET_ZONE;
    let colors = code.to_colors();
    let outline = html! {
        @for (index, color) in colors.iter().enumerate() {
            @if *color == Color::Dark {
                "M" (index % width + QUIET_ZONE) " " (index / width + QUIET_ZONE) "h1v1h-1z"
            }
        }
    };
    html! {
        svg.qr-code viewBox={ "0 0 " (size) " " (size) } role="img" aria-label="QR code"
            shape-rendering="crispEdges"
        {
            path d=(outline) {}
        }
    }
}

pub(super) async fn choose_reset(task: &TaskRequest) -> PageResult {
    let form = preset_form(task, "Reset a user’s MFA", "Continue", &[ENTITY, METHOD]);
    let body = form.submitted_body().await?;
    let query = [
        ("do", "confirm-reset"),
        ("entity", json_str(&body, ENTITY.name)),
        ("method", json_str(&body, METHOD.name)),
    ];
    Ok(Redirect::to(&with_query(&task.current_url(), &query)).into_response())
}

pub(super) async fn reset(task: &TaskRequest) -> PageResult {
    let entity = task.query.get("entity");
    let method = task.query.get("method");
    let entities = NameIndex::load(&task.user, ReferenceKind::Entity, &[entity]).await;
    let methods = NameIndex::load(&task.user, ReferenceKind::MfaMethod, &[method]).await;
    let confirmation = ConfirmationPage {
        question: format!(
            "Reset the MFA method {} for {}?",
            methods.name(method),
            entities.name(entity)
        ),
        consequence: "The codes of the user’s app stop working. Where this method is enforced, the \
                      user cannot log in until you enroll them again.",
        button_label: "Reset MFA",
        path: RESET_PATH.to_owned(),
        body: Some(json!({ "entity_id": entity, "method_id": method })),
        next_url: task.current_url(),
        notice: "removed",
    };
    confirmation.serve(task).await
}
