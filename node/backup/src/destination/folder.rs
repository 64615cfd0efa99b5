//! Files in a local directory.

use std::{io, os::unix::fs::MetadataExt as _, path::Path};

use bytes::Bytes;
use futures_util::StreamExt as _;
use strongroom_base::files::PartialFile;
use strongroom_kit::time::UnixMillis;
use tokio::{
    fs,
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    task::spawn_blocking,
};

use super::{DiskReserve, FileStream, FreeBytes, ListedFile, MAX_LISTED, too_many};

const PIECE: u64 = 1 << 20;

async fn next_piece(content: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Bytes>> {
    let mut piece = Vec::new();
    let read = content.take(PIECE).read_to_end(&mut piece).await?;
    Ok((read > 0).then(|| piece.into()))
}

/// The bytes that a new file in `dir` may take.
pub(super) async fn room(dir: &Path, reserve: Option<&DiskReserve>) -> io::Result<FreeBytes> {
    if let Some(reserve) = reserve
        && fs::metadata(dir).await?.dev() == fs::metadata(&reserve.data_dir).await?.dev()
    {
        let free = strongroom_raft::free_bytes_above_reserve(&reserve.data_dir, reserve.bytes);
        return free.map(FreeBytes);
    }
    Ok(FreeBytes(u64::MAX))
}

/// The name that a partially written file would have been renamed to. Such a file is named
/// `.NAME.RANDOM.part`, or `NAME.part` if a snapshot schedule of version 0.2.0 wrote it.
pub fn final_name(partial: &str) -> Option<&str> {
    let name = partial.strip_suffix(".part")?;
    match name.strip_prefix('.') {
        Some(name) => name.rsplit_once('.').map(|(name, _random)| name),
        None => Some(name),
    }
}

pub(super) async fn write(
    dir: &Path,
    name: &str,
    content: &mut (impl AsyncRead + Unpin),
    FreeBytes(mut room): FreeBytes,
) -> io::Result<()> {
    let partial_path = dir.join(format!(".{name}.{:x}.part", rand::random::<u64>()));
    // The blocking thread creates the `PartialFile`, whose drop removes the file, so that no file
    // remains if this future is canceled while it waits.
    let (file, partial) = spawn_blocking(move || PartialFile::create(partial_path)).await??;
    let mut file = fs::File::from_std(file);
    while let Some(piece) = next_piece(content).await? {
        room = room.checked_sub(piece.len() as u64).ok_or_else(|| {
            io::Error::other("the file does not fit above the reserve of the data directory's disk (`disk_reserve`)")
        })?;
        file.write_all(&piece).await?;
    }
    file.flush().await?;
    file.sync_all().await?;
    let path = dir.join(name);
    spawn_blocking(move || partial.persist(&path)).await?
}

pub(super) async fn read(path: &str) -> io::Result<FileStream> {
    let next = |mut file: fs::File| async move {
        let piece = next_piece(&mut file).await?;
        io::Result::Ok(piece.map(|piece| (piece, file)))
    };
    Ok(futures_util::stream::try_unfold(fs::File::open(path).await?, next).boxed())
}

pub(super) async fn list(dir: &str, prefix: &str) -> io::Result<Vec<ListedFile>> {
    let mut entries = fs::read_dir(dir).await?;
    let mut found = Vec::new();
    while let Some(entry) = entries.next_entry().await? {
        let name = entry.file_name().into_string().ok();
        let Some(name) = name.filter(|name| name.starts_with(prefix) && !name.starts_with('.'))
        else {
            continue;
        };
        let meta = match entry.metadata().await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            meta => meta?,
        };
        if found.len() == MAX_LISTED {
            return Err(too_many());
        }
        let version = format!("{} {}.{}", meta.len(), meta.ctime(), meta.ctime_nsec());
        let modified_secs = u64::try_from(meta.mtime()).unwrap_or(0);
        found.push(ListedFile {
            name,
            size: meta.len(),
            version,
            modified_at: UnixMillis(modified_secs.saturating_mul(1000)),
            is_regular: meta.is_file(),
        });
    }
    Ok(found)
}
