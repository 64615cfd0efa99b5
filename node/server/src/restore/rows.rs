//! Streams the rows of a snapshot file or of this node's state from a blocking thread.
//!
//! Invariant: a reader stops soon after its stream is dropped, and does not move the file's offset,
//! so an abandoned one cannot disturb the staging of the same file.

use std::{
    fs::File,
    io::{self, Read},
    os::unix::fs::FileExt as _,
    sync::Arc,
};

use futures_util::{StreamExt as _, stream};
use strongroom_backup::snapshot::archive::{self, ArchiveError};
use strongroom_core::restore_plan::{StoredRow, StoredRows};
use strongroom_raft::RaftState;
use tokio::sync::mpsc;

/// The approximate size of the rows that are passed between threads at once.
const BATCH_BYTES: usize = 256 << 10;
const READ_AHEAD_BATCHES: usize = 2;

/// The rows of the snapshot in `file` whose key starts with one of `prefixes`. No prefix may start
/// with another.
pub(super) fn snapshot_rows(file: Arc<File>, mut prefixes: Vec<Vec<u8>>) -> StoredRows {
    prefixes.sort_unstable();
    spawn_reader(move |sink| {
        let read = archive::read(PositionalReader { file, offset: 0 }, |_, row| {
            let candidates = prefixes.partition_point(|prefix| *prefix <= row.key);
            let closest = candidates.checked_sub(1).and_then(|at| prefixes.get(at));
            if closest.is_some_and(|prefix| row.key.starts_with(prefix)) {
                sink.push((row.key.into(), row.value.into()))?;
            }
            Ok(())
        });
        match read {
            Ok(_) => Ok(()),
            Err(ArchiveError::ConsumerIo(error)) => Err(error),
            Err(error) => Err(io::Error::other(error)),
        }
    })
}

/// All rows of `state`, as of one log index.
pub(super) fn state_rows(state: Arc<RaftState>) -> StoredRows {
    spawn_reader(move |sink| {
        let checkpoint = state.checkpoint().map_err(io::Error::other)?;
        for row in checkpoint.rows()? {
            let (key, _, value) = row?;
            sink.push((key.into(), value.into()))?;
        }
        Ok(())
    })
}

/// The stream ends without an error only if `read` has succeeded.
fn spawn_reader(read: impl FnOnce(&mut RowSink) -> io::Result<()> + Send + 'static) -> StoredRows {
    let (sender, mut receiver) = mpsc::channel(READ_AHEAD_BATCHES);
    let task = tokio::task::spawn_blocking(move || {
        let mut sink = RowSink {
            sender,
            batch: Vec::new(),
            batch_bytes: 0,
        };
        read(&mut sink)?;
        sink.flush()
    });
    let batches = stream::poll_fn(move |cx| receiver.poll_recv(cx));
    let failure = stream::once(task).filter_map(|joined| {
        let result = joined.map_err(io::Error::other).and_then(|result| result);
        std::future::ready(result.err().map(Err))
    });
    batches
        .flat_map(stream::iter)
        .map(Ok)
        .chain(failure)
        .boxed()
}

struct RowSink {
    sender: mpsc::Sender<Vec<StoredRow>>,
    batch: Vec<StoredRow>,
    batch_bytes: usize,
}

impl RowSink {
    fn push(&mut self, row: StoredRow) -> io::Result<()> {
        self.batch_bytes += row.0.len() + row.1.len() + size_of::<StoredRow>();
        self.batch.push(row);
        if self.batch_bytes >= BATCH_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.batch_bytes = 0;
        let sent = self.sender.blocking_send(std::mem::take(&mut self.batch));
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Reads a file without using its offset, which all duplicates of a descriptor share.
struct PositionalReader {
    file: Arc<File>,
    offset: u64,
}

impl Read for PositionalReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[tokio::test]
    async fn a_failed_reader_never_looks_like_the_end_of_the_data() {
        for fails in [false, true] {
            let rows = spawn_reader(move |sink| {
                for _ in 0..3 {
                    sink.push((Bytes::new(), vec![0; BATCH_BYTES / 2].into()))?;
                }
                if fails {
                    return Err(io::Error::other("damaged"));
                }
                Ok(())
            });
            let results: Vec<bool> = rows.map(|row| row.is_ok()).collect().await;
            assert_eq!(results, [true, true, !fails]);
        }
    }
}
