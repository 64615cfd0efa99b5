//! What every page gets from a browser's request: its parameters, its namespace and its user.

pub(crate) mod baseline;
pub(crate) mod cross_site;
pub(crate) mod existence;
pub(crate) mod form;
pub(crate) mod frame;
pub(crate) mod namespace;
pub(crate) mod oidc;
pub(crate) mod outcome;
pub(crate) mod params;
pub(crate) mod user;
