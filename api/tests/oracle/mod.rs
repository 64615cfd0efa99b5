//! Real Vault as a test oracle: the same generated requests go to Vault and to Strongroom.
//!
//! The rule: Strongroom never allows what Vault denies. Where it is stricter, a row of "Stricter
//! access control" in docs/reference/compatibility.md says so.
//!
//! | Test | Vault's outcomes come from | Run by |
//! |---|---|---|
//! | `NAME::replay` | `recordings/NAME.txt` | the default tests |
//! | `NAME::live` | a Vault development server | `deploy/test oracle`; `deploy/record-oracle` rewrites the recording |
//!
//! To add a generator
//! 1. Add a module that implements [`harness::Generator`], with a test `replay` that calls
//!    [`harness::replay`] and an ignored test `live` that calls [`harness::live`].
//! 2. Add its name to [`GENERATORS`], and a row to the list in the docs for each ID that its
//!    `compare` returns. The IDs start with that name and a hyphen.
//! 3. Run `deploy/record-oracle NAME` and commit the recording. Do so again whenever the cases or
//!    the outcomes' form change.

mod endpoints;
#[allow(dead_code, unused_imports, reason = "no generator uses all of it")]
pub(crate) mod harness;
mod policy;
mod token;

/// The [`harness::Generator::NAME`] of every generator.
const GENERATORS: &[&str] = &["policy", "token"];

#[test]
fn every_listed_difference_belongs_to_a_generator() {
    for id in harness::differences::listed() {
        let (generator, _) = id.split_once('-').unwrap_or_default();
        assert!(GENERATORS.contains(&generator), "no generator checks {id}");
    }
}
