//! The metadata of tokens and aliases.

use strongroom_kit::fields::Texts;

/// Metadata of these names and values.
pub(crate) fn texts<const N: usize>(pairs: [(&str, &str); N]) -> Texts {
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}
