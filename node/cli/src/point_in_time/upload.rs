//! Streams the selected files to the server as one bundle.
//!
//! Invariants
//! - Memory use does not depend on the files' sizes.
//! - A file's end marker is sent only if its digest matches its name, so the server never has a
//!   whole bundle with a damaged file.

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use sha2::{Digest as _, Sha256};
use strongroom_backup::{
    chain::bundle::{self, Until},
    destination::Client,
};
use strongroom_base::errors::format_chain;
use strongroom_core::destination::Destination;
use tokio::sync::mpsc::{self, Receiver, Sender};

const PIECE: usize = 1 << 20;
/// Pieces and their lengths that wait for the connection.
const QUEUE: usize = 8;

/// The files to upload, and how far that is.
pub(super) struct Upload {
    pub(super) from: Destination,
    pub(super) until: Until,
    /// The base first. Each name, and the start of the file's SHA-256.
    pub(super) files: Vec<(String, String)>,
    pub(super) sent_bytes: AtomicU64,
    /// Why the upload was aborted.
    pub(super) failure: OnceLock<String>,
}

/// Fails with `None`: the request has ended, and has an error of its own.
async fn send(out: &Sender<io::Result<Bytes>>, bytes: Bytes) -> Result<(), Option<String>> {
    out.send(Ok(bytes)).await.map_err(|_| None)
}

fn marker(len: usize) -> Bytes {
    Bytes::copy_from_slice(&bundle::piece(u32::try_from(len).unwrap_or(u32::MAX)))
}

impl Upload {
    /// The bundle from its beginning. Needs a runtime.
    pub(super) fn start(self: Arc<Self>) -> Receiver<io::Result<Bytes>> {
        let (out, pieces) = mpsc::channel(QUEUE);
        tokio::spawn(async move {
            if let Err(Some(why)) = Box::pin(self.produce(&out)).await {
                let error = io::Error::other(self.failure.get_or_init(|| why).clone());
                // The request may have ended already.
                let _ = out.send(Err(error)).await;
            }
        });
        pieces
    }

    async fn produce(&self, out: &Sender<io::Result<Bytes>>) -> Result<(), Option<String>> {
        self.sent_bytes.store(0, Ordering::Relaxed);
        let client = Box::pin(Client::open(&self.from, None)).await;
        let client = client.map_err(|error| Some(format_chain(&error)))?;
        let changes = self.files.len().saturating_sub(1) as u64;
        send(out, bundle::head(self.until, changes).into()).await?;
        for (name, digest) in &self.files {
            let failed = |error: io::Error| Some(format!("{name}: {}", format_chain(&error)));
            let mut content = Box::pin(client.read(name)).await.map_err(failed)?;
            let mut hash = Sha256::new();
            while let Some(mut bytes) = content.try_next().await.map_err(failed)? {
                hash.update(&bytes);
                while !bytes.is_empty() {
                    let len = bytes.len().min(PIECE);
                    send(out, marker(len)).await?;
                    send(out, bytes.split_to(len)).await?;
                    self.sent_bytes.fetch_add(len as u64, Ordering::Relaxed);
                }
            }
            if !hex::encode(hash.finalize()).starts_with(digest.as_str()) {
                return Err(Some(format!(
                    "{name} is damaged: its SHA-256 does not match its name"
                )));
            }
            send(out, marker(0)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use strongroom_backup::chain::file::sha256;

    use super::*;

    #[tokio::test]
    async fn a_damaged_file_aborts_the_bundle_before_its_end_marker() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("good"), "one").unwrap();
        std::fs::write(dir.path().join("bad"), "two").unwrap();
        let upload = Arc::new(Upload {
            from: Destination {
                path_prefix: dir.path().display().to_string(),
                ..Destination::default()
            },
            until: Until::End,
            files: ["good", "bad"]
                .map(|name| (name.to_owned(), sha256(b"one")))
                .to_vec(),
            sent_bytes: AtomicU64::new(0),
            failure: OnceLock::new(),
        });
        let (mut pieces, mut sent) = (Arc::clone(&upload).start(), Vec::new());
        while let Ok(piece) = pieces.recv().await.unwrap() {
            sent.extend_from_slice(&piece);
        }
        let (head, three, end) = (bundle::head(Until::End, 1), marker(3), marker(0));
        let want = [
            &head[..],
            &three[..],
            &b"one"[..],
            &end[..],
            &three[..],
            &b"two"[..],
        ];
        assert_eq!(sent, want.concat());
        assert!(upload.failure.get().unwrap().starts_with("bad is damaged"));
    }
}
