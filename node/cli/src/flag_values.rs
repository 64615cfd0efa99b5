//! Parsers for the values of flags.

use std::time::Duration;

/// Longest duration taken, about a hundred years: sums with it stay in range.
const LONGEST: Duration = Duration::from_secs(100 * 366 * 86_400);

/// A duration as the server reads it, checked here so that a mistake is reported at its flag.
pub(crate) fn duration(text: &str) -> Result<String, &'static str> {
    parsed_duration(text).map(|_| text.to_owned())
}

/// A duration for the command itself.
pub(crate) fn parsed_duration(text: &str) -> Result<Duration, &'static str> {
    strongroom_kit::duration::exact(text)
        .filter(|duration| *duration <= LONGEST)
        .ok_or("expected a duration such as 30s or 1h30m")
}

/// `KEY=VALUE`.
pub(crate) fn key_value(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}
