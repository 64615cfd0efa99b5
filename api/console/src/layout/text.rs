//! Formats times, numbers and URLs for display.

use jiff::Timestamp;
use maud::{Html, html};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

/// Encodes everything but the unreserved characters of RFC 3986 §2.3 and the slash.
const PATH_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');

/// Percent-encodes `path` for a URL, and keeps its slashes.
pub(crate) fn percent_encode_path(path: &str) -> String {
    utf8_percent_encode(path, PATH_ENCODE_SET).to_string()
}

/// Appends query parameters to `url`.
pub(crate) fn with_query(url: &str, query: &[(&str, &str)]) -> String {
    let mut pairs = form_urlencoded::Serializer::new(String::new());
    pairs.extend_pairs(query);
    format!("{url}?{}", pairs.finish())
}

/// Renders an RFC 3339 time. `console.js` converts it to the browser's time zone.
pub(crate) fn render_time(text: &str) -> Html {
    let Ok(timestamp) = text.parse::<Timestamp>() else {
        return html! { (text) };
    };
    html! { time datetime=(text) { (timestamp.strftime("%-d %b %Y, %H:%M")) " UTC" } }
}

/// Renders a time given in milliseconds since the Unix epoch.
pub(crate) fn render_unix_ms(unix_ms: u64) -> Html {
    to_timestamp(unix_ms)
        .map(|timestamp| render_time(&timestamp.to_string()))
        .unwrap_or_default()
}

/// Like [`render_unix_ms`], where seconds matter.
pub(crate) fn render_unix_ms_with_seconds(unix_ms: u64) -> Html {
    html! {
        @if let Some(timestamp) = to_timestamp(unix_ms) {
            time datetime=(timestamp) data-seconds { (timestamp.strftime("%-d %b %Y, %T")) " UTC" }
        }
    }
}

fn to_timestamp(unix_ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(unix_ms).ok()?).ok()
}

/// Milliseconds since the Unix epoch of an RFC 3339 time.
pub(crate) fn parse_unix_ms(text: &str) -> Option<u64> {
    let timestamp = text.parse::<Timestamp>().ok()?;
    u64::try_from(timestamp.as_millisecond()).ok()
}

/// A string as it is, and any other value as JSON.
pub(crate) fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            format!("{value:#}")
        }
    }
}

/// A list item on one line. With its line breaks, a form would submit it as several items.
pub(crate) fn to_single_line(item: &str) -> String {
    item.replace(['\r', '\n'], "\u{fffd}")
}

/// Whether a connection URL has a password as a parameter. The API does not redact that: it redacts
/// only the password in `user:password@host`.
pub(crate) fn has_password_parameter(url: &str) -> bool {
    let url = url.to_ascii_lowercase().replace([' ', '\''], "");
    let mut values = url.split("password=").skip(1);
    values.any(|value| !value.starts_with("{{"))
}

/// `1 secret`, `2 secrets`.
pub(crate) fn pluralize(number: usize, singular: &str, plural: &str) -> String {
    format!("{number} {}", if number == 1 { singular } else { plural })
}

/// Seconds, rounded down to a readable unit: `90 s`, `15 minutes`, `2 days`.
pub(crate) fn format_rounded_duration(seconds: u64) -> String {
    let (number, singular, plural) = match seconds {
        0..120 => return format!("{seconds} s"),
        120..7_200 => (seconds / 60, "minute", "minutes"),
        7_200..172_800 => (seconds / 3_600, "hour", "hours"),
        _ => (seconds / 86_400, "day", "days"),
    };
    pluralize(
        usize::try_from(number).unwrap_or(usize::MAX),
        singular,
        plural,
    )
}

/// Seconds as the API accepts them, without rounding: `1h30m`, `720h`, `0`.
pub(crate) fn format_exact_duration(seconds: u64) -> String {
    if seconds == 0 {
        return "0".to_owned();
    }
    let parts = [
        (seconds / 3_600, 'h'),
        (seconds / 60 % 60, 'm'),
        (seconds % 60, 's'),
    ];
    let parts = parts.into_iter().filter(|(number, _)| *number > 0);
    parts
        .map(|(number, unit)| format!("{number}{unit}"))
        .collect()
}

/// `1,234,567`.
pub(crate) fn format_number(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_in_urls_are_percent_encoded() {
        for (name, want) in [
            ("a/b-c.d_e~f", "a/b-c.d_e~f"),
            ("a b?c#d%e\"<", "a%20b%3Fc%23d%25e%22%3C"),
            ("é", "%C3%A9"),
        ] {
            assert_eq!(percent_encode_path(name), want);
        }
        assert_eq!(with_query("/x", &[("a b", "c&d")]), "/x?a+b=c%26d");
    }

    #[test]
    fn numbers_durations_and_times_are_formatted_for_display() {
        for (value, want) in [
            (0, "0"),
            (999, "999"),
            (1_000, "1,000"),
            (1_234_567, "1,234,567"),
        ] {
            assert_eq!(format_number(value), want);
        }
        for (value, want) in [
            (90, "90 s"),
            (900, "15 minutes"),
            (3_600, "60 minutes"),
            (172_800, "2 days"),
        ] {
            assert_eq!(format_rounded_duration(value), want);
        }
        let text = render_time("2026-12-17T18:40:05.123456789Z").into_string();
        assert!(text.contains(">17 Dec 2026, 18:40 UTC<"), "{text}");
        assert_eq!(render_time("<never>").into_string(), "&lt;never&gt;");
        assert_eq!(parse_unix_ms("1970-01-01T00:00:01Z"), Some(1_000));
    }
}
