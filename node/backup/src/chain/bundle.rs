//! The upload of a point-in-time restore: a base and its change files in one stream, the *bundle*.
//! It is unrelated to the seal bundle.
//!
//! ```text
//! "SRBUNDLE" | format u32 | kind of point u8 | point u64 | number of change files u64
//! each file: (length u32 | bytes)… | 0 u32
//! ```
//! Numbers are big-endian.

use std::io::{self, Read};

pub const MAGIC: [u8; 8] = *b"SRBUNDLE";
const FORMAT: u32 = 1;
const MAX_PIECE: u32 = 1 << 20;

/// The last change to restore, inclusive: the chain's last, or the last up to a log index or time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreTarget {
    End,
    Index(u64),
    TimeMs(u64),
}

/// The start of the stream: magic, format, `until`, the number of change files.
pub fn head(until: RestoreTarget, change_files: u64) -> Vec<u8> {
    let (kind, point) = match until {
        RestoreTarget::End => (0, 0),
        RestoreTarget::Index(index) => (1, index),
        RestoreTarget::TimeMs(ms) => (2, ms),
    };
    let mut head = MAGIC.to_vec();
    head.extend(FORMAT.to_be_bytes());
    head.push(kind);
    head.extend(point.to_be_bytes());
    head.extend(change_files.to_be_bytes());
    head
}

/// Each file follows as pieces, `piece(len)` and then that many bytes (from 1 byte to 1 MiB), ended
/// by `piece(0)`: first the base, then the change files in order.
pub fn piece(len: u32) -> [u8; 4] {
    len.to_be_bytes()
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Reads the stream. Malformed input is `InvalidData`.
pub struct Reader<R> {
    input: R,
    pub until: RestoreTarget,
    pub change_files: u64,
}

fn array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut array = [0; N];
    match input.read_exact(&mut array) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(invalid("the upload is truncated"))
        }
        read => read.map(|()| array),
    }
}

impl<R: Read> Reader<R> {
    pub fn new(mut input: R) -> io::Result<Self> {
        if array::<8>(&mut input)? != MAGIC || u32::from_be_bytes(array(&mut input)?) != FORMAT {
            return Err(invalid("this version does not support the upload's format"));
        }
        let kind = u8::from_be_bytes(array(&mut input)?);
        let until = match (kind, u64::from_be_bytes(array(&mut input)?)) {
            (0, 0) => RestoreTarget::End,
            (1, index) => RestoreTarget::Index(index),
            (2, ms) => RestoreTarget::TimeMs(ms),
            _ => return Err(invalid("the point to restore is invalid")),
        };
        let change_files = u64::from_be_bytes(array(&mut input)?);
        Ok(Self {
            input,
            until,
            change_files,
        })
    }

    /// Passes the next file to `each`, piece by piece. Refuses one of more than `limit` bytes.
    pub fn file(
        &mut self,
        mut limit: u64,
        mut each: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut bytes = Vec::new();
        loop {
            let len = match u32::from_be_bytes(array(&mut self.input)?) {
                0 => return Ok(()),
                len @ 1..=MAX_PIECE => u64::from(len),
                _ => return Err(invalid("a piece of the upload is too large")),
            };
            limit = limit
                .checked_sub(len)
                .ok_or_else(|| invalid("the file is too large"))?;
            bytes.clear();
            if (&mut self.input).take(len).read_to_end(&mut bytes)? as u64 != len {
                return Err(invalid("the upload is truncated"));
            }
            each(&bytes)?;
        }
    }

    /// Refuses anything after the last file.
    pub fn finish(mut self) -> io::Result<()> {
        match self.input.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(invalid("unexpected data follows the last file")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(stream: &[u8], limit: u64) -> io::Result<(RestoreTarget, Vec<Vec<u8>>)> {
        let mut reader = Reader::new(stream)?;
        let (until, mut files) = (reader.until, Vec::new());
        for _ in 0..=reader.change_files {
            let mut file = Vec::new();
            reader.file(limit, |bytes| io::Write::write_all(&mut file, bytes))?;
            files.push(file);
        }
        reader.finish()?;
        Ok((until, files))
    }

    #[test]
    fn a_stream_round_trips_unless_truncated_oversized_or_followed_by_data() {
        for until in [
            RestoreTarget::End,
            RestoreTarget::Index(7),
            RestoreTarget::TimeMs(u64::MAX),
        ] {
            let mut stream = head(until, 1);
            for part in ["ba", "se", "", "new", ""] {
                stream.extend(piece(u32::try_from(part.len()).unwrap()));
                stream.extend(part.bytes());
            }
            let files = vec![b"base".to_vec(), b"new".to_vec()];
            assert_eq!(read(&stream, 4).unwrap(), (until, files));
            assert!(read(&stream, 3).is_err());
            for length in 0..stream.len() {
                let error = read(&stream[..length], 4).unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{length}");
            }
            stream.push(0);
            assert!(read(&stream, 4).is_err());
        }
        let mut stream = head(RestoreTarget::End, 0);
        stream.extend(piece(MAX_PIECE + 1));
        let error = read(&stream, u64::MAX).unwrap_err();
        assert!(error.to_string().contains("too large"), "{error}");
    }
}
