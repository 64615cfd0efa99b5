//! Carries the renewals of tokens and leases over a restore.
//!
//! A snapshot that is older than one TTL has only expiry times that have passed. Restoring those
//! would revoke the credentials of every application that has kept them alive since.
//!
//! Invariants
//! - Only what both the snapshot and the current data have is extended, and never beyond its
//!   current expiry. A token keeps the snapshot's policies and other properties.
//! - A token of a kept auth method stays revoked.
//! - The scan cannot fail. What it could not read is part of its report.
//!
//! The snapshot's entry in the expiry index stays. The sweep deletes it, and revokes nothing that
//! has not expired.

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use strongroom_kit::record;
use tokio::task::coop::consume_budget;

use super::{
    keep::KeepPlan,
    snapshot::{SnapshotReadError, SnapshotSource, StoredRow, StoredRows, strip_folder},
};
use crate::{
    ports::restore_impact::{ImpactKind, RestoreImpact},
    state::{
        core::Core,
        leases::{self, LeaseEntry},
        token::{self, LEASES_FOLDER, NON_ROOT_TOKENS_FOLDER, ROOT_TOKENS_FOLDER, TokenEntry},
    },
    storage::{Batch, Storage},
};

/// The size at which [`RenewalScan::next_rows`] returns, so that its rows fit into one log entry.
const BATCH_BYTES: usize = 128 << 10;

/// One pass over the tokens and leases of a snapshot.
pub struct RenewalScan<'a> {
    rows: StoredRows,
    comparison: ExpiryComparison<'a>,
}

impl<'a> RenewalScan<'a> {
    /// Starts a scan that adds its findings to `impact`. `current` is the cluster whose data is
    /// replaced, if there is one. A token or lease that it lacks is counted if it has expired.
    pub fn new(
        source: SnapshotSource<'a>,
        current: Option<&'a Core>,
        now_ms: u64,
        impact: &'a mut RestoreImpact,
    ) -> Self {
        let folders = [LEASES_FOLDER, NON_ROOT_TOKENS_FOLDER, ROOT_TOKENS_FOLDER];
        let prefixes = folders.iter().map(|folder| source.barrier.prefix(folder));
        let rows = match prefixes.collect() {
            Ok(prefixes) => (source.rows)(prefixes),
            Err(error) => stream::iter([Err(std::io::Error::other(error))]).boxed(),
        };
        Self {
            rows: rows.fuse().boxed(),
            comparison: ExpiryComparison {
                source,
                current: current.map(Core::storage),
                plan: None,
                now_ms,
                impact,
            },
        }
    }

    /// Leaves out the leases and tokens that `plan` takes from the current data.
    #[must_use]
    pub fn keeping(mut self, plan: &'a KeepPlan) -> Self {
        self.comparison.plan = Some(plan);
        self
    }

    /// The next values to store on top of the snapshot's, or `None` at the end.
    pub async fn next_rows(&mut self) -> Option<Vec<StoredRow>> {
        let mut amendments = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(row) = self.rows.next().await
        {
            consume_budget().await;
            let amended = match row {
                Ok(row) => self.comparison.amend(&row).await,
                Err(error) => Err(error.into()),
            };
            let Ok(rows) = amended else {
                self.comparison
                    .impact
                    .add(ImpactKind::RenewalsUnknown, None);
                continue;
            };
            for (key, value) in rows {
                bytes += key.len() + value.len();
                amendments.push((key, value));
            }
        }
        (!amendments.is_empty()).then_some(amendments)
    }
}

pub(super) struct ExpiryComparison<'a> {
    pub(super) source: SnapshotSource<'a>,
    pub(super) current: Option<&'a Storage>,
    pub(super) plan: Option<&'a KeepPlan>,
    pub(super) now_ms: u64,
    pub(super) impact: &'a mut RestoreImpact,
}

