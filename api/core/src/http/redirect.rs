//! Redirects, and the normalization of paths.

use http::{HeaderValue, StatusCode, header};

use super::request;
use crate::message::response::HttpResponse;

pub(super) fn redirect(target: &str, query: Option<&str>) -> HttpResponse {
    let mut response = HttpResponse::empty(StatusCode::TEMPORARY_REDIRECT);
    let target = match query {
        Some(query) => format!("{target}?{query}"),
        None => target.to_owned(),
    };
    if let Ok(value) = HeaderValue::from_str(&target) {
        response.set_header(header::LOCATION, value);
    }
    response
}

/// Resolves literal `//`, `/./` and `/../` in a path; `None` if it has none. Percent-encoded ones
/// are refused later.
pub(super) fn clean_path(path: &str) -> Option<String> {
    let inner = path.strip_prefix('/')?;
    let body = inner.strip_suffix('/').unwrap_or(inner);
    let is_clean = |segment: &[u8]| !matches!(segment, b"" | b"." | b"..");
    if path == "/" || request::segments(body).all(is_clean) {
        return None;
    }
    let mut segments: Vec<&str> = Vec::new();
    for segment in inner.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            segment => segments.push(segment),
        }
    }
    let slash = if inner.ends_with('/') && !segments.is_empty() {
        "/"
    } else {
        ""
    };
    Some(format!("/{}{slash}", segments.join("/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unclean_paths_are_redirected_to_clean_ones() {
        for (path, want) in [
            ("/v1/kv/app", None),
            ("/v1/kv/", None),
            ("/", None),
            ("/v1//kv/app", Some("/v1/kv/app")),
            ("/v1/kv/../sys/mounts", Some("/v1/sys/mounts")),
            ("/v1/./kv/", Some("/v1/kv/")),
            ("/../../x", Some("/x")),
            ("//", Some("/")),
        ] {
            assert_eq!(clean_path(path).as_deref(), want, "{path}");
        }
    }
}
