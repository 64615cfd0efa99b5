//! Decides which part of an error message an audit record shows in clear text.
//!
//! A message can quote the request, or the response of another system, and with it a secret. So
//! only fixed phrases are shown. As in Vault, the whole message is in `response.data.error`,
//! hashed.

use std::borrow::Cow;

use strongroom_responses::phrases::{DISABLED_ON_SECONDARY, WRONG_PASSWORD, WRONG_SECRET_ID};

/// Ends the note `(N …)` that the pipeline appends to a message after it has skipped the records of
/// unauthenticated requests.
const SUPPRESSED_NOTE_SUFFIX: &str = " earlier requests without a valid token were not recorded)";
/// Replaces a message that contains none of the [`SAFE_PHRASES`].
const FALLBACK_MESSAGE: &str = "request failed";

/// Phrases that may be shown in clear text. The first match wins.
const SAFE_PHRASES: &[&str] = &[
    "permission denied",
    "invalid token",
    "rate limit quota exceeded",
    "lease count quota exceeded",
    "wrapping token is not valid or does not exist",
    WRONG_PASSWORD,
    WRONG_SECRET_ID,
    "the client certificate is revoked or unknown",
    "the client certificate has expired",
    "no handler for route",
    DISABLED_ON_SECONDARY,
    "this DR primary is fenced",
    "unsupported path",
    "unsupported operation",
    "internal error",
    "the outcome of this request is unknown",
    "Vault is sealed",
    "not found",
];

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
