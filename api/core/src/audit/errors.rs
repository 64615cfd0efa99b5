//! Decides which part of an error message an audit record shows in clear text.
//!
//! A message can quote the request, or the response of another system, and with it a secret. So
//! only fixed phrases are shown. As in Vault, the whole message is in `response.data.error`,
//! hashed, and most failures have the text that Vault records for them, because queries compare it.

use std::borrow::Cow;

use http::StatusCode;
use strongroom_responses::phrases::{DISABLED_ON_SECONDARY, INVALID_ACCESSOR};

/// Ends the note `(N …)` that the pipeline appends to a message after it has skipped the records of
/// unauthenticated requests.
const SUPPRESSED_NOTE_SUFFIX: &str = " earlier requests without a valid token were not recorded)";
/// Replaces a message that contains none of the [`SAFE_PHRASES`].
const FALLBACK_MESSAGE: &str = "request failed";
const DENIED: &str = "permission denied";
const DENIED_IN_LIST: &str = "1 error occurred:\n\t* permission denied\n\n";
const INVALID_CREDENTIALS: &str = "invalid credentials";
const NO_ROUTE: &str = "no handler for route";

/// Phrases that may be shown in clear text. The first match wins.
const SAFE_PHRASES: &[&str] = &[
    DENIED,
    "invalid token",
    "rate limit quota exceeded",
    "lease count quota exceeded",
    "wrapping token is not valid or does not exist",
    INVALID_CREDENTIALS,
    INVALID_ACCESSOR,
    "invalid request",
    "service account name not authorized",
    "namespace not authorized",
    "the client certificate is revoked or unknown",
    "the client certificate has expired",
    NO_ROUTE,
    DISABLED_ON_SECONDARY,
    "this DR primary is fenced",
    "unsupported path",
    "unsupported operation",
    "internal error",
    "the outcome of this request is unknown",
    "Vault is sealed",
    "not found",
];

/// The `error` of a response record, for a request that has failed with `status` and `message`.
///
/// Vault records none for most rejected logins, such as those of an unknown user or with a forged
/// JWT. Here they all have the error of a wrong password.
pub(crate) fn response_error(status: StatusCode, message: &str, is_login: bool) -> &str {
    let phrase = safe_phrase(message);
    // A phrase inside a longer message may be the client's own text.
    let is_fixed = phrase == message;
    match (status, phrase) {
        (StatusCode::BAD_REQUEST, _) if !is_fixed && is_login => INVALID_CREDENTIALS,
        (StatusCode::BAD_REQUEST, _) if !is_fixed => "1 error occurred:\n\t* invalid request\n\n",
        (StatusCode::FORBIDDEN, _) if is_login && (!is_fixed || phrase == DENIED_IN_LIST) => DENIED,
        (StatusCode::FORBIDDEN, DENIED | FALLBACK_MESSAGE) if !is_login => DENIED_IN_LIST,
        (StatusCode::NOT_FOUND, NO_ROUTE) => "1 error occurred:\n\t* unsupported path\n\n",
        _ => message,
    }
}

pub(super) fn without_secrets(message: &str) -> Cow<'_, str> {
    let without_suffix = message.strip_suffix(SUPPRESSED_NOTE_SUFFIX);
    match without_suffix.and_then(|without_suffix| without_suffix.rsplit_once(" (")) {
        Some((message, count)) if count.parse::<u64>().is_ok() => {
            format!("{} ({count}{SUPPRESSED_NOTE_SUFFIX}", safe_phrase(message)).into()
        }
        Some(_) | None => safe_phrase(message).into(),
    }
}

fn safe_phrase(message: &str) -> &str {
    if message.lines().all(is_safe_line) {
        return message;
    }
    let mut phrases = SAFE_PHRASES.iter().copied();
    phrases
        .find(|phrase| message.contains(phrase))
        .unwrap_or(FALLBACK_MESSAGE)
}

/// Whether a line is one of the [`SAFE_PHRASES`], also as an item of Vault's multi-error format, or
/// is that format's heading or an empty line.
fn is_safe_line(line: &str) -> bool {
    let line = line.strip_prefix("\t* ").unwrap_or(line);
    SAFE_PHRASES.contains(&line) || matches!(line, "" | "1 error occurred:" | "2 errors occurred:")
}
