//! Managed objects: their attributes, their state and their storage.

pub(crate) mod limits;
pub(crate) mod object;
pub(crate) mod rules;
pub(crate) mod store;
