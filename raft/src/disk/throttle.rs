//! Throttles and cancels long reads: the verification of all checksums (a scrub), and the hashing
//! of the state (a digest).

use std::io;

/// Called with the number of bytes just read. It may sleep, and cancels the work by returning an
/// error.
pub(crate) type ReadThrottle<'a> = &'a mut dyn FnMut(usize) -> io::Result<()>;
