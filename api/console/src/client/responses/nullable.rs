//! Fields that the API may send as `null`.

use serde::{Deserialize, Deserializer};

/// Decodes `null` like a missing field.
pub(super) fn null_as_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}
