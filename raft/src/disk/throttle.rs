//! Throttles and cancels long reads: scrubs and digests.

use std::io;

/// Called with the number of bytes just read. It may sleep, and cancels the work by returning an error.
pub(crate) type ReadThrottle<'a> = &'a mut dyn FnMut(usize) -> io::Result<()>;
