//! Redacts sensitive data from a support bundle: tokens, passwords in URLs, and the names of
//! secrets.

use serde_json::{Map, Value};

/// The field of a sample that lists the requests in flight.
pub(super) const REQUESTS_FIELD: &str = "in_flight_requests";
const REDACTED: &str = "[redacted]";
/// The prefixes of Vault and OpenBao tokens.
const TOKEN_PREFIXES: [&str; 6] = ["hvs.", "hvb.", "hvr.", "s.", "b.", "r."];
/// Minimum number of random characters after a token's prefix.
const MIN_TOKEN_RANDOM_CHARS: usize = 24;
/// The command's own token is not redacted if it is shorter: a custom one, such as a development
/// server's `root`, may also be an ordinary word.
const MIN_CUSTOM_TOKEN_LEN: usize = 8;

/// Redacts `own_token`, anything in the form of a token, and credentials in URLs.
pub(super) fn redact_text(text: &str, own_token: Option<&str>) -> String {
    let text = match own_token.filter(|token| token.len() >= MIN_CUSTOM_TOKEN_LEN) {
        Some(token) => redact_url_credentials(&text.replace(token, REDACTED)),
        None => redact_url_credentials(text),
    };
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '_' | '-');
    let mut redacted = String::with_capacity(text.len());
    for piece in text.split_inclusive(is_separator) {
        let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
        redacted.extend([if is_token(word) { REDACTED } else { word }, separator]);
    }
    redacted
}

/// Redacts the path of each request in flight, except for its first segment after `/v1/`, or the
/// first two under `sys/` and `auth/`. The rest may name a secret, a user or a token.
pub(super) fn redact_request_paths(sample: &mut Map<String, Value>) {
    let requests = sample
        .get_mut(REQUESTS_FIELD)
        .and_then(Value::as_object_mut);
    for request in requests.into_iter().flat_map(Map::values_mut) {
        if let Some(Value::String(path)) = request.get_mut("request_path") {
            let is_system = path.starts_with("/v1/sys/") || path.starts_with("/v1/auth/");
            let visible_segments = if is_system { 3 } else { 2 };
            if let Some((index, _)) = path.match_indices('/').nth(visible_segments) {
                path.replace_range(index + 1.., REDACTED);
            }
        }
    }
}

fn is_token(word: &str) -> bool {
    let mut suffixes = TOKEN_PREFIXES.iter().filter_map(|prefix| {
        // The `hv` prefixes are distinctive enough to be found inside a word; the others count only
        // at its start.
        let (before, rest) = word.split_once(prefix)?;
        if before.is_empty() || prefix.starts_with("hv") {
            Some(rest)
        } else {
            None
        }
    });
    suffixes.any(|rest| {
        rest.split('.')
            .next()
            .is_some_and(|random| random.len() >= MIN_TOKEN_RANDOM_CHARS)
    })
}

fn redact_url_credentials(text: &str) -> String {
    let mut pieces = text.split("://");
    let mut redacted = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let end = piece.find(|c: char| c.is_whitespace() || matches!(c, '/' | '"'));
        let (authority, rest) = piece.split_at(end.unwrap_or(piece.len()));
        match authority.rsplit_once('@') {
            Some((_, host)) => redacted.extend(["://", REDACTED, "@", host, rest]),
            None => redacted.extend(["://", piece]),
        }
    }
    redacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_and_credentials_are_removed() {
        for (input, want) in [
            (
                "token=hvs.CAESIAAoef8huikBL8sIuphlln8E-_x, é",
                "token=[redacted], é",
            ),
            (r"a\nhvb.AAAAAQLcTuXXvRrLgOJ0mwbYx3", r"a\[redacted]"),
            ("\"s.iyNUhq8Ov4hIAx6snw5mB2nL.ns1\"", "\"[redacted]\""),
            ("by my-custom-token", "by [redacted]"),
            (
                "postgres://app:p@ss@db:5432/x a@b",
                "postgres://[redacted]@db:5432/x a@b",
            ),
        ] {
            assert_eq!(redact_text(input, Some("my-custom-token")), want);
        }
        let harmless =
            "root at https://b.example.com/a@b: vault.leases.expired_by_the_background_sweep";
        assert_eq!(redact_text(harmless, Some("root")), harmless);
    }
}
