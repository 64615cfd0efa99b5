//! Counts by label values, in bounded memory.

use std::{cmp::Reverse, collections::BTreeMap};

/// The value of every label in the overflow series, which adds up all series beyond the limit.
pub const OVERFLOW: &str = "(other)";
/// The maximum number of distinct series during a count.
const MAX_TRACKED_SERIES: usize = 50_000;

/// The series of one gauge.
#[derive(Clone, Debug)]
pub struct Tally {
    /// The dotted metric name.
    pub name: &'static str,
    /// Its description for operators.
    pub help: &'static str,
    /// The label names, in the order of the values of a series.
    pub labels: &'static [&'static str],
    counts: BTreeMap<Vec<String>, usize>,
    overflow: usize,
}

impl Tally {
    pub(super) fn new(
        name: &'static str,
        labels: &'static [&'static str],
        help: &'static str,
    ) -> Self {
        Self {
            name,
            help,
            labels,
            counts: BTreeMap::new(),
            overflow: 0,
        }
    }

    pub(super) fn contains(&self, values: &[&str]) -> bool {
        self.counts.contains_key(&to_owned_labels(values))
    }

    pub(super) fn add(&mut self, values: &[&str], count: usize) {
        let values = to_owned_labels(values);
        if self.counts.len() < MAX_TRACKED_SERIES || self.counts.contains_key(&values) {
            *self.counts.entry(values).or_default() += count;
        } else {
            self.overflow += count;
        }
    }

    /// Keeps the `max_series` largest series, and adds up the rest.
    pub(super) fn limited(mut self, max_series: usize) -> Self {
        let mut series: Vec<_> = self.counts.into_iter().collect();
        series.sort_by_key(|(_, count)| Reverse(*count));
        let rest = series.split_off(max_series.min(series.len()));
        self.overflow += rest.iter().map(|(_, count)| count).sum::<usize>();
        self.counts = series.into_iter().collect();
        self
    }

    /// The sum of all series.
    pub(super) fn total(&self) -> usize {
        self.counts.values().sum::<usize>() + self.overflow
    }

    /// The label values and the count of each series.
    pub fn series(&self) -> impl Iterator<Item = (Vec<&str>, usize)> {
        let tracked = self
            .counts
            .iter()
            .map(|(values, count)| (values.iter().map(String::as_str).collect(), *count));
        let overflow =
            (self.overflow > 0).then(|| (vec![OVERFLOW; self.labels.len()], self.overflow));
        tracked.chain(overflow)
    }
}

fn to_owned_labels(values: &[&str]) -> Vec<String> {
    values.iter().copied().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limiting_keeps_the_largest_series_and_preserves_the_total() {
        let mut tally = Tally::new("", &["policy"], "");
        for number in 0..MAX_TRACKED_SERIES + 10 {
            tally.add(&[&number.to_string()], 1);
        }
        tally.add(&["7"], 4);
        assert_eq!(tally.series().count(), MAX_TRACKED_SERIES + 1);
        let tally = tally.limited(1);
        let series: Vec<_> = tally.series().collect();
        assert_eq!(
            series,
            [(vec!["7"], 5), (vec![OVERFLOW], MAX_TRACKED_SERIES + 9)]
        );
    }
}
