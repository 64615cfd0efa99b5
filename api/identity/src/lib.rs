//! Internal: the identity store, with entities, their aliases, and groups. Mounted once, at `identity/`.
//!
//! An entity is one person or program. Auth methods know it by an alias each; what it may do besides what a login gives follows it and its
//! groups whatever way it logs in.
//!
//! | file | |
//! |---|---|
//! | `records.rs` | what is stored, and how it is found |
//! | `subgroups.rs` | the links from a group to its subgroups |
//! | `standing.rs` | what the rest of the server asks: who logs in, and what they may do |
//! | `oidc/` | tokens that tell others who an entity is, and programs that people log in to through this server |
//! | `mfa/` | a second factor at logins |
//! | `import.rs` | what `operator import` stores |
//! | `table.rs` | the table of endpoints |
//! | the others | their handlers |
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic,
        clippy::wildcard_enum_match_arm
    )
)]

mod alias_metadata;
mod aliases;
pub mod check;
mod deletion;
mod entities;
mod group_aliases;
mod groups;
#[cfg(test)]
mod growth_tests;
pub mod import;
mod lookup;
mod membership;
mod merge;
mod mfa;
mod oidc;
#[cfg(test)]
mod recorded;
mod records;
pub mod standing;
#[cfg(test)]
mod subgroup_tests;
mod subgroups;
mod table;
#[cfg(test)]
mod tests;
pub mod time;
#[allow(missing_docs, reason = "doc comments here would become help text")]
pub mod totp;
mod views;

pub use records::{ENTITIES, entity_aliases, is_of_group};

pub use alias_metadata::of_grant;
pub use mfa::{
    AnyOf, Constraint, Constraints, Shown, Verdict, Waiting, check, demands, take, wait,
};
pub use standing::{
    AliasFacts, EntityFacts, GroupFacts, LoggedIn, Standing, of_login, refresh_groups, standing,
};

pub use self::table::{TABLE, endpoints};
