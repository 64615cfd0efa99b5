//! Parsers for the values of flags.

use std::time::Duration;

/// Longest duration taken, about a hundred years: sums with it stay in range.
const MAX_DURATION: Duration = Duration::from_secs(100 * 366 * 86_400);

/// A duration as the server reads it, checked here so that a mistake is reported at its flag.
pub(crate) fn validate_duration(text: &str) -> Result<String, &'static str> {
    parse_duration(text).map(|_| text.to_owned())
}

/// A duration for the command itself.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    strongroom_kit::duration::parse_exact(text)
        .filter(|duration| *duration <= MAX_DURATION)
        .ok_or("expected a duration such as 30s or 1h30m")
}

/// `KEY=VALUE`.
pub(crate) fn parse_key_value(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}
