//! The key-value pairs to convert: those of stopped nodes' data directories, or of a snapshot file.

use std::{
    fs::File,
    io::{self, Seek as _},
    path::{Path, PathBuf},
};

use strongroom_backup::snapshot::archive::{
    self, ArchiveError, KeyValueSink, Meta, StrongroomMeta, VerifiedArchive,
};
use strongroom_raft::format0::Format0Cluster;

use super::error::ConvertError;

/// An open source whose checksums are verified.
pub(super) enum ConvertSource {
    Directories(Box<Format0Cluster>),
    Snapshot {
        path: PathBuf,
        file: File,
        /// The file's metadata and checksums, from a first complete read.
        verified: Box<VerifiedArchive>,
    },
}

impl ConvertSource {
    pub(super) fn open(paths: &[PathBuf], allow_data_loss: bool) -> Result<Self, ConvertError> {
        if let [path] = paths
            && path.is_file()
        {
            let file = File::open(path).map_err(ConvertError::with_path(path))?;
            let verified = archive::read(&file, |_, _| Ok(())).map_err(ConvertError::other)?;
            return Ok(Self::Snapshot {
                path: path.clone(),
                file,
                verified: Box::new(verified),
            });
        }
        let cluster = Format0Cluster::open(paths).map_err(ConvertError::other)?;
        match cluster.missing_voters() {
            Some(missing_voters) if !allow_data_loss => {
                Err(ConvertError::NoQuorum { missing_voters })
            }
            Some(_) | None => Ok(Self::Directories(Box::new(cluster))),
        }
    }

    /// The file or directory that the data comes from.
    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Directories(cluster) => cluster.source().0,
            Self::Snapshot { path, .. } => path,
        }
    }

    /// Metadata for a snapshot of this data. For directories, only what a restore needs: the put
    /// count, which limits the use of a barrier key.
    pub(super) fn meta(&self) -> Meta {
        match self {
            Self::Directories(cluster) => Meta {
                strongroom: StrongroomMeta {
                    puts: cluster.puts(),
                    ..StrongroomMeta::default()
                },
                ..Meta::default()
            },
            Self::Snapshot { verified, .. } => verified.meta.clone(),
        }
    }

    /// Visits every key-value pair in key order. Blocks.
    pub(super) fn for_each_pair(&self, visit: &mut KeyValueSink<'_>) -> io::Result<()> {
        let (mut file, first_read) = match self {
            Self::Directories(cluster) => return cluster.for_each_row(visit),
            Self::Snapshot { file, verified, .. } => (file, verified),
        };
        file.rewind()?;
        match archive::read(file, |_, pair| {
            visit(&pair.key, pair.mod_index, &pair.value)
        }) {
            Ok(verified) if verified.sums == first_read.sums => Ok(()),
            Ok(_) => Err(io::Error::other("the file changed while it was read")),
            Err(ArchiveError::ConsumerIo(error)) => Err(error),
            Err(error) => Err(io::Error::other(error)),
        }
    }
}
