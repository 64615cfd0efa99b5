//! Limits the size of input. Oversized input is an error, so that a truncated value is never used.

use std::io::{self, Read};

/// Wraps `input` so that reading fails with [`io::ErrorKind::FileTooLarge`] if it has more than
/// `max_bytes`, a whole number of KiB.
pub fn limit_input(input: impl Read, max_bytes: u64) -> impl Read {
    LimitedInput {
        // The extra byte distinguishes input that ends at the limit from input that exceeds it.
        input: input.take(max_bytes + 1),
        max_bytes,
    }
}

/// Formats a limit for an error message, such as `64 KiB` or `1 MiB`.
#[must_use]
pub fn format_limit(max_bytes: u64) -> String {
    match max_bytes >> 20 {
        0 => format!("{} KiB", max_bytes >> 10),
        mebibytes => format!("{mebibytes} MiB"),
    }
}

struct LimitedInput<R> {
    input: io::Take<R>,
    max_bytes: u64,
}

impl<R: Read> Read for LimitedInput<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        if self.input.limit() > 0 {
            return Ok(count);
        }
        let limit = format_limit(self.max_bytes);
        let message = format!("the input is larger than the limit of {limit}");
        Err(io::Error::new(io::ErrorKind::FileTooLarge, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_may_reach_the_limit_but_not_exceed_it() {
        let read = |text: &str| io::read_to_string(limit_input(text.as_bytes(), 1 << 10));
        let full = "x".repeat(1 << 10);
        assert_eq!(read("").unwrap(), "");
        assert_eq!(read(&full).unwrap(), full);
        // A character that the limit splits is not reported as invalid UTF-8.
        for oversized in [
            format!("{full}x"),
            format!("{full}é"),
            format!("x{}", "é".repeat(512)),
        ] {
            let error = read(&oversized).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
            assert_eq!(
                error.to_string(),
                "the input is larger than the limit of 1 KiB"
            );
        }
    }
}
