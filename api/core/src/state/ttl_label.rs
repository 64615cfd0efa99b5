//! The label by which metrics group tokens and leases with similar TTLs.

/// The smallest of Vault's TTL ranges that contains `seconds`. 0 means no expiry.
pub(crate) fn ttl_label(seconds: u64) -> &'static str {
    const DAY: u64 = 86_400;
    const RANGES: [(u64, &str); 9] = [
        (60, "1m"),
        (600, "10m"),
        (1200, "20m"),
        (3600, "1h"),
        (7200, "2h"),
        (DAY, "1d"),
        (2 * DAY, "2d"),
        (7 * DAY, "7d"),
        (30 * DAY, "30d"),
    ];
    let range = RANGES
        .iter()
        .find(|(max_secs, _)| (1..=*max_secs).contains(&seconds));
    range.map_or("+Inf", |(_, label)| label)
}
