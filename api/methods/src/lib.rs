//! The auth methods of Strongroom: each is a table of endpoints, written with the kit.
//!
//! In: requests below `auth/<mount>/`. Out: answers, and for a login a [`Grant`](strongroom_kit::Grant), of which the API makes a token.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic
    )
)]

use std::{collections::BTreeSet, sync::LazyLock};

use strongroom_kit::{Endpoints, Failure, case::Case as _, fields::Texts};

/// For settings whose `token_*` fields had other names once: see [`Change::renamed`](strongroom_kit::Change::renamed).
macro_rules! renamed {
    ($change:ident, $settings:ident: $($old:ident $new:ident),+) => {
        $($change.renamed((stringify!($old), &mut $settings.$old), (stringify!($new), &mut $settings.$new));)+
    };
}

mod approle;
mod aws;
mod azure;
mod cert;
mod cloud;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod gcp;
mod github;
pub mod import;
mod jose;
mod jwt;
mod kubernetes;
mod ldap;
mod named;
mod response;
mod strict;
#[cfg(test)]
mod tests;
mod userpass;

pub use strongroom_cloud::{
    aws::{credentials as aws_credentials, partition as aws_partition, sigv4},
    azure as azure_credentials, google as google_credentials,
};
pub use strongroom_kit::lockout;

static TABLES: LazyLock<[Endpoints; 11]> = LazyLock::new(|| {
    [
        approle::endpoints(),
        aws::endpoints(),
        azure::endpoints(),
        cert::endpoints(),
        gcp::endpoints(),
        github::endpoints(),
        jwt::endpoints("jwt", "Authenticates applications with a signed JWT"),
        jwt::endpoints("oidc", "Authenticates users through an OIDC provider"),
        kubernetes::endpoints(),
        ldap::endpoints(),
        userpass::endpoints(),
    ]
});

/// What answers below a mount of type `kind`.
#[must_use]
pub fn table(kind: &str) -> Option<&'static Endpoints> {
    TABLES.iter().find(|table| table.name == kind)
}

/// The types of mounts there are.
pub fn kinds() -> impl Iterator<Item = &'static str> {
    TABLES.iter().map(|table| table.name)
}

/// The same text for the same policies. Tokens keep it, and every version compares it at renewal.
fn policies_as_text(policies: &[String]) -> String {
    let names = policies.iter().map(|name| name.trim().legacy_case());
    let names: BTreeSet<_> = names.filter(|name| name != "default").collect();
    Vec::from_iter(names).join(",")
}

/// Whether `policies` are those of `kept`, which is from [`policies_as_text`] or, for an imported token, has the names in Vault's form.
fn are_same_policies(policies: &[String], kept: &str) -> bool {
    let names = |text: &str| -> BTreeSet<String> { text.split(',').map(str::loose_case).collect() };
    names(&policies_as_text(policies)) == names(kept)
}

/// Metadata of these names and values.
fn texts<const N: usize>(pairs: [(&str, &str); N]) -> Texts {
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}

/// A 400 that says `otherwise`, unless it holds.
fn require(holds: bool, otherwise: &str) -> Result<(), Failure> {
    if holds {
        Ok(())
    } else {
        Err(Failure::bad(otherwise))
    }
}
