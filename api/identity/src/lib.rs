//! Internal: the identity store, with entities, their aliases, and groups. Each namespace has one,
//! mounted at `identity/`.
//!
//! An entity is one user or application, with an alias in each auth method. Its tokens get the
//! policies of the entity and of its groups in addition to their own, whichever auth method issued
//! them.
//!
//! | file | |
//! |---|---|
//! | `records.rs` | the stored entities, groups and aliases, and their indexes |
//! | `subgroups.rs` | the links from a group to its subgroups |
//! | `membership.rs`, `deletion.rs` | changes that may be too large for one Raft entry |
//! | `effective_policies.rs` | look-ups for the rest of the server: the entity of a login, and its policies |
//! | `directory.rs` | entities and groups one by one, for `sys/policies/who-can` |
//! | `token_owners.rs` | the entity whose tokens are to be revoked |
//! | `oidc/` | identity tokens, and the OIDC provider through which users log in to other applications |
//! | `mfa/` | login MFA |
//! | `totp.rs` | TOTP codes, for login MFA and the TOTP engine |
//! | `import.rs` | stores the records of `operator import` |
//! | `table.rs` | the table of endpoints |
//! | the others | the endpoints' handlers |
#![cfg_attr(test, allow(clippy::wildcard_enum_match_arm))]

mod alias_metadata;
mod aliases;
pub mod check;
mod compat;
mod deletion;
pub mod directory;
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
mod token_owners;
#[allow(missing_docs, reason = "doc comments here would become help text")]
pub mod totp;

pub use records::{ENTITY_FOLDER, entity_alias_folder, is_group_path};

pub use alias_metadata::{resolve_grant_entity, resolve_grant_identity};
pub use effective_policies::{
    AliasAttributes, EntityAttributes, GroupAttributes, LoginEntity, ResolvedIdentity,
    effective_policies, refresh_groups, resolve_login_entity,
};
pub use mfa::{
    MfaConstraint, MfaConstraintAny, MfaConstraints, MfaOutcome, MfaPasscodes, PendingMfaLogin,
    find_pending_login, required_mfa, store_pending_login, validate_mfa,
};
pub use token_owners::OwningEntity;

pub use self::table::{TABLE, endpoints};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::root::*;
