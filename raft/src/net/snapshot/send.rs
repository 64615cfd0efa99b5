//! Sends a snapshot to a member.

use std::{io, path::Path, sync::Arc};

use bytes::{Bytes, BytesMut};
use tokio::{sync::mpsc, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    Answer, CHUNK, CHUNKS_AHEAD, File, Have, Offer, PATIENCE, Push, Take, Talk, answer_of,
    data_frame, digest, is_database_file, push_frame,
};
use crate::{
    disk::state::snapshot::{Counters, Kept, add, blocking},
    net::{control::chain, error::PeerError, peer::Dialer, wire::Purpose},
    process::runtime::spawn_file_io,
    types::{
        Vote,
        damage::{damage_in, is_guarded},
    },
};

/// Why a snapshot was not sent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    /// Worth another try later: no connection, or the other side cannot take it now.
    #[error("{0}")]
    Unreachable(String),
    /// Worth another try at once.
    #[error("sending the snapshot failed")]
    Broken(#[from] io::Error),
}

/// Sends `kept` to member `id` in the name of a leader with this vote, and gives the vote that it answers with.
pub(crate) async fn send(
    dialer: &Dialer,
    id: u64,
    vote: Vote,
    kept: Arc<Kept>,
    counters: &Counters,
) -> Result<Vote, SendError> {
    refuse_damaged(&kept)?;
    let opened = dialer.open(id, Purpose::Snapshot).await;
    let connection = opened.map_err(|error| SendError::Unreachable(chain(&error)))?;
    send_on(Talk(connection), vote, kept, counters).await
}

fn refuse_damaged(kept: &Kept) -> Result<(), SendError> {
    let damage = kept.damage();
    damage.map_or(Ok(()), |it| Err(SendError::Unreachable(it.to_string())))
}

/// Verifies `kept`, and marks it if it is damaged.
async fn verify(kept: Arc<Kept>) -> io::Result<()> {
    let cancelled = CancellationToken::new();
    let _cancel = cancelled.clone().drop_guard();
    blocking(move || {
        kept.scrub(&mut |_| {
            if cancelled.is_cancelled() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            Ok(())
        })
    })
    .await
}

/// As [`send`], on an open connection.
pub(super) async fn send_on(
    mut talk: Talk,
    vote: Vote,
    kept: Arc<Kept>,
    counters: &Counters,
) -> Result<Vote, SendError> {
    let path = kept.path.clone();
    let files = blocking(move || files_of(&path)).await;
    let files = files.inspect_err(|error| {
        if error.kind() == io::ErrorKind::NotFound || damage_in(error).is_some() {
            kept.mark(error.to_string());
        }
    })?;
    let offer = Offer {
        vote,
        meta: kept.meta.clone(),
        files,
    };
    talk.send(push_frame(Push::Offer((&offer).into()))).await?;
    let answer = hear(&mut talk).await?;
    let Answer::Have(have) = answer else {
        return outcome(answer);
    };
    if is_guarded() {
        let verifying = verify(Arc::clone(&kept));
        let verified = talk
            .working(|| push_frame(Push::Working(true)), verifying)
            .await?;
        refuse_damaged(&kept)?;
        verified?;
    }
    let comparing = same_files(Arc::clone(&kept), offer.files.clone(), have);
    let reuse = talk
        .working(|| push_frame(Push::Working(true)), comparing)
        .await??;
    let mut chunks = read_files(kept, &offer.files, &reuse);
    talk.send(push_frame(Push::Take(Take { reuse }))).await?;
    // A disk that does not answer must not hang this for ever.
    while let Some(chunk) = timeout(PATIENCE, chunks.recv())
        .await
        .map_err(io::Error::from)?
    {
        let frame = match chunk? {
            Chunk::Data(bytes) => {
                add(
                    &counters.sent_bytes,
                    u64::try_from(bytes.len()).unwrap_or(0),
                );
                data_frame(bytes)
            }
            Chunk::End(crc) => push_frame(Push::FileEnd(crc)),
        };
        if let Some(answer) = talk.send_or_hear(frame).await? {
            return outcome(answer);
        }
    }
    if let Some(answer) = talk.send_or_hear(push_frame(Push::Done(true))).await? {
        return outcome(answer);
    }
    outcome(hear(&mut talk).await?)
}

