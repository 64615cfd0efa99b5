//! Whether a write would replace something. Most endpoints create and update with the same request,
//! so a form that creates checks first.
//!
//! The check and the write are two requests: an entry that another client creates between them is
//! still replaced.

use strongroom_kit::case::Case as _;

use super::user::ConsoleUser;
use crate::client::api::ApiResponse;

/// For a name that the endpoint's path pattern does not match.
pub(crate) const INVALID_NAME_MESSAGE: &str = "This name is not allowed. Use the letters A to Z, \
    digits and “_”, with “-” and “.” only between them.";

/// The result of the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Existence {
    /// A write replaces nothing: the entry does not exist, or the user may not update it.
    Absent,
    Present,
    /// The user may overwrite the path, but may neither read nor list it.
    Unknown,
}

/// Checks an API path. An error is the response that prevented the check.
pub(crate) async fn check_path(user: &ConsoleUser, path: &str) -> Result<Existence, ApiResponse> {
    let response = user.get(path).await;
    match response.status {
        200..300 => return Ok(Existence::Present),
        // Some endpoints report a missing entry with 400.
        400 | 404 => return Ok(Existence::Absent),
        403 => {}
        _ => return Err(response),
    }
    // Without `update`, the API rejects a write to an existing entry.
    if !user.capabilities_at(&[path]).await.allows("update", path) {
        return Ok(Existence::Absent);
    }
    let (folder, name) = path.rsplit_once('/').unwrap_or_default();
    let listing = user.list(&format!("{folder}/")).await;
    // Many endpoints store names in lowercase.
    let is_same_name = |key: &String| key.eq_ignore_case(name);
    match listing.status {
        200 if listing.keys().iter().any(is_same_name) => Ok(Existence::Present),
        200 | 404 => Ok(Existence::Absent),
        _ if listing.is_unavailable() => Err(listing),
        _ => Ok(Existence::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use serde_json::json;

    use crate::{
        client::api::ApiMethod,
        testing::{MockConsoleApi, send_as_browser},
    };

    #[tokio::test]
    async fn nothing_is_created_if_the_check_fails() {
        let mount = json!({ "type": "kv", "running_plugin_version": "v1+builtin" });
        let mounts = json!({ "data": { "secret": { "old/": mount } } });
        for (status, is_written) in [(404, true), (403, false), (429, false), (503, false)] {
            let api = MockConsoleApi::default()
                .with_response(ApiMethod::Get, "sys/internal/ui/mounts", mounts.clone())
                .with_error(ApiMethod::Get, "old/a", status)
                .with_response(ApiMethod::Post, "old/a", json!({}));
            let form = "do=create&secret=a&name=b&text=c";
            let (response, ..) = send_as_browser(api, "POST", "/ui/secrets/old/", form).await;
            let is_redirect = response.status() == StatusCode::SEE_OTHER;
            assert_eq!(is_redirect, is_written, "{status}");
        }
    }
}
