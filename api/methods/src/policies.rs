//! Records the policies that a token was issued with, and compares them at renewal.

use std::collections::BTreeSet;

use strongroom_kit::case::Case as _;

/// A canonical text for a set of policies, without `default`. It is stored with tokens, and every
/// version compares it at renewal, so names are lowercased as in version 0.2.0.
pub(crate) fn policies_as_text(policies: &[String]) -> String {
    let names = policies.iter().map(|name| name.trim().legacy_lowercase());
    let names: BTreeSet<_> = names.filter(|name| name != "default").collect();
    Vec::from_iter(names).join(",")
}

/// Whether `policies` match `stored`, which comes from [`policies_as_text`] or, for an imported
/// token, has the names as Vault lowercases them.
pub(crate) fn are_same_policies(policies: &[String], stored: &str) -> bool {
    let names = |text: &str| -> BTreeSet<String> {
        text.split(',').map(str::case_insensitive_key).collect()
    };
    names(&policies_as_text(policies)) == names(stored)
}
