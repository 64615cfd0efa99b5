//! Finds *orphans*: change files whose base snapshot is missing. They cannot be restored, but show
//! that the backup had later changes.
//!
//! A *link* is the parsed name of a change file, whose changes follow the log index `after`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use strongroom_backup::{
    chain::{
        file::{ChangeFile, MAX_FILE},
        names::{BaseSnapshot, ChainLink},
    },
    destination::{DestinationClient, ListedFile},
    timeline::TimelineId,
};

use super::select::ListedChain;

async fn bases(client: &DestinationClient) -> io::Result<Vec<BaseSnapshot>> {
    let files = Box::pin(client.list("backup-base-")).await?;
    Ok(files
        .iter()
        .filter_map(|file| BaseSnapshot::parse(&file.name))
        .collect())
}

/// File name prefixes that match exactly the change files of the same cluster's chains that are
/// newer than `base`.
fn later_prefixes(base: &BaseSnapshot) -> Vec<String> {
    let mut start = base.all_changes_prefix();
    let mut prefixes = Vec::new();
    for digit in format!("{:013}", base.time_ms).chars() {
        for higher in (digit..='9').skip(1) {
            prefixes.push(format!("{start}{higher}"));
        }
        start.push(digit);
    }
    prefixes
}

/// All change files, or if they are too many for one listing, those after each cluster's newest
/// base.
async fn change_files(client: &DestinationClient) -> io::Result<Vec<ListedFile>> {
    match Box::pin(client.list("backup-changes-")).await {
        Err(error) if error.kind() == io::ErrorKind::QuotaExceeded => {}
        listed => return listed,
    }
    let mut all = bases(client).await?;
    all.sort();
    let mut clusters = BTreeSet::new();
    let mut files = Vec::new();
    while let Some(base) = all.pop() {
        if clusters.insert(base.cluster.clone()) {
            for prefix in later_prefixes(&base) {
                files.extend(Box::pin(client.list(&prefix)).await?);
            }
        }
    }
    Ok(files)
}

/// The timeline in a change file's header.
async fn timeline(client: &DestinationClient, name: &str) -> io::Result<TimelineId> {
    let mut content = Box::pin(client.read(name)).await?;
    let mut bytes = Vec::new();
    while bytes.len() <= MAX_FILE {
        let Some(piece) = content.try_next().await? else {
            break;
        };
        bytes.extend_from_slice(&piece);
    }
    Ok(ChangeFile::parse(&Bytes::from(bytes))?.header.timeline)
}

/// The chains that have change files and no base.
pub(super) async fn find(client: &DestinationClient) -> io::Result<Vec<ListedChain>> {
    let mut found: BTreeMap<BaseSnapshot, Vec<ChainLink>> = BTreeMap::new();
    for file in change_files(client).await? {
        if let Some((base, link)) = BaseSnapshot::parse_change(&file.name) {
            found.entry(base).or_default().push(link);
        }
    }
    // Listed after the change files, so that a chain that starts in between is not an orphan.
    let bases = bases(client).await?;
    let with_base: BTreeSet<String> = bases.iter().map(BaseSnapshot::changes_prefix).collect();
    let mut chains = Vec::new();
    for (mut base, links) in found {
        if !with_base.contains(&base.changes_prefix())
            && let Some(first) = links.iter().min()
        {
            // An unreadable orphan must not prevent the restore of other chains.
            let read = timeline(client, &base.name_of(first)).await;
            base.timeline = read.unwrap_or_else(|_| TimelineId::from_stored("unknown"));
            base.index = first.after;
            chains.push(ListedChain::without_base(base, links));
        }
    }
    Ok(chains)
}

#[cfg(test)]
mod tests {
    use strongroom_backup::LogIndex;
    use strongroom_kit::time::UnixMillis;

    use super::*;

    #[test]
    fn later_prefixes_match_only_later_chains() {
        let base = |time_ms: u64| BaseSnapshot {
            time_ms: UnixMillis(time_ms),
            cluster: "1".repeat(32),
            timeline: TimelineId::default(),
            index: LogIndex::ZERO,
            sha256: "0".repeat(64),
        };
        let prefixes = later_prefixes(&base(1095));
        for time_ms in 0..2100 {
            let name = base(time_ms).changes_prefix();
            let matching = prefixes.iter().filter(|one| name.starts_with(one.as_str()));
            assert_eq!(matching.count(), usize::from(time_ms > 1095), "{time_ms}");
        }
    }
}