/// The next answer that is more than a sign of life.
async fn hear(talk: &mut Talk) -> io::Result<Answer> {
    loop {
        let answer = answer_of(talk.next().await?)?;
        if !matches!(answer, Answer::Working(_)) {
            return Ok(answer);
        }
    }
}

fn outcome(answer: Answer) -> Result<Vote, SendError> {
    match answer {
        Answer::Vote(vote) => Ok(vote.into()),
        Answer::Refused(why) => Err(SendError::Unreachable(format!(
            "the member rejected the snapshot: {why}"
        ))),
        Answer::Busy(_) => Err(SendError::Unreachable(
            "the member is receiving another snapshot".to_owned(),
        )),
        Answer::Have(_) | Answer::Working(_) => {
            Err(SendError::Broken(io::Error::other(PeerError::OutOfOrder)))
        }
    }
}

/// What there is to send. The list is short on what RocksDB writes for itself, such as its log.
fn files_of(path: &Path) -> io::Result<Vec<File>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        if let Some(name) = entry
            .file_name()
            .to_str()
            .filter(|name| is_database_file(name))
        {
            files.push(File {
                name: name.to_owned(),
                size: entry.metadata()?.len(),
            });
        }
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

/// Positions of the files that the other side has just so.
async fn same_files(kept: Arc<Kept>, files: Vec<File>, have: Have) -> io::Result<Vec<u32>> {
    blocking(move || {
        let mut same = Vec::new();
        for theirs in have.files {
            let position = usize::try_from(theirs.position).unwrap_or(usize::MAX);
            let file = files
                .get(position)
                .ok_or_else(|| io::Error::other(PeerError::NotOffered))?;
            if digest(&kept.path.join(&file.name))? == theirs.digest {
                same.push(theirs.position);
            }
        }
        Ok(same)
    })
    .await
}

enum Chunk {
    Data(Bytes),
    /// CRC-32C of the file that ends here.
    End(u32),
}

/// Reads the files that are to be sent, one after the other, a few chunks ahead of who takes them.
fn read_files(kept: Arc<Kept>, files: &[File], reuse: &[u32]) -> mpsc::Receiver<io::Result<Chunk>> {
    let (tx, rx) = mpsc::channel(CHUNKS_AHEAD);
    let wanted: Vec<File> = (0u32..)
        .zip(files)
        .filter(|(position, _)| !reuse.contains(position))
        .map(|(_, file)| file.clone())
        .collect();
    spawn_file_io(async move {
        for file in wanted {
            if let Err(error) = read_file(&kept.path, &file, &tx).await {
                // Nobody takes it: the other side has gone.
                drop(tx.send(Err(error)).await);
                return;
            }
        }
    });
    rx
}

async fn read_file(
    dir: &Path,
    file: &File,
    tx: &mpsc::Sender<io::Result<Chunk>>,
) -> io::Result<()> {
    let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
    let mut from = std::fs::File::open(dir.join(&file.name))?;
    let (mut crc, mut left) = (0, file.size);
    while left > 0 {
        let mut chunk = BytesMut::zeroed(CHUNK.min(usize::try_from(left).unwrap_or(CHUNK)));
        io::Read::read_exact(&mut from, &mut chunk)?;
        left -= u64::try_from(chunk.len()).unwrap_or(left);
        crc = crc32c::crc32c_append(crc, &chunk);
        tx.send(Ok(Chunk::Data(chunk.freeze())))
            .await
            .map_err(gone)?;
    }
    tx.send(Ok(Chunk::End(crc))).await.map_err(gone)
}
