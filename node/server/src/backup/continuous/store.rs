//! One cluster's chains in a destination.

use std::{io, time::Duration};

use bytes::Bytes;
use futures_util::{TryStreamExt as _, future::try_join_all};
use strongroom_backup::{
    chain::{
        file::{self, ChangeFile, Header, MAX_FILE},
        names::{Base, Link, short},
    },
    destination::Client,
};

use super::retention::{EarlierTimelines, superseded};

/// For a listing, or for one change file.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// For a base.
pub(super) const BASE_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const PARALLEL_DELETES: usize = 8;

pub(super) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let done = tokio::time::timeout(limit, work).await;
    done.unwrap_or_else(|_| Err(io::Error::other("the request timed out")))
}

/// Oldest first.
pub(super) async fn bases(client: &Client, cluster: &str) -> io::Result<Vec<Base>> {
    let prefix = Base::prefix(cluster);
    let files = within(TIMEOUT, Box::pin(client.list(&prefix))).await?;
    let mut bases: Vec<_> = files
        .iter()
        .filter_map(|file| Base::parse(&file.name))
        .collect();
    bases.sort();
    Ok(bases)
}

pub(super) async fn links(client: &Client, base: &Base) -> io::Result<Vec<Link>> {
    let prefix = base.changes_prefix();
    let files = within(TIMEOUT, Box::pin(client.list(&prefix))).await?;
    Ok(files
        .iter()
        .filter_map(|file| base.parse_link(&file.name))
        .collect())
}

/// The header and SHA-256 of a change file. `InvalidData`: it is not what its name says.
pub(super) async fn header(
    client: &Client,
    base: &Base,
    link: &Link,
) -> io::Result<(Header, String)> {
    let name = base.name_of(link);
    let download = async {
        let (mut content, mut bytes) = (client.read(&name).await?, Vec::new());
        while bytes.len() <= MAX_FILE {
            let Some(piece) = content.try_next().await? else {
                break;
            };
            bytes.extend_from_slice(&piece);
        }
        io::Result::Ok(Bytes::from(bytes))
    };
    let bytes = within(TIMEOUT, Box::pin(download)).await?;
    let (header, sha256) = (ChangeFile::parse(&bytes)?.header, file::sha256(&bytes));
    let matches = short(&sha256) == link.own
        && short(&header.previous) == link.previous
        && (header.after, header.through) == (link.after, link.through)
        && (&header.cluster, &header.timeline) == (&base.cluster, &base.timeline)
        && header.chain == base.chain();
    if !matches {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{name} is damaged"),
        ));
    }
    Ok((header, sha256))
}

/// Deletes the [`superseded`] chains. Returns the remaining ones.
pub(super) async fn prune(
    client: &Client,
    current: &Base,
    retain: u32,
    earlier: EarlierTimelines,
) -> io::Result<Vec<Base>> {
    let mut kept = bases(client, &current.cluster).await?;
    let expired = superseded(&kept, current, retain, earlier);
    kept.retain(|base| !expired.contains(base));
    let oldest = kept.first().filter(|_| !expired.is_empty());
    for base in expired {
        let mut files = links(client, &base).await?;
        // From the end, so that an interrupted deletion leaves a usable chain.
        files.sort_by_key(|link| std::cmp::Reverse(link.through));
        for some in files.chunks(PARALLEL_DELETES) {
            let mut deletes = Vec::new();
            for link in some {
                deletes.push(delete(client, base.name_of(link)));
            }
            try_join_all(deletes).await?;
        }
        delete(client, base.name()).await?;
    }
    if let Some(oldest) = oldest
        && let Err(error) = Box::pin(delete_orphans(client, oldest)).await
    {
        tracing::warn!(%error, "change files without a base snapshot may remain in the backup");
    }
    Ok(kept)
}

/// Deletes the change files of chains before `oldest`: a deposed leader's, or those whose base an
/// operator has deleted.
async fn delete_orphans(client: &Client, oldest: &Base) -> io::Result<()> {
    let prefix = oldest.all_changes_prefix();
    let files = within(TIMEOUT, Box::pin(client.list(&prefix))).await?;
    for file in files {
        if oldest.is_newer_than(&file.name) {
            delete(client, file.name).await?;
        }
    }
    Ok(())
}

async fn delete(client: &Client, name: String) -> io::Result<()> {
    within(TIMEOUT, Box::pin(client.delete(&name))).await
}
