//! The handlers of all routes.

pub(crate) mod access;
mod access_tabs;
pub(crate) mod assets;
pub(crate) mod cluster;
pub(crate) mod endpoints;
pub(crate) mod login;
pub(crate) mod namespace;
mod rotation;
pub(crate) mod secrets;
pub(crate) mod tasks;
pub(crate) mod wrapping;
