//! Parses scalars as Vault accepts them: numbers with or without quotes, and durations as `30s`,
//! `1h30m`, `1d` or seconds.

use std::time::Duration;

/// About a hundred years. The limit keeps sums of durations from overflowing.
const MAX_DURATION: Duration = Duration::from_secs(100 * 366 * 86_400);

/// Parses a duration in the API's syntax. Rejects durations above about a hundred years.
pub fn parse_duration(text: &str) -> Option<Duration> {
    strongroom_kit::duration::parse_exact(text).filter(|duration| *duration <= MAX_DURATION)
}

/// Parses at least one byte of hexadecimal, with or without `0x`.
pub(super) fn parse_hex(text: &str) -> Option<Vec<u8>> {
    let digits = text
        .strip_prefix("0x")
        .or_else(|| text.strip_prefix("0X"))
        .unwrap_or(text);
    hex::decode(digits).ok().filter(|bytes| !bytes.is_empty())
}

/// Parses an unsigned number, in decimal or as `0x…`.
pub(super) fn parse_number(text: &str) -> Option<u64> {
    let text = text.trim();
    match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}

/// Like [`parse_number`], with an optional minus sign.
pub(super) fn parse_signed(text: &str) -> Option<i64> {
    match text.trim().strip_prefix('-') {
        Some(digits) => 0_i64.checked_sub_unsigned(parse_number(digits)?),
        None => parse_number(text)?.try_into().ok(),
    }
}

/// Returns the candidate that `word` is most likely a misspelling of.
pub(super) fn closest_match<'a>(word: &str, candidates: &[&'a str]) -> Option<&'a str> {
    let word = word.to_ascii_lowercase().replace('-', "_");
    let max_distance = word.chars().count().div_ceil(3).min(3);
    candidates
        .iter()
        .map(|candidate| (edit_distance(&word, candidate), *candidate))
        .filter(|(distance, _)| *distance <= max_distance)
        .min()
        .map(|(_, candidate)| candidate)
}

/// The Levenshtein distance.
fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, from) in a.chars().enumerate() {
        let mut next = vec![i + 1];
        for (to, pair) in b.iter().zip(row.windows(2)) {
            let &[diagonal, above] = pair else { continue };
            let left = next.last().copied().unwrap_or(usize::MAX);
            let substitution = diagonal + usize::from(from != *to);
            next.push(substitution.min(above + 1).min(left.saturating_add(1)));
        }
        row = next;
    }
    row.last().copied().unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use strongroom_base::environment::parse_bool;

    use super::*;

    #[test]
    fn durations() {
        for (text, want) in [
            ("30", Some(30_000)),
            ("30s", Some(30_000)),
            ("1h", Some(3_600_000)),
            ("1h30m", Some(5_400_000)),
            ("1.5h", Some(5_400_000)),
            ("250ms", Some(250)),
            ("2d", Some(172_800_000)),
            ("0", Some(0)),
            ("", None),
            ("-5s", None),
            ("5", Some(5_000)),
            ("5 s", None),
            ("s", None),
            ("1x", None),
            ("1s2", None),
            ("1..5s", None),
            ("99999999999999999999h", None),
        ] {
            let got = parse_duration(text).map(|d| d.as_millis());
            assert_eq!(got, want, "{text:?}");
        }
    }

    #[test]
    fn booleans_and_numbers() {
        for (text, want) in [
            ("true", Some(true)),
            ("1", Some(true)),
            ("F", Some(false)),
            ("", Some(false)),
            ("yes", None),
        ] {
            assert_eq!(parse_bool(text), want, "{text:?}");
        }
        for (text, want) in [
            ("12", Some(12)),
            ("0x1f", Some(31)),
            ("-1", None),
            ("1.5", None),
            ("", None),
        ] {
            assert_eq!(parse_number(text), want, "{text:?}");
        }
        for (text, want) in [
            ("0x33ff", Some(vec![0x33, 0xff])),
            ("ab", Some(vec![0xab])),
            ("0x", None),
            ("abc", None),
            ("zz", None),
        ] {
            assert_eq!(parse_hex(text), want, "{text:?}");
        }
    }

    #[test]
    fn suggestions() {
        let known = ["address", "cluster_address", "tls_disable", "ui"];
        for (word, want) in [
            ("adress", Some("address")),
            ("tls_disabled", Some("tls_disable")),
            ("TLS-Disable", Some("tls_disable")),
            ("uj", Some("ui")),
            ("nothing_like_it", None),
        ] {
            assert_eq!(closest_match(word, &known), want, "{word}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_text_panics(text in "[0-9.a-zµ-]{0,30}|.{0,30}", other in ".{0,10}") {
            let _ = (parse_duration(&text), parse_bool(&text), parse_number(&text), parse_hex(&text));
            let _ = closest_match(&text, &[&other]);
        }
    }
}