impl ExpiryComparison<'_> {
    /// The values that give a token or lease its current expiry, if that is the later one.
    pub(super) async fn amend(
        &mut self,
        (key, stored): &StoredRow,
    ) -> Result<Vec<StoredRow>, SnapshotReadError> {
        let path = self.source.barrier.path(key)?.unwrap_or_default();
        if self.plan.is_some_and(|plan| plan.replaced.has_value(&path)) {
            return Ok(Vec::new());
        }
        match strip_folder(&path, LEASES_FOLDER) {
            Some(id) if leases::is_secret_lease_id(id) => self.amend_lease(&path, id, stored).await,
            // A token's entry in the lease index.
            Some(_) => Ok(Vec::new()),
            None => self.amend_token(&path, stored).await,
        }
    }

    async fn amend_lease(
        &mut self,
        path: &str,
        id: &str,
        stored: &Bytes,
    ) -> Result<Vec<StoredRow>, SnapshotReadError> {
        let json = self.source.decrypt(path, stored).await?;
        let restored: LeaseEntry =
            record::decode(&json).map_err(|_| SnapshotReadError::Malformed)?;
        let issuing_path = id.rsplit_once('/').map(|(path, _)| path);
        let current = match self.current {
            Some(storage) => leases::read(storage, id).await?,
            None => None,
        };
        let Some(current) = current else {
            if restored.is_expired(self.now_ms) {
                self.impact.add(ImpactKind::LeasesExpired, issuing_path);
            }
            return Ok(Vec::new());
        };
        let current = current.entry;
        // The snapshot may have been saved while the credential was being created.
        let was_issued_since = restored.is_provisional && !current.is_provisional;
        let was_renewed_since = current.expires_ms > restored.expires_ms;
        if current.mount != restored.mount || !(was_issued_since || was_renewed_since) {
            return Ok(Vec::new());
        }

        let mut batch = Batch::default();
        leases::put(id, None, &current, &mut batch).map_err(|_| SnapshotReadError::Malformed)?;
        let rows = self.source.encrypt(batch).await?;
        self.impact.add(ImpactKind::LeaseRenewalsKept, issuing_path);
        Ok(rows)
    }

    async fn amend_token(
        &mut self,
        path: &str,
        stored: &Bytes,
    ) -> Result<Vec<StoredRow>, SnapshotReadError> {
        let (_, id) = path.rsplit_once('/').ok_or(SnapshotReadError::Malformed)?;
        let current = match self.current {
            Some(storage) => token::read(storage, id).await?,
            None => None,
        };
        if let Some(plan) = self.plan.filter(|plan| plan.replaced.has_auth_methods()) {
            if current
                .as_ref()
                .is_some_and(|it| plan.kept.has_token(&it.entry))
            {
                return Ok(Vec::new());
            }
            let restored = self.read_restored_token(path, stored).await?;
            if plan.replaced.has_token(&restored) {
                return self.expire_token(id, &restored).await;
            }
        }
        let (Some(storage), Some(current)) = (self.current, current) else {
            let restored = self.read_restored_token(path, stored).await?;
            if restored.is_expired(self.now_ms) {
                self.impact.add(ImpactKind::TokensExpired, None);
            }
            return Ok(Vec::new());
        };
        if current.path != path || current.entry.renewed_ms == 0 {
            return Ok(Vec::new());
        }
        let current = current.entry;
        let restored = self.read_restored_token(path, stored).await?;
        // A client-chosen ID may belong to another token by now.
        let is_same_token = restored.accessor == current.accessor;
        // The entry of a token outlasts the revocation of its parent for a moment.
        if !is_same_token
            || current.expires_ms <= restored.expires_ms
            || !token::is_live(storage, &current, self.now_ms).await?
        {
            return Ok(Vec::new());
        }

        let renewed = TokenEntry {
            expires_ms: current.expires_ms,
            renewed_ms: current.renewed_ms,
            ttl: current.ttl,
            ..restored.clone()
        };
        let mut batch = Batch::default();
        token::replace(self.source.barrier, id, &restored, &renewed, &mut batch)
            .map_err(|_| SnapshotReadError::Malformed)?;
        let rows = self.source.encrypt(batch).await?;
        self.impact.add(ImpactKind::TokenRenewalsKept, None);
        Ok(rows)
    }

    /// The values that make the sweep revoke a token, with its children and leases.
    async fn expire_token(
        &self,
        id: &str,
        restored: &TokenEntry,
    ) -> Result<Vec<StoredRow>, SnapshotReadError> {
        let mut entry = restored.clone();
        let mut batch = Batch::default();
        // The first write indexes the token where the sweep looks next. The second makes it invalid
        // on every node, whatever its clock says.
        for expires_ms in [self.now_ms, 1] {
            entry.expires_ms = expires_ms;
            token::replace(self.source.barrier, id, restored, &entry, &mut batch)
                .map_err(|_| SnapshotReadError::Malformed)?;
        }
        Ok(self.source.encrypt(batch).await?)
    }

    async fn read_restored_token(
        &self,
        path: &str,
        stored: &Bytes,
    ) -> Result<TokenEntry, SnapshotReadError> {
        let json = self.source.decrypt(path, stored).await?;
        Ok(token::decode(path, &json)?)
    }
}
