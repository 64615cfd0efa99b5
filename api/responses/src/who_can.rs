//! Who has access to a path.
