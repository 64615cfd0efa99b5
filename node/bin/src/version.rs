//! The version line. Only this file contains the commit, so that a new commit recompiles no
//! library.

/// Name, version and commit, as `strongroom version` prints it.
pub(crate) const VERSION_LINE: &str = env!("STRONGROOM_VERSION_LINE");
