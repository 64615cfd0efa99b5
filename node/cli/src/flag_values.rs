//! Parsers for the values of flags.

use std::time::Duration;

/// Longest accepted duration, about a hundred years, so that adding it cannot overflow.
const MAX_DURATION: Duration = Duration::from_secs(100 * 366 * 86_400);

/// Validates a duration that is passed on to the server as text, so that an error is reported
/// against its flag.
pub(crate) fn validate_duration(text: &str) -> Result<String, &'static str> {
    parse_duration(text).map(|_| text.to_owned())
}

/// Parses a duration that the command itself uses.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    strongroom_kit::duration::parse_exact(text)
        .filter(|duration| *duration <= MAX_DURATION)
        .ok_or("expected a duration such as 30s or 1h30m")
}

/// Parses `KEY=VALUE`.
pub(crate) fn parse_key_value(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}
