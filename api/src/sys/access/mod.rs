//! Policies, capabilities, MFA, response wrapping, namespaces, quotas, audit devices and CORS.

pub(super) mod audits;
pub(super) mod capabilities;
pub(super) mod locked_users;
pub(super) mod namespaces;
pub(super) mod policies;
pub(super) mod quotas;
pub(crate) mod second_factor;
pub(super) mod web;
pub(crate) mod wrapping;
