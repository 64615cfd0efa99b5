//! The duration picker: a whole number and a unit.

use maud::{Html, html};

/// Seconds, singular and plural of each unit, largest first.
const UNITS: [(u64, &str, &str); 5] = [
    (365 * SECONDS_PER_DAY, "year", "years"),
    (SECONDS_PER_DAY, "day", "days"),
    (3_600, "hour", "hours"),
    (60, "minute", "minutes"),
    (1, "second", "seconds"),
];

/// Seconds in a day.
pub(super) const SECONDS_PER_DAY: u64 = 86_400;

/// The number, singular and plural of the largest unit that expresses `seconds` exactly.
fn split_into_largest_unit(seconds: u64) -> (u64, &'static str, &'static str) {
    let unit = UNITS
        .iter()
        .find(|(unit_seconds, ..)| seconds.is_multiple_of(*unit_seconds));
    let (unit_seconds, singular, plural) = unit.copied().unwrap_or((1, "second", "seconds"));
    (seconds / unit_seconds, singular, plural)
}

/// `1 hour`, `90 minutes`. Never rounds.
pub(super) fn format_exact(seconds: u64) -> String {
    let (number, singular, plural) = split_into_largest_unit(seconds);
    format!("{number} {}", if number == 1 { singular } else { plural })
}

/// The seconds of a submitted picker; `None` if the number or the unit is invalid, or the result
/// overflows.
pub(super) fn parse_seconds(number: &str, unit: &str) -> Option<u64> {
    let (unit_seconds, ..) = UNITS.iter().find(|(_, _, plural)| *plural == unit)?;
    number.parse::<u64>().ok()?.checked_mul(*unit_seconds)
}

/// The name of the form field that holds the unit.
pub(super) fn unit_field_name(name: &str) -> String {
    format!("{name}_unit")
}

/// The picker, filled with `text` in seconds. `hint_id` is the ID of its description.
pub(super) fn render_picker(
    name: &str,
    label: &str,
    text: &str,
    required: bool,
    hint_id: Option<&str>,
) -> Html {
    let (number, unit) = match text.parse().map(split_into_largest_unit) {
        Ok((number, _, unit)) => (number.to_string(), unit),
        Err(_) => (String::new(), "hours"),
    };
    html! {
        div.with-unit {
            input id=(name) name=(name) type="number" min="0" value=(number) required[required]
                aria-describedby=[hint_id];
            select name=(unit_field_name(name)) aria-label={ (label) ": unit" } {
                @for (_, _, plural) in UNITS.iter().rev() {
                    option value=(plural) selected[*plural == unit] { (plural) }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_never_rounded() {
        for (total, want) in [
            (1, "1 second"),
            (3_600, "1 hour"),
            (5_400, "90 minutes"),
            (3_601, "3601 seconds"),
            (315_360_000, "10 years"),
        ] {
            assert_eq!(format_exact(total), want);
            let (number, _, unit) = split_into_largest_unit(total);
            assert_eq!(parse_seconds(&number.to_string(), unit), Some(total));
        }
    }

    #[test]
    fn invalid_durations_are_rejected() {
        for (number, unit) in [
            ("1.5", "hours"),
            ("-1", "hours"),
            ("1", "weeks"),
            ("18446744073709551615", "days"),
        ] {
            assert_eq!(parse_seconds(number, unit), None, "{number} {unit}");
        }
    }
}
