//! Values on task pages: settings and downloads.

use axum::response::IntoResponse as _;
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use maud::{Html, html};
use serde_json::Value;

use super::{
    duration,
    field::{InputKind, TaskField},
    inputs::capitalized,
    task::TaskRequest,
};
use crate::{
    layout::{page::masked_value, text::has_password_parameter},
    request::page_result::PageResult,
};

/// The `SECTION` of the task URL that returns a posted text as a file.
pub(super) const DOWNLOAD_SECTION: &str = "download";

/// A value that is no secret, with a copy button if scripts run.
pub(super) fn render_copyable(value: &str) -> Html {
    html! { span.mono.multiline data-copy { (value) } }
}

/// The stored value of a field.
pub(super) fn render_setting(field: &TaskField, data: &Value) -> Html {
    let text = field.stored_text(data);
    match (field.kind, text.as_str()) {
        (InputKind::Checkbox, "") => html! { "No" },
        (InputKind::Checkbox, _) => html! { "Yes" },
        (_, "") if field.when_empty.is_empty() => html! { span.muted { "None" } },
        (_, "") => html! { span.muted { (capitalized(field.when_empty)) } },
        (InputKind::ConnectionUrl, _) if has_password_parameter(&text) => {
            masked_value(field.label, &text)
        }
        (InputKind::Duration, _) => {
            html! { (text.parse().map_or_else(|_| text.clone(), duration::format_exact)) }
        }
        (InputKind::Select(options) | InputKind::KeyTypeAndBits(options), _) => {
            let option = options.iter().find(|(value, _)| *value == text);
            html! { (option.map_or(text.as_str(), |(_, label)| *label)) }
        }
        (InputKind::List | InputKind::CommaSeparated | InputKind::Policies, _) => {
            html! { span.mono { (text.replace('\n', ", ")) } }
        }
        (_, _) => html! { span.mono.multiline { (text) } },
    }
}

/// The stored values of `fields`, without secrets, references, and advanced ones that are empty by
/// default and not set.
pub(super) fn render_settings(fields: &[TaskField], data: &Value) -> Html {
    let is_shown = |field: &&TaskField| {
        let is_unused =
            field.advanced && field.initial.is_empty() && field.stored_text(data).is_empty();
        !(field.is_secret() || field.is_reference() || is_unused)
    };
    html! {
        dl.properties {
            @for field in fields.iter().filter(is_shown) {
                dt { (field.label) } dd { (render_setting(field, data)) }
            }
        }
    }
}

/// A button that saves `text` as a file.
///
/// The server does not store an issued private key, so the form posts the text back. A `data:` link
/// would leave it in the browser's download history.
pub(super) fn render_download_button(
    task: &TaskRequest,
    label: &str,
    file_name: &str,
    text: &str,
) -> Html {
    html! {
        form method="post" action=(task.section_url(DOWNLOAD_SECTION, "")) {
            input type="hidden" name="file" value=(file_name);
            input type="hidden" name="text" value=(text);
            button.button { (label) }
        }
    }
}

/// Responds to the form of [`render_download_button`].
pub(super) fn serve_download(task: &TaskRequest) -> PageResult {
    let form = task.form.as_ref().ok_or_else(|| task.not_found())?;
    let name = sanitize_file_name(form.get("file"));
    let (extension, content_type) =
        if name.ends_with(".pub") && !form.get("text").contains("-----BEGIN") {
            ("", "application/octet-stream")
        } else {
            (".pem", "application/x-pem-file")
        };
    let disposition = format!("attachment; filename=\"{name}{extension}\"");
    let headers = [
        (CONTENT_TYPE, content_type.to_owned()),
        (CONTENT_DISPOSITION, disposition),
    ];
    Ok((headers, format!("{}\n", form.get("text").trim_end())).into_response())
}

/// `name` with only characters that are safe in a header and in a file name.
fn sanitize_file_name(name: &str) -> String {
    let safe = |character: char| match character {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '-' | '.' => character,
        _ => '_',
    };
    name.chars().take(100).map(safe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_are_safe_in_a_header() {
        assert_eq!(sanitize_file_name("*.bank.example"), "_.bank.example");
        assert_eq!(sanitize_file_name("a\"\r\n/é"), "a_____");
    }
}
