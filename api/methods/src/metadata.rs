//! Builds the metadata of tokens and aliases.

use strongroom_kit::fields::StringMap;

/// Builds a map from pairs of name and value.
pub(crate) fn string_map<const N: usize>(pairs: [(&str, &str); N]) -> StringMap {
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}
