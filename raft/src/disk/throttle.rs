//! Throttles and cancels long reads: scrubs and digests.

use std::io;

/// Is told of the bytes that were just read. It may sleep, and ends the work by returning an error.
pub(crate) type ReadThrottle<'a> = &'a mut dyn FnMut(usize) -> io::Result<()>;
