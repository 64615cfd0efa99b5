//! The version line. The Git commit hash is compiled only into the binary's crate, so that a new
//! commit recompiles no library.

/// Name, version and commit, as `strongroom version` prints it.
pub(crate) const VERSION_LINE: &str = env!("STRONGROOM_VERSION_LINE");
