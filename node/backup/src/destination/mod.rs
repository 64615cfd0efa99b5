//! One client for the files of a backup destination: a local directory or a bucket.
//!
//! Invariants
//! - A file is visible only when it is whole. Memory use does not depend on its size.
//! - A listing is complete or an error. Every request to a bucket has a timeout and bounded
//!   retries.
//! - Errors contain no credentials.

mod bucket;
mod credentials;
mod folder;
mod listing;
mod transport;

use std::{io, path::PathBuf};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use strongroom_core::destination::{Destination, StorageType};
use tokio::io::AsyncRead;

use self::{bucket::Bucket, transport::Transport};

const MAX_LISTED: usize = 100_000;

/// A file as it is read.
pub type Content = BoxStream<'static, io::Result<Bytes>>;

/// A file in a listing.
pub struct Listed {
    pub name: String,
    /// In bytes.
    pub size: u64,
    /// Changes when the file is replaced.
    pub version: String,
    /// When it was stored, by the destination's clock, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
    /// False for a link, a directory or a device.
    pub is_regular: bool,
}

/// The space that a local directory must leave free if it is on the disk of `data_dir`.
pub struct Reserve {
    pub data_dir: PathBuf,
    pub bytes: Option<u64>,
}

/// See the module's description. File names contain no slash.
pub struct Client {
    to: Destination,
    /// `None`: a directory.
    bucket: Option<Bucket>,
    reserve: Option<Reserve>,
}

fn too_many() -> io::Error {
    io::Error::new(
        io::ErrorKind::QuotaExceeded,
        format!("the listing is too long; the limit is {MAX_LISTED} files"),
    )
}

impl Client {
    /// Sends no request.
    pub async fn open(to: &Destination, reserve: Option<Reserve>) -> io::Result<Self> {
        let to = to.clone();
        let open = move || {
            let transport = || Transport::new().map_err(io::Error::other);
            let bucket = match to.storage_type {
                StorageType::Local => None,
                StorageType::S3 => Some(Bucket::s3(&to, transport()?)?),
                StorageType::Gcs => Some(Bucket::gcs(&to, transport()?)?),
                StorageType::Azure => Some(Bucket::azure(&to, transport()?)?),
            };
            io::Result::Ok(Self {
                to,
                bucket,
                reserve,
            })
        };
        tokio::task::spawn_blocking(open).await?
    }

    /// Creates or replaces a file atomically. A small one takes a single request.
    pub async fn write(&self, name: &str, mut content: impl AsyncRead + Unpin) -> io::Result<()> {
        match &self.bucket {
            Some(bucket) => bucket.write(&self.to.key(name), &mut content).await,
            None => {
                let dir = std::path::Path::new(&self.to.path_prefix);
                folder::write(dir, name, &mut content, self.reserve.as_ref()).await
            }
        }
    }

    pub async fn read(&self, name: &str) -> io::Result<Content> {
        match &self.bucket {
            Some(bucket) => bucket.read(&self.to.key(name)).await,
            None => folder::read(&self.to.key(name)).await,
        }
    }

    /// The files whose names start with `prefix`, in no particular order. `QuotaExceeded`: there
    /// are too many.
    pub async fn list(&self, prefix: &str) -> io::Result<Vec<Listed>> {
        match &self.bucket {
            Some(bucket) => bucket.list(&self.to.key(""), prefix).await,
            None => folder::list(&self.to.path_prefix, prefix).await,
        }
    }

    /// Succeeds if the file does not exist.
    pub async fn delete(&self, name: &str) -> io::Result<()> {
        let deleted = match &self.bucket {
            Some(bucket) => bucket.delete(&self.to.key(name)).await,
            None => tokio::fs::remove_file(self.to.key(name)).await,
        };
        match deleted {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt as _;

    use super::*;

    #[tokio::test]
    async fn a_directory_holds_only_whole_files() {
        let dir = tempfile::tempdir().unwrap();
        let to = Destination {
            path_prefix: dir.path().display().to_string(),
            ..Destination::default()
        };
        let client = Client::open(&to, None).await.unwrap();
        client.write("a-1", &b"one"[..]).await.unwrap();
        client.write("b-1", &b"two"[..]).await.unwrap();
        assert_eq!(client.list("a-").await.unwrap().len(), 1);
        let read: Vec<Bytes> = client
            .read("a-1")
            .await
            .unwrap()
            .try_collect()
            .await
            .unwrap();
        assert_eq!(read.concat(), b"one");
        client.delete("a-1").await.unwrap();
        client.delete("a-1").await.unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
