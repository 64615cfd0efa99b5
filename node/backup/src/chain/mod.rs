//! The files of a continuous backup: chains of a base snapshot and change files. See `DESIGN.md`.

pub mod bundle;
pub mod file;
pub mod merge;
pub mod names;
