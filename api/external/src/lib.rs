//! Internal: what secrets engines and auth methods share for their work in other systems: clients,
//! and the rotation of credentials.
#![cfg_attr(test, allow(clippy::wildcard_enum_match_arm))]

pub mod import;
pub mod kubernetes;
pub mod ldap;
pub mod login_guard;
pub mod rotation;
