//! The *spool*: an unnamed temporary file with the snapshot's values as the source stored them.
//! Those behind the source's barrier are still encrypted. The values of a running server are
//! encrypted before they are appended.

use std::{
    fs::File,
    io::{self, BufWriter, Write as _},
    os::unix::fs::FileExt as _,
};

use crate::{ImportError, source::SpoolLocation};

pub(crate) struct SpoolWriter {
    file: BufWriter<File>,
    reader: Spool,
    len: u64,
}

impl SpoolWriter {
    pub(crate) fn new() -> Result<Self, ImportError> {
        let file = tempfile::tempfile().map_err(temp_file_error)?;
        Ok(Self {
            reader: Spool(file.try_clone().map_err(temp_file_error)?),
            file: BufWriter::with_capacity(256 << 10, file),
            len: 0,
        })
    }

    pub(crate) fn append(&mut self, value: &[u8]) -> Result<SpoolLocation, ImportError> {
        let len =
            u32::try_from(value.len()).map_err(|error| temp_file_error(io::Error::other(error)))?;
        self.file.write_all(value).map_err(temp_file_error)?;
        let offset = self.len;
        self.len += u64::from(len);
        Ok(SpoolLocation { offset, len })
    }

    /// The offset that the next value gets.
    pub(crate) fn next_offset(&self) -> u64 {
        self.len
    }

    /// The values so far.
    pub(crate) fn flushed(&mut self) -> Result<&Spool, ImportError> {
        self.file.flush().map_err(temp_file_error)?;
        Ok(&self.reader)
    }

    pub(crate) fn finish(mut self) -> Result<Spool, ImportError> {
        self.flushed()?;
        Ok(self.reader)
    }
}

pub(crate) struct Spool(File);

impl Spool {
    pub(crate) fn read(&self, location: SpoolLocation) -> Result<Vec<u8>, ImportError> {
        let mut value = vec![0; location.len as usize];
        let read = self.0.read_exact_at(&mut value, location.offset);
        read.map(|()| value).map_err(temp_file_error)
    }
}

fn temp_file_error(error: io::Error) -> ImportError {
    ImportError::Io(format!(
        "the temporary file in {} cannot be used: {error}. Set TMPDIR to a directory with room \
         for the uncompressed snapshot",
        std::env::temp_dir().display()
    ))
}
