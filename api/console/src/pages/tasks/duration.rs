//! The duration picker: a whole number and a unit.

use maud::{Markup, html};

/// Seconds, singular and plural of each unit, largest first.
const UNITS: [(u64, &str, &str); 5] = [
    (365 * DAY, "year", "years"),
    (DAY, "day", "days"),
    (3_600, "hour", "hours"),
    (60, "minute", "minutes"),
    (1, "second", "seconds"),
];

/// Seconds in a day.
pub(super) const DAY: u64 = 86_400;

/// The number, singular and plural of the largest unit that expresses `seconds` exactly.
fn split(seconds: u64) -> (u64, &'static str, &'static str) {
    let unit = UNITS
        .iter()
        .find(|(size, ..)| seconds.is_multiple_of(*size));
    let (size, one, many) = unit.copied().unwrap_or((1, "second", "seconds"));
    (seconds / size, one, many)
}

/// `1 hour`, `90 minutes`. Never rounds.
pub(super) fn exact(seconds: u64) -> String {
    let (number, one, many) = split(seconds);
    format!("{number} {}", if number == 1 { one } else { many })
}

/// The seconds of a submitted picker; `None` if it holds no whole number, no known unit, or too much.
pub(super) fn seconds(number: &str, unit: &str) -> Option<u64> {
    let (size, ..) = UNITS.iter().find(|(_, _, many)| *many == unit)?;
    number.parse::<u64>().ok()?.checked_mul(*size)
}

/// The name of the form field that holds the unit.
pub(super) fn unit_field(name: &str) -> String {
    format!("{name}_unit")
}

/// The picker, filled with `text` in seconds. `hint` is the ID of its description.
pub(super) fn picker(
    name: &str,
    label: &str,
    text: &str,
    required: bool,
    hint: Option<&str>,
) -> Markup {
    let (number, unit) = match text.parse().map(split) {
        Ok((number, _, unit)) => (number.to_string(), unit),
        Err(_) => (String::new(), "hours"),
    };
    html! {
        div.with-unit {
            input id=(name) name=(name) type="number" min="0" value=(number) required[required] aria-describedby=[hint];
            select name=(unit_field(name)) aria-label={ (label) ": unit" } {
                @for (_, _, many) in UNITS.iter().rev() { option value=(many) selected[*many == unit] { (many) } }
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
            assert_eq!(exact(total), want);
            let (number, _, unit) = split(total);
            assert_eq!(seconds(&number.to_string(), unit), Some(total));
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
            assert_eq!(seconds(number, unit), None, "{number} {unit}");
        }
    }
}
