//! Rotation of keys, and the reports of which keys protect the stored values.

pub(super) mod report;
pub(super) mod rotate;
pub(super) mod seal_keys;
pub(super) mod seal_report;
