//! Durations as Vault's clients write them: a number of seconds, or `1h30m`, `45s`, `7d`.

use std::{fmt::Write as _, time::Duration};

use serde_json::Value;

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::duration::*;
use crate::{Failure, Feature};

/// Parses a JSON number or string as whole seconds. Returns `None` if it is not a duration.
#[must_use]
pub fn from_json(value: &Value) -> Option<u64> {
    match value {
        Value::Number(number) => number.as_u64(),
        Value::String(text) => parse(text),
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Parses `text` as whole seconds, rounded down.
#[must_use]
pub fn parse(text: &str) -> Option<u64> {
    parse_exact(text).map(|duration| duration.as_secs())
}

/// Parses `text` as whole seconds, rounded up. Use it for a setting where 0 would disable a
/// safeguard.
#[must_use]
pub fn parse_rounding_up(text: &str) -> Option<u64> {
    let duration = parse_exact(text)?;
    duration
        .as_secs()
        .checked_add(u64::from(duration.subsec_nanos() > 0))
}

/// Parses a number of seconds, or a sequence of numbers with units, which are added up and may have
/// fractions.
#[must_use]
pub fn parse_exact(text: &str) -> Option<Duration> {
    let text = text.trim();
    if let Ok(seconds) = text.parse::<u64>() {
        return Some(Duration::from_secs(seconds));
    }

    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let mut nanos: u128 = 0;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        nanos = nanos.checked_add(multiply(number, nanos_per_unit(unit)?)?)?;
        rest = tail;
        if rest.is_empty() {
            let seconds = u64::try_from(nanos / NANOS_PER_SECOND).ok()?;
            return Some(Duration::new(
                seconds,
                u32::try_from(nanos % NANOS_PER_SECOND).ok()?,
            ));
        }
    }
}

/// Rejects a duration that version 0.1.0 cannot parse, unless `feature_level` allows it. Call it
/// before storing a duration as text.
///
/// # Errors
/// `BadRequest`, which names `field` and says how to raise the level.
pub fn require_level(field: &str, text: &str, feature_level: u32) -> Result<(), Failure> {
    let uses_new_syntax = text.trim().parse::<u64>().is_err()
        && text.contains(['.', '+', '\u{3bc}'])
        && parse_exact(text).is_some();
    Feature::VaultSettings.require_for(
        &format!("{field} with a fraction or sign"),
        uses_new_syntax,
        feature_level,
    )
}

const NANOS_PER_SECOND: u128 = 1_000_000_000;

fn nanos_per_unit(unit: &str) -> Option<u128> {
    Some(match unit {
        "ns" => 1,
        // The micro sign and the Greek letter.
        "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
        "ms" => 1_000_000,
        "s" => NANOS_PER_SECOND,
        "m" => 60 * NANOS_PER_SECOND,
        "h" => 3_600 * NANOS_PER_SECOND,
        "d" => 86_400 * NANOS_PER_SECOND,
        _ => return None,
    })
}

/// `unit` times a decimal `number` such as `2`, `1.5`, `.5` or `2.`, rounded down.
fn multiply(number: &str, unit: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') {
        return None;
    }
    // Further digits are below a nanosecond.
    let fraction = fraction.get(..18).unwrap_or(fraction);
    let digits: u128 = [whole, fraction].concat().parse().ok()?;
    Some(digits.checked_mul(unit)? / 10_u128.pow(u32::try_from(fraction.len()).ok()?))
}

/// Formats a duration as Go does: `24h0m0s`, `1.5s`, `5.04ms`, `0s`.
#[must_use]
pub fn format_go(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    match nanos {
        0 => return "0s".to_owned(),
        1..1_000 => return format!("{nanos}ns"),
        1_000..1_000_000 => return format!("{}µs", format_decimal(nanos, 1_000)),
        1_000_000..1_000_000_000 => return format!("{}ms", format_decimal(nanos, 1_000_000)),
        _ => {}
    }

    let total_minutes = nanos / (60 * NANOS_PER_SECOND);
    let hours = total_minutes / 60;
    let minutes = total_minutes % 60;
    let rest = nanos % (60 * NANOS_PER_SECOND);

    let mut text = String::new();
    // Writing to a String cannot fail.
    if hours > 0 {
        let _ = write!(text, "{hours}h");
    }
    if hours > 0 || minutes > 0 {
        let _ = write!(text, "{minutes}m");
    }
    let _ = write!(text, "{}s", format_decimal(rest, 1_000_000_000));
    text
}

/// Formats `value / unit` as a decimal without trailing zeros. `unit` must be a power of ten.
fn format_decimal(value: u128, unit: u128) -> String {
    let whole = value / unit;
    let fraction = value % unit;
    if fraction == 0 {
        return whole.to_string();
    }
    let width = unit.ilog10() as usize;
    let digits = format!("{fraction:0width$}");
    format!("{whole}.{}", digits.trim_end_matches('0'))
}

/// Like [`format_go`], but without trailing zero units: `1h`, not `1h0m0s`.
pub(crate) fn format_short(seconds: u64) -> String {
    let text = format_go(Duration::from_secs(seconds));
    text.replace("h0m0s", "h").replace("m0s", "m")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_as_go_does() {
        for (nanos, want) in [
            (0, "0s"),
            (1, "1ns"),
            (1_500, "1.5µs"),
            (5_041_773, "5.041773ms"),
            (999_000_000, "999ms"),
            (2_005_054_482, "2.005054482s"),
            (10_000_000_000, "10s"),
            (120_000_000_000, "2m0s"),
            (3_723_000_000_000, "1h2m3s"),
            (86_400_000_000_000, "24h0m0s"),
        ] {
            assert_eq!(format_go(Duration::from_nanos(nanos)), want);
        }
    }

    #[test]
    fn a_fraction_of_a_second_can_round_up() {
        for (text, want) in [("0s", 0), ("1ns", 1), ("2", 2), ("2s", 2), ("2.1s", 3)] {
            assert_eq!(parse_rounding_up(text), Some(want), "{text}");
        }
    }

    #[test]
    fn parses_the_duration_formats_of_clients() {
        for (text, want) in [
            ("0", Some(0)),
            ("3600", Some(3600)),
            ("0s", Some(0)),
            ("30s", Some(30)),
            ("1h30m", Some(5400)),
            ("768h0m0s", Some(2_764_800)),
            ("7d", Some(604_800)),
            ("1500ms", Some(1)),
            ("1.5h", Some(5400)),
            (".5m", Some(30)),
            ("+2.m", Some(120)),
            ("23h59m59.999s", Some(86_399)),
            ("0.333333333333333333333333333333333333333333h", Some(1199)),
            ("1.5", None),
            ("1.2.3s", None),
            (".s", None),
            ("", None),
            ("h", None),
            ("1x", None),
            ("-1s", None),
            ("1h-3m", None),
            ("99999999999999999999h", None),
        ] {
            assert_eq!(parse(text), want, "{text:?}");
        }
    }
}
