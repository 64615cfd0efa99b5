//! The history of the writes to a primary, and the check that a state is a prefix of it.
//!
//! A write takes effect at one moment between its request and its response. One with an unknown
//! outcome takes effect at any time after its request, or never. A state is a prefix if there is
//! one moment, the *cut*, at which every key can have had its value in that state.
//!
//! Invariants, which make the check exact
//! - A key has one writer, which never retries, and leaves the key alone after an unknown outcome.
//! - Times are ticks of one counter, from 1.

use std::{collections::BTreeMap, ops::RangeInclusive};

/// The keys that exist, and their values.
pub(super) type State = BTreeMap<String, String>;

/// The end of a write with an unknown outcome.
pub(super) const NEVER: u64 = u64::MAX;

/// A write that was not rejected.
#[derive(Clone, Debug)]
pub(super) struct Write {
    /// `None` deletes the key.
    pub(super) value: Option<String>,
    pub(super) start: u64,
    pub(super) end: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct History {
    clock: u64,
    keys: BTreeMap<String, Vec<Write>>,
    pub(super) acknowledged: u64,
    pub(super) unknown: u64,
}

/// The earliest or latest possible cut, and the key that sets this limit.
type Limit<'a> = (u64, &'a str);

impl History {
    pub(super) fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    pub(super) fn record(&mut self, key: &str, write: Write) {
        if write.end == NEVER {
            self.unknown += 1;
        } else {
            self.acknowledged += 1;
        }
        self.keys.entry(key.to_owned()).or_default().push(write);
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &String> {
        self.keys.keys()
    }

    /// Continues from `state`, as after a promotion. The writes that it lacks must never reappear.
    pub(super) fn continue_from(&mut self, state: &State) {
        for (key, writes) in &mut self.keys {
            *writes = vec![Write {
                value: state.get(key).cloned(),
                start: 0,
                end: 0,
            }];
        }
    }

    /// Checks that `state` is a prefix that has every write acknowledged before `window`, and none
    /// requested after it.
    pub(super) fn check(&self, state: &State, window: RangeInclusive<u64>) -> Result<(), String> {
        for (key, value) in state {
            let mut writes = self.keys.get(key).into_iter().flatten();
            if !writes.any(|write| write.value.as_ref() == Some(value)) {
                return Err(format!(
                    "{key} has the value {value:?}, which was never written, was rejected, or was lost in a promotion"
                ));
            }
        }
        let mut cuts: Vec<(Limit<'_>, Limit<'_>)> =
            vec![((*window.start(), ""), (*window.end(), ""))];
        for (key, writes) in &self.keys {
            let mut remaining = Vec::new();
            for (from, to) in cuts_with(writes, state.get(key)) {
                for (earliest, latest) in &cuts {
                    let earliest = (*earliest).max((from, key.as_str()));
                    let latest = (*latest).min((to, key.as_str()));
                    if earliest.0 <= latest.0 {
                        remaining.push((earliest, latest));
                    }
                }
            }
            if remaining.is_empty() {
                return Err(format!(
                    "{key} is {:?} after the writes {writes:?}, but the window {window:?} and other keys allow only the cuts {cuts:?}",
                    state.get(key)
                ));
            }
            cuts = remaining;
        }
        Ok(())
    }
}

/// The first and last cut of each period in which a key with these `writes` can have `value`.
fn cuts_with(writes: &[Write], value: Option<&String>) -> Vec<(u64, u64)> {
    let until = |next: usize| writes.get(next).map_or(NEVER, |write| write.end);
    let mut periods = Vec::new();
    if value.is_none() {
        periods.push((0, until(0)));
    }
    for (at, write) in writes.iter().enumerate() {
        if write.value.as_ref() == value {
            periods.push((write.start + 1, until(at + 1)));
        }
    }
    periods
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANY: RangeInclusive<u64> = 1..=NEVER;

    /// Key, value (empty for a delete), start and end of each write.
    fn history(writes: &[(&str, &str, u64, u64)]) -> History {
        let mut history = History::default();
        for &(key, value, start, end) in writes {
            let value = (!value.is_empty()).then(|| value.to_owned());
            history.record(key, Write { value, start, end });
        }
        history
    }

    fn state(pairs: &[(&str, &str)]) -> State {
        let owned = |&(key, value): &(&str, &str)| (key.to_owned(), value.to_owned());
        pairs.iter().map(owned).collect()
    }

    fn sequential() -> History {
        history(&[
            ("a", "1", 10, 11),
            ("b", "2", 20, 21),
            ("a", "3", 30, 31),
            ("b", "", 40, 41),
            ("c", "5", 50, 51),
        ])
    }

    #[test]
    fn exactly_the_prefixes_of_a_sequential_history_are_accepted() {
        let mut accepted = Vec::new();
        for a in ["", "1", "3"] {
            for b in ["", "2"] {
                for c in ["", "5"] {
                    let mut found = state(&[("a", a), ("b", b), ("c", c)]);
                    found.retain(|_, value| !value.is_empty());
                    if sequential().check(&found, ANY).is_ok() {
                        accepted.push([a, b, c].concat());
                    }
                }
            }
        }
        assert_eq!(accepted, ["", "1", "12", "3", "35", "32"]);
    }

    #[test]
    fn a_hole_is_found() {
        let lost_put = state(&[("c", "5")]);
        let lost_delete = state(&[("a", "3"), ("b", "2"), ("c", "5")]);
        for found in [lost_put, lost_delete] {
            let error = sequential().check(&found, ANY).unwrap_err();
            assert!(error.contains("only the cuts"), "{error}");
        }
    }

    #[test]
    fn a_reordering_is_found() {
        let of_one_key = state(&[("a", "1"), ("c", "5")]);
        let of_two_keys = state(&[("b", "2")]);
        for found in [of_one_key, of_two_keys] {
            let error = sequential().check(&found, ANY).unwrap_err();
            assert!(error.contains("only the cuts"), "{error}");
        }
    }

    #[test]
    fn a_value_that_was_never_written_is_found() {
        for found in [state(&[("a", "2")]), state(&[("d", "1")])] {
            let error = sequential().check(&found, ANY).unwrap_err();
            assert!(error.contains("never written"), "{error}");
        }
    }

    #[test]
    fn the_window_rejects_a_prefix_that_is_too_short_or_too_long() {
        let found = state(&[("a", "1"), ("b", "2")]);
        assert_eq!(sequential().check(&found, 25..=26), Ok(()));
        assert!(sequential().check(&found, 32..=NEVER).is_err());
        assert!(sequential().check(&found, 1..=19).is_err());
    }

    #[test]
    fn concurrent_writes_may_take_effect_in_either_order() {
        let history = history(&[("a", "1", 1, 4), ("b", "2", 2, 3)]);
        for found in [state(&[("a", "1")]), state(&[("b", "2")])] {
            assert_eq!(history.check(&found, ANY), Ok(()));
            assert!(history.check(&found, 5..=NEVER).is_err());
        }
    }

    #[test]
    fn an_unknown_write_may_be_missing_but_not_early() {
        let history = history(&[("a", "1", 1, 2), ("b", "2", 3, NEVER), ("c", "3", 5, 6)]);
        let without = state(&[("a", "1"), ("c", "3")]);
        let with = state(&[("a", "1"), ("b", "2"), ("c", "3")]);
        assert_eq!(history.check(&without, 7..=7), Ok(()));
        assert_eq!(history.check(&with, 7..=7), Ok(()));
        assert!(history.check(&state(&[("b", "2")]), ANY).is_err());
    }

    #[test]
    fn writes_lost_in_a_promotion_must_not_reappear() {
        let mut history = sequential();
        let promoted = state(&[("a", "1"), ("b", "2")]);
        history.continue_from(&promoted);
        assert_eq!(history.check(&promoted, ANY), Ok(()));
        for found in [state(&[("a", "3"), ("b", "2")]), state(&[("a", "1")])] {
            assert!(history.check(&found, ANY).is_err());
        }
    }
}
