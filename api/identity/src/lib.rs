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
mod compat;
mod deletion;
pub mod effective_policies;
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
mod responses;
#[cfg(test)]
mod subgroup_tests;
mod subgroups;
mod table;
#[cfg(test)]
mod tests;
pub mod time;
#[allow(missing_docs, reason = "doc comments here would become help text")]
pub mod totp;

pub use records::{ENTITY_FOLDER, entity_alias_folder, is_group_path};

pub use alias_metadata::resolve_grant_entity;
pub use effective_policies::{
    AliasAttributes, EntityAttributes, GroupAttributes, LoginEntity, ResolvedIdentity,
    effective_policies, refresh_groups, resolve_login_entity,
};
pub use mfa::{
    MfaConstraint, MfaConstraintAny, MfaConstraints, MfaOutcome, MfaPasscodes, PendingMfaLogin,
    find_pending_login, required_mfa, store_pending_login, validate_mfa,
};

pub use self::table::{TABLE, endpoints};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::root::*;
