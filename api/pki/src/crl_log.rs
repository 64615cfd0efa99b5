//! The stored state of a CRL, and the log of its recent changes, from which a node updates the entries that it has in memory.
//!
//! Invariants
//! - Every change of a CRL's entries is [recorded](record) in the same command, and takes the next CRL number.
//! - The times of one CRL's changes only grow, whatever the clocks of the nodes say.
//! - The log is only a shortcut. Changes at feature level 1 are missing from it, and a restore replaces it. So a digest chains all changes,
//!   and [`between`] returns them only if they lead to exactly the state that was requested.

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Feature, Kept, Storable};

use crate::{heavy, time};

/// Changes that the log retains for each CRL. Each overwrites the one that is this much older.
const RETAINED: u64 = 1 << 16;
/// Seconds by which `Last-Modified` may be later than a change. More than a request can be in flight, plus the clock skew between nodes.
const MAX_LEAD: i64 = 300;

/// The state of the CRLs of an issuer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct List {
    /// Grows with every revocation and every rebuild.
    number: u64,
    /// When it last grew, in milliseconds since the Unix epoch.
    changed_at: u64,
    /// Number of the complete CRL.
    complete: u64,
    /// The complete CRL has what was revoked by then.
    pub(crate) complete_at: u64,
    /// Of the last change. `None` at feature level 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stamp: Option<Stamp>,
    /// Of the complete CRL. `None` at feature level 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    complete_stamp: Option<Stamp>,
    /// The number of revocations. `None`: they have not been counted since feature level 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) size: Option<u64>,
}

impl Kept for List {
    const FOLDER: &str = "crl";
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Stamp {
    digest: String,
    /// `Last-Modified`, in seconds since the Unix epoch.
    modified: i64,
}

/// A point in the history of a CRL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) number: u64,
    /// Milliseconds since the Unix epoch.
    pub(crate) at: u64,
    /// Of all changes up to here. Empty at feature level 1.
    digest: String,
}

/// A revocation.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) serial: String,
    /// Milliseconds since the Unix epoch.
    pub(crate) at: u64,
}

/// What one CRL number has changed.
#[derive(Serialize, Deserialize)]
pub(crate) struct Change {
    number: u64,
    /// Milliseconds since the Unix epoch.
    pub(crate) at: u64,
    /// The serial number that was revoked.
    pub(crate) added: Option<String>,
    /// What tidy has removed.
    pub(crate) removed: Vec<Entry>,
}

impl Kept for Change {
    const FOLDER: &str = "crl-log";
}

impl List {
    pub(crate) async fn load(cx: Cx<'_>, crl: &str) -> Result<Self, Failure> {
        Ok(cx.store.get(crl).await?.unwrap_or_default())
    }

    /// Records a rebuild of the complete CRL that follows exactly this state.
    pub(crate) fn renewed(self, cx: Cx<'_>, crl: &str) -> Result<Self, Failure> {
        append(cx, crl, self, None, Vec::new(), true)
    }

    /// The position of the delta CRL.
    pub(crate) fn latest(&self) -> Position {
        Position::new(self.number, self.changed_at, self.stamp.as_ref())
    }

    /// The position of the complete CRL.
    pub(crate) fn base(&self) -> Position {
        Position::new(
            self.complete,
            self.complete_at,
            self.complete_stamp.as_ref(),
        )
    }

    /// `Last-Modified` of the delta CRL.
    pub(crate) fn latest_modified(&self) -> i64 {
        modified(self.stamp.as_ref(), self.changed_at)
    }

    /// `Last-Modified` of the complete CRL.
    pub(crate) fn base_modified(&self) -> i64 {
        modified(self.complete_stamp.as_ref(), self.complete_at)
    }
}

fn modified(stamp: Option<&Stamp>, at: u64) -> i64 {
    stamp.map_or_else(|| latest_allowed(at), |stamp| stamp.modified)
}

fn latest_allowed(at: u64) -> i64 {
    time::seconds(at).saturating_add(MAX_LEAD)
}

/// HTTP dates count seconds, so each version takes a second of its own. Versions share one only at [`MAX_LEAD`]: a date is not sent before
/// it has come, and by then every change that shares it is committed.
fn next_modified(previous: i64, at: u64) -> i64 {
    let next = previous.max(time::seconds(at)).saturating_add(1);
    next.min(latest_allowed(at))
}

