//! Values on task pages: settings and downloads.

use axum::response::IntoResponse as _;
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use maud::{Markup, html};
use serde_json::Value;

use super::{
    duration,
    field::{Field, Input},
    inputs::capitalized,
    task::Task,
};
use crate::{
    layout::{page::masked, text::has_password},
    request::outcome::Outcome,
};

/// The section that returns a posted text as a file.
pub(super) const DOWNLOAD: &str = "download";

/// A value that is no secret, with a copy button if scripts run.
pub(super) fn copyable(value: &str) -> Markup {
    html! { span.path.lines data-copy { (value) } }
}

/// The stored value of a field.
pub(super) fn setting(field: &Field, data: &Value) -> Markup {
    let text = field.stored(data);
    match (field.input, text.as_str()) {
        (Input::Checkbox, "") => html! { "No" },
        (Input::Checkbox, _) => html! { "Yes" },
        (_, "") if field.empty.is_empty() => html! { span.soft { "None" } },
        (_, "") => html! { span.soft { (capitalized(field.empty)) } },
        (Input::ConnectionUrl, _) if has_password(&text) => masked(field.label, &text),
        (Input::Duration, _) => {
            html! { (text.parse().map_or_else(|_| text.clone(), duration::exact)) }
        }
        (Input::Select(options) | Input::Key(options), _) => {
            let option = options.iter().find(|(value, _)| *value == text);
            html! { (option.map_or(text.as_str(), |(_, label)| *label)) }
        }
        (Input::List | Input::Policies, _) => html! { span.path { (text.replace('\n', ", ")) } },
        (_, _) => html! { span.path.lines { (text) } },
    }
}

/// The stored values of `fields`, without secrets and without advanced ones that are empty by default and not set.
pub(super) fn settings(fields: &[Field], data: &Value) -> Markup {
    let is_shown = |field: &&Field| {
        let is_unused = field.advanced && field.initial.is_empty() && field.stored(data).is_empty();
        !(field.is_secret() || is_unused)
    };
    html! {
        dl.facts { @for field in fields.iter().filter(is_shown) { dt { (field.label) } dd { (setting(field, data)) } } }
    }
}

/// A button that saves `text` as a file.
///
/// A private key is not stored, so the form posts it back. A `data:` link would leave it in the browser's download history.
pub(super) fn download(task: &Task, label: &str, file_name: &str, text: &str) -> Markup {
    html! {
        form method="post" action=(task.link(DOWNLOAD, "")) {
            input type="hidden" name="file" value=(file_name);
            input type="hidden" name="text" value=(text);
            button.button { (label) }
        }
    }
}

/// Responds to the form of [`download`].
pub(super) fn file(task: &Task) -> Outcome {
    let form = task.form.as_ref().ok_or_else(|| task.not_found())?;
    let disposition = format!(
        "attachment; filename=\"{}.pem\"",
        file_name(form.get("file"))
    );
    let headers = [
        (CONTENT_TYPE, "application/x-pem-file".to_owned()),
        (CONTENT_DISPOSITION, disposition),
    ];
    Ok((headers, format!("{}\n", form.get("text").trim_end())).into_response())
}

/// `name` with only characters that are safe in a header and in a file name.
fn file_name(name: &str) -> String {
    let safe = |letter: char| match letter {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '-' | '.' => letter,
        _ => '_',
    };
    name.chars().take(100).map(safe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_are_safe_in_a_header() {
        assert_eq!(file_name("*.bank.example"), "_.bank.example");
        assert_eq!(file_name("a\"\r\n/é"), "a_____");
    }
}
