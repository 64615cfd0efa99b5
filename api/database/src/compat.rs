//! The names of version 0.2.0 that have changed, as deprecated aliases for outside programs.
//!
//! Each module here is re-exported by the module of the same path.

pub(crate) mod import {
    #[deprecated(since = "0.3.0", note = "use `ConnectionImportProblem`")]
    #[doc(hidden)]
    pub use crate::import::ConnectionImportProblem as Obstacle;
}
