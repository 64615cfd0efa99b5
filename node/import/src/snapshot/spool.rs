//! The snapshot's values, still encrypted, in a temporary file without a name.

use std::{
    fs::File,
    io::{self, BufWriter, Write as _},
    os::unix::fs::FileExt as _,
};

use crate::{Error, source::Place};

pub(super) struct SpoolWriter {
    file: BufWriter<File>,
    len: u64,
}

impl SpoolWriter {
    pub(super) fn new() -> Result<Self, Error> {
        let file = tempfile::tempfile().map_err(unusable)?;
        Ok(Self {
            file: BufWriter::with_capacity(256 << 10, file),
            len: 0,
        })
    }

    pub(super) fn append(&mut self, value: &[u8]) -> Result<Place, Error> {
        let len = u32::try_from(value.len()).map_err(|error| unusable(io::Error::other(error)))?;
        self.file.write_all(value).map_err(unusable)?;
        let offset = self.len;
        self.len += u64::from(len);
        Ok(Place { offset, len })
    }

    pub(super) fn finish(self) -> Result<Spool, Error> {
        let file = self.file.into_inner();
        Ok(Spool(file.map_err(|error| unusable(error.into_error()))?))
    }
}

pub(super) struct Spool(File);

impl Spool {
    pub(super) fn read(&self, place: Place) -> Result<Vec<u8>, Error> {
        let mut value = vec![0; place.len as usize];
        let read = self.0.read_exact_at(&mut value, place.offset);
        read.map(|()| value).map_err(unusable)
    }
}

fn unusable(error: io::Error) -> Error {
    Error::Io(format!(
        "the temporary file in {} cannot be used: {error}. Set TMPDIR to a directory with room for the uncompressed snapshot",
        std::env::temp_dir().display()
    ))
}
