//! Policies, capabilities, MFA, response wrapping, namespaces, quotas, audit devices, CORS,
//! control groups and console sessions.

pub(super) mod audit_heads;
pub(super) mod auditing;
pub(super) mod audits;
pub(crate) mod capabilities;
pub(super) mod console_sessions;
pub(crate) mod control_groups;
pub(super) mod locked_users;
pub(crate) mod mfa;
pub(crate) mod namespaces;
pub(super) mod owner_revocation;
pub(crate) mod policies;
pub(crate) mod quotas;
pub(crate) mod web;
pub(crate) mod wrapping;
