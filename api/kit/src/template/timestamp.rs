//! Formats a time in UTC by a Go layout, which spells out the reference time
//! `Mon Jan 2 15:04:05 MST 2006`.

use jiff::{Timestamp, tz::TimeZone};

/// Formats `now_ms`, in milliseconds since the Unix epoch, with a Go `layout`.
pub(super) fn format(layout: &str, now_ms: u64) -> String {
    let elements = layout_elements(now_ms / 1000);
    let mut output = String::new();
    let mut rest = layout;
    while let Some(first) = rest.chars().next() {
        let element = elements.iter().find_map(|(element, value)| {
            let after = rest.strip_prefix(element)?;
            // `Jan` or `Mon` at the start of a longer word, such as "Month", is literal text.
            let is_word =
                matches!(*element, "Jan" | "Mon") && after.starts_with(char::is_lowercase);
            if is_word {
                return None;
            }
            Some((value.clone(), element.len()))
        });
        let (text, length) = element
            .or_else(|| format_fraction(rest, now_ms % 1000))
            .unwrap_or_else(|| (first.to_string(), first.len_utf8()));
        output.push_str(&text);
        rest = rest.get(length..).unwrap_or_default();
    }
    output
}

/// Whether version 0.1.0 rejects `layout`.
pub(super) fn is_rejected_at_level_1(layout: &str) -> bool {
    let basic_elements = [
        "2006", "01", "02", "15", "04", "05", "06", "Z07:00", "-0700",
    ];
    let mut rest = layout;
    while let Some(first) = rest.chars().next() {
        rest = match basic_elements
            .iter()
            .find_map(|element| rest.strip_prefix(element))
        {
            Some(after) => after,
            None if first.is_ascii_digit() => return true,
            None => rest.get(first.len_utf8()..).unwrap_or_default(),
        };
    }
    false
}

/// Each element of a layout with its value. An element comes before those that are a prefix of it.
#[rustfmt::skip]
fn layout_elements(seconds: u64) -> Vec<(&'static str, String)> {
    let timestamp = Timestamp::from_second(seconds.cast_signed()).unwrap_or(Timestamp::MAX);
    let time = TimeZone::UTC.to_datetime(timestamp);
    let year = time.year();
    let month = time.month();
    let day = time.day();
    let day_of_year = time.day_of_year();
    let hour = time.hour();
    let minute = time.minute();
    let second = time.second();
    let hour_12 = (hour + 11) % 12 + 1;
    let meridiem = if hour < 12 { "AM" } else { "PM" };
    let month_name = time.strftime("%B").to_string();
    let weekday = time.strftime("%A").to_string();

    let mut elements = vec![
        ("January", month_name.clone()), ("Jan", format!("{month_name:.3}")),
        ("Monday", weekday.clone()), ("Mon", format!("{weekday:.3}")),
        ("2006", format!("{year:04}")), ("_2006", format!("_{year:04}")), ("06", format!("{:02}", year % 100)),
        ("15", format!("{hour:02}")), ("03", format!("{hour_12:02}")), ("3", hour_12.to_string()),
        ("01", format!("{month:02}")), ("1", month.to_string()),
        ("002", format!("{day_of_year:03}")), ("__2", format!("{day_of_year:3}")),
        ("02", format!("{day:02}")), ("_2", format!("{day:2}")), ("2", day.to_string()),
        ("04", format!("{minute:02}")), ("4", minute.to_string()),
        ("05", format!("{second:02}")), ("5", second.to_string()),
        ("PM", meridiem.to_owned()), ("pm", meridiem.to_ascii_lowercase()), ("MST", "UTC".to_owned()),
    ];
    elements.extend(["Z07:00:00", "Z070000", "Z07:00", "Z0700", "Z07"].map(|zone| (zone, "Z".to_owned())));
    elements.extend(["-07:00:00", "-070000", "-07:00", "-0700", "-07"].map(|zone| (zone, zone.replace("-07", "+00"))));
    elements
}

/// Formats the fractional seconds if `layout` starts with `.000`, or with `.999`, which omits
/// trailing zeros. Returns the text and the length of the layout element.
fn format_fraction(layout: &str, millis: u64) -> Option<(String, usize)> {
    let (separator, rest) = layout.split_at_checked(1)?;
    let digits = rest
        .split(|character: char| !character.is_ascii_digit())
        .next()?;
    let is_all =
        |digit: char| !digits.is_empty() && digits.chars().all(|character| character == digit);
    if !matches!(separator, "." | ",") || !(is_all('0') || is_all('9')) {
        return None;
    }
    let nanos = format!("{separator}{millis:03}000000");
    let mut text = nanos.get(..=digits.len().min(9))?;
    if is_all('9') {
        text = text.trim_end_matches('0').trim_end_matches(separator);
    }
    Some((text.to_owned(), digits.len() + 1))
}
