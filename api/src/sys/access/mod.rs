//! Policies, capabilities, MFA, response wrapping, namespaces, quotas, audit devices, CORS and console sessions.

pub(super) mod audits;
pub(super) mod capabilities;
pub(super) mod console_sessions;
pub(super) mod locked_users;
pub(super) mod namespaces;
pub(super) mod policies;
pub(super) mod quotas;
pub(crate) mod second_factor;
pub(super) mod web;
pub(crate) mod wrapping;
