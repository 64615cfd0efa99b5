//! Recognizes the names that the default templates of Vault and Strongroom generate.

/// Whether `name` ends in `-TIME-RANDOM`, so that no other cluster or account has it by chance.
pub(crate) fn is_unique(name: &str) -> bool {
    let mut parts = name.rsplit('-');
    parts.next().is_some_and(|random| random.len() >= 4)
        && parts
            .next()
            .is_some_and(|time| time.len() == 10 && time.parse::<u64>().is_ok())
}
