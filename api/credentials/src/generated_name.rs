//! Recognizes the names that the default templates of Vault and Strongroom generate.

const MIN_RANDOM_BYTES: usize = 20;
/// The templates truncate at this length or a little above, which shortens the random part.
const TRUNCATED_BYTES: usize = 62;

/// Whether `name` ends in `-TIME-RANDOM`, so that no other cluster or account has it by chance.
pub(crate) fn is_unique(name: &str) -> bool {
    let mut parts = name.rsplit('-');
    let random = parts.next().unwrap_or_default();
    let time = parts.next().unwrap_or_default();
    (name.starts_with("v-") || name.starts_with("vault-"))
        && (random.len() >= MIN_RANDOM_BYTES || name.len() >= TRUNCATED_BYTES)
        && time.len() == 10
        && time.parse::<u64>().is_ok()
}