impl Position {
    fn new(number: u64, at: u64, stamp: Option<&Stamp>) -> Self {
        Self {
            number,
            at,
            digest: stamp.map(|it| it.digest.clone()).unwrap_or_default(),
        }
    }

    fn followed_by(&self, change: &Change) -> Result<Self, Failure> {
        let mut input = format!("{},{},{},", self.number, self.at, self.digest).into_bytes();
        input.extend_from_slice(&change.encode()?);
        Ok(Self {
            number: change.number,
            at: change.at,
            digest: hex::encode(digest(&SHA256, &input)),
        })
    }
}

fn slot(crl: &str, number: u64) -> String {
    format!("{crl}/{}", number % RETAINED)
}

/// Records a change of `crl`, and returns its new state. `completes`: the complete CRL is rebuilt, and the delta starts empty.
pub(crate) async fn record(
    cx: Cx<'_>,
    crl: &str,
    added: Option<&str>,
    removed: Vec<Entry>,
    completes: bool,
) -> Result<List, Failure> {
    append(
        cx,
        crl,
        List::load(cx, crl).await?,
        added,
        removed,
        completes,
    )
}

/// Starts a CRL whose `size` entries were imported. It follows the CRL with this `number`, and the revocation of the time `latest_at`.
pub(crate) fn start(
    cx: Cx<'_>,
    crl: &str,
    number: u64,
    latest_at: u64,
    size: u64,
) -> Result<(), Failure> {
    let old = List {
        // 0 stands for a CRL without entries.
        number: number.max(1),
        changed_at: latest_at,
        size: Some(size),
        ..List::default()
    };
    append(cx, crl, old, None, Vec::new(), true).map(drop)
}

fn append(
    cx: Cx<'_>,
    crl: &str,
    old: List,
    added: Option<&str>,
    removed: Vec<Entry>,
    completes: bool,
) -> Result<List, Failure> {
    let change = Change {
        number: old.number + 1,
        at: cx.request.now_ms.max(old.changed_at + 1),
        added: added.map(str::to_owned),
        removed,
    };
    let mut list = List {
        number: change.number,
        changed_at: change.at,
        complete: old.complete,
        complete_at: old.complete_at,
        ..List::default()
    };
    if completes {
        (list.complete, list.complete_at) = (change.number, change.at);
    }
    if cx.store.feature_level() >= Feature::VaultSettings.level() {
        let position = old.latest().followed_by(&change)?;
        let stamp = |previous| Stamp {
            digest: position.digest.clone(),
            modified: next_modified(previous, change.at),
        };
        list.stamp = Some(stamp(old.latest_modified()));
        list.complete_stamp = if completes {
            Some(stamp(old.base_modified()))
        } else {
            old.complete_stamp
        };
        let size = if old.number == 0 { Some(0) } else { old.size };
        let removed = u64::try_from(change.removed.len()).unwrap_or(u64::MAX);
        list.size = size.map(|size| (size + u64::from(added.is_some())).saturating_sub(removed));
        cx.store.put(&slot(crl, change.number), &change)?;
    }
    cx.store.put(crl, &list)?;
    Ok(list)
}

/// The changes that lead from one committed position to another. `None`: the log does not have them.
pub(crate) async fn between(
    cx: Cx<'_>,
    crl: &str,
    from: &Position,
    to: &Position,
) -> Result<Option<Vec<Change>>, Failure> {
    if to.number.saturating_sub(from.number) > RETAINED {
        return Ok(None);
    }
    let (mut position, mut changes) = (from.clone(), Vec::new());
    while position.number < to.number {
        heavy::cooperate().await;
        let number = position.number + 1;
        let path = format!("{}/{}", <Change as Kept>::FOLDER, slot(crl, number));
        let stored = cx.store.glance(&path, false).await?;
        let change = stored.and_then(|stored| Change::decode(&stored));
        let Some(change) = change.filter(|change| change.number == number) else {
            return Ok(None);
        };
        position = position.followed_by(&change)?;
        changes.push(change);
    }
    Ok((position == *to).then_some(changes))
}
