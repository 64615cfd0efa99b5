//! The files of a continuous backup: chains of a base snapshot and change files. See `DESIGN.md`.

pub(crate) mod bundle;
pub(crate) mod file;
pub(crate) mod merge;
pub(crate) mod names;
