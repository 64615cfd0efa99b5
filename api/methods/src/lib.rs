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

use strongroom_kit::{
    Endpoints, Failure, case::Case as _, crypto::HmacSha256, fields::Texts, made,
};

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
pub mod lockout;
mod named;
mod response;
mod strict;
#[cfg(test)]
mod tests;
mod userpass;

pub use aws::{credentials as aws_credentials, partition as aws_partition, sigv4};
pub use azure::credentials as azure_credentials;
pub use gcp::credentials as google_credentials;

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

/// An HMAC of `text` as a UUID, which keeps 122 bits of it. Spaces around `text` do not count, as in Vault.
fn hmac(key: &str, text: &str) -> Result<String, Failure> {
    let hash = HmacSha256::new(key.as_bytes()).sign(&[text.trim().as_bytes()]);
    let half = hash.first_chunk();
    let half = half.ok_or_else(|| Failure::Internal("a hash is too short".to_owned()))?;
    Ok(made::uuid_of(*half))
}

/// A 400 that says `otherwise`, unless it holds.
fn require(holds: bool, otherwise: &str) -> Result<(), Failure> {
    if holds {
        Ok(())
    } else {
        Err(Failure::bad(otherwise))
    }
}
