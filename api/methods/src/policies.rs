//! The policies that a token was issued with, as renewals compare them.

use std::collections::BTreeSet;

use strongroom_kit::case::Case as _;

/// The same text for the same policies. Tokens keep it, and every version compares it at renewal.
pub(crate) fn policies_as_text(policies: &[String]) -> String {
    let names = policies.iter().map(|name| name.trim().legacy_case());
    let names: BTreeSet<_> = names.filter(|name| name != "default").collect();
    Vec::from_iter(names).join(",")
}

/// Whether `policies` are those of `kept`, which is from [`policies_as_text`] or, for an imported token, has the names in Vault's form.
pub(crate) fn are_same_policies(policies: &[String], stored: &str) -> bool {
    let names = |text: &str| -> BTreeSet<String> { text.split(',').map(str::loose_case).collect() };
    names(&policies_as_text(policies)) == names(stored)
}
