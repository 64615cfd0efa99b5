//! Case-insensitive names.
//!
//! Vault converts to lower case one letter at a time, which yields the *folded* form. Version 0.2.0
//! used `str::to_lowercase`, which differs in two letters: `İ` becomes `i` with a combining dot
//! instead of `i`, and `Σ` at the end of a word becomes `ς` instead of `σ`. Names in that *legacy*
//! form remain in storage.
//!
//! Invariant: while nodes of version 0.2.0 can be in the cluster, a name that they look up is
//! stored in the legacy form.

use crate::Feature;

/// The lower-case forms of a name.
pub trait Case {
    /// Lower case, as in Vault.
    fn fold_case(&self) -> String;

    /// Lower case, as in version 0.2.0. Use it only for names that are stored in that form.
    fn legacy_lowercase(&self) -> String;

    /// A form that is the same for [`Case::fold_case`] and [`Case::legacy_lowercase`] of a name. It
    /// also merges a few names that Vault distinguishes, such as `οδος` and `οδοσ`.
    fn case_insensitive_key(&self) -> String;

    /// Both forms, starting with the one that is stored at `feature_level`.
    fn case_forms(&self, feature_level: u32) -> [String; 2] {
        if stores_vault_lowercase(feature_level) {
            [self.fold_case(), self.legacy_lowercase()]
        } else {
            [self.legacy_lowercase(), self.fold_case()]
        }
    }

    /// The form that is stored at `feature_level`.
    fn lowercase_at_level(&self, feature_level: u32) -> String {
        if stores_vault_lowercase(feature_level) {
            self.fold_case()
        } else {
            self.legacy_lowercase()
        }
    }

    /// Lower case if both forms are equal, and otherwise unchanged. Use it for a name that is
    /// folded again when it is used.
    fn fold_if_unambiguous(&self) -> String;

    /// Whether the names are equal in either form.
    fn eq_ignore_case(&self, other: &str) -> bool {
        self.fold_case() == other.fold_case() || self.legacy_lowercase() == other.legacy_lowercase()
    }
}

impl Case for str {
    fn fold_case(&self) -> String {
        if self.is_ascii() {
            return self.to_ascii_lowercase();
        }
        self.chars().map(simple_lowercase).collect()
    }

    #[expect(clippy::disallowed_methods, reason = "it defines the legacy form")]
    fn legacy_lowercase(&self) -> String {
        self.to_lowercase()
    }

    fn case_insensitive_key(&self) -> String {
        case_insensitive_chars(self).collect()
    }

    fn fold_if_unambiguous(&self) -> String {
        let folded = self.fold_case();
        if folded == self.legacy_lowercase() {
            folded
        } else {
            self.to_owned()
        }
    }
}

/// Whether names are stored in Vault's form at `feature_level`.
#[must_use]
pub const fn stores_vault_lowercase(feature_level: u32) -> bool {
    feature_level >= Feature::FoldedNames.level()
}

/// Whether another lower-case name may have the same [`Case::case_insensitive_key`] as `name`.
#[must_use]
pub fn has_lowercase_variants(name: &str) -> bool {
    name.contains(['i', 'σ', 'ς'])
}

/// The letters of [`Case::case_insensitive_key`]. The mapping preserves prefixes: a prefix of
/// `text` yields a prefix of the result.
pub fn case_insensitive_chars(text: &str) -> impl Iterator<Item = char> {
    let mut follows_i = false;
    text.chars()
        .map(simple_lowercase)
        .filter_map(move |letter| {
            if follows_i && letter == '\u{307}' {
                return None;
            }
            follows_i = letter == 'i';
            Some(if letter == 'ς' { 'σ' } else { letter })
        })
}

/// Unicode's simple mapping. Only `İ` has a longer full mapping, which begins with the simple one.
fn simple_lowercase(letter: char) -> char {
    letter.to_lowercase().next().unwrap_or(letter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_vaults_form_and_the_legacy_one() {
        for (name, folded, legacy, insensitive_key) in [
            ("WEB_Id@1", "web_id@1", "web_id@1", "web_id@1"),
            ("Web-Ä", "web-ä", "web-ä", "web-ä"),
            ("İK", "ik", "i\u{307}k", "ik"),
            ("i\u{307}k", "i\u{307}k", "i\u{307}k", "ik"),
            ("ΞΕΝΟΣ", "ξενοσ", "ξενος", "ξενοσ"),
            ("ξενος", "ξενος", "ξενος", "ξενοσ"),
            ("ıẞ\u{212a}", "ıßk", "ıßk", "ıßk"),
        ] {
            assert_eq!(name.case_forms(3), [folded, legacy]);
            assert_eq!(name.case_forms(2), [legacy, folded]);
            assert_eq!(
                [name, folded, legacy].map(str::case_insensitive_key),
                [insensitive_key; 3]
            );
        }
    }
}
