//! Selects the exported metrics by `prefix_filter` and `filter_default`.

use std::collections::BTreeMap;

/// Whether metrics are exported, by the prefix of their dotted name. The longest prefix decides, and
/// a metric without one is exported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetricFilter(BTreeMap<String, bool>);

impl MetricFilter {
    /// Exports the metrics with `prefix`, unless the same prefix is blocked.
    pub fn allow(&mut self, prefix: &str) {
        self.0.entry(prefix.to_owned()).or_insert(true);
    }

    pub fn block(&mut self, prefix: &str) {
        self.0.insert(prefix.to_owned(), false);
    }

    pub fn exports(&self, name: &str) -> bool {
        // Among the prefixes of one name, the longest sorts last.
        let rule = self.0.iter().rfind(|(prefix, _)| name.starts_with(*prefix));
        rule.is_none_or(|(_, is_exported)| *is_exported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_prefix_decides_and_blocking_wins_a_tie() {
        let mut filter = MetricFilter::default();
        filter.block("vault.expire");
        filter.allow("vault.expire");
        filter.allow("vault.expire.num");
        let names = [
            "vault.core.active",
            "vault.expire.revoke",
            "vault.expire.num_leases",
        ];
        assert_eq!(names.map(|name| filter.exports(name)), [true, false, true]);
        filter.block("");
        assert_eq!(names.map(|name| filter.exports(name)), [false, false, true]);
    }
}
