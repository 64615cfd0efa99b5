//! The background work on a cluster's chains: reads them back, deletes the superseded ones, and
//! reports what can be restored.
//!
//! Invariants
//! - A chain supersedes another only after all its files have been read back intact, and it has
//!   been listed again in the pass that deletes.
//! - A pass reads from the current chain and from one older chain, at most [`MAX_FILES_PER_CHAIN`]
//!   files of each. Before a deletion, it also reads the retained chains, within that limit and
//!   [`MAX_READING_TIME`]. If they need more, the deletion waits for a later pass.
//! - Until the current chain has every change of the one before it, that one is kept, because it
//!   may reach a later log index.
//!
//! A *pass* is one run of this work. A chain is *closed* once it has been listed after a newer one
//! began, so that all its files are known. Here a chain is *superseded* when enough newer ones
//! exist that retention deletes it.

mod ranges;
#[cfg(test)]
mod tests;
mod verifier;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::{Duration, Instant},
};

use strongroom_base::errors::format_chain;
use strongroom_raft::LogIndex;

pub use self::ranges::{ChainDamage, ChainPoint, ChainSummary, restorable_ranges};
use self::verifier::{ChainVerifier, ExpectedEnd, MAX_READING_TIME};
use crate::{
    chain::{names::BaseSnapshot, store},
    destination::DestinationClient,
    retention::{Ownership, chains::ChainRetention},
};

/// The most files of one chain that a pass reads. The leader adds fewer to a chain between two
/// passes, so verification keeps up.
const MAX_FILES_PER_CHAIN: usize = 1000;

#[derive(Debug, thiserror::Error)]
pub enum MaintenanceError {
    #[error("the backup's files could not be listed")]
    List(#[source] io::Error),
    #[error("chain {0} could not be read back, so no chain is deleted")]
    Read(String, #[source] io::Error),
    #[error("chain {0} could not be deleted")]
    Delete(String, #[source] io::Error),
}

/// The chain that the leader is extending.
#[derive(Clone, Debug)]
pub struct CurrentChain {
    pub base: BaseSnapshot,
    /// Its files through this log index have been written.
    pub through: LogIndex,
    /// It has every change that the chain before it has.
    pub has_caught_up: bool,
}

/// What the passes so far have learned about one destination.
#[derive(Default)]
pub struct ChainMaintenance {
    chains: BTreeMap<BaseSnapshot, ChainVerifier>,
    is_listed: bool,
    has_backlog: bool,
}

/// The inputs of one pass.
pub struct MaintenancePass<'p> {
    pub client: &'p DestinationClient,
    pub retention: &'p ChainRetention,
    pub current: Option<&'p CurrentChain>,
    pub now: Instant,
}

impl ChainMaintenance {
    /// All chains at the destination. `None` if the last pass could not list them.
    pub fn summaries(&self) -> Option<BTreeMap<BaseSnapshot, ChainSummary>> {
        let chains = self.chains.iter();
        self.is_listed.then(|| {
            chains
                .map(|(base, chain)| (base.clone(), chain.summary.clone()))
                .collect()
        })
    }

    /// Whether the last pass left files unread, so that the next one should follow soon.
    pub fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// Runs one pass. After an error, [`ChainMaintenance::summaries`] has the results up to that
    /// point.
    pub async fn run(&mut self, pass: &MaintenancePass<'_>) -> Result<(), MaintenanceError> {
        self.is_listed = false;
        self.has_backlog = false;
        Box::pin(self.list(pass))
            .await
            .map_err(MaintenanceError::List)?;
        self.is_listed = true;

        if let Some(current) = pass.current {
            if !self.chains.contains_key(&current.base) {
                return Ok(());
            }
            self.verify(pass, &current.base, MAX_FILES_PER_CHAIN)
                .await?;
        }
        // This runs before `prune`, so that any damage that it finds affects which chains are kept.
        Box::pin(self.verify_an_older_chain(pass)).await;
        Box::pin(self.prune(pass)).await?;
        self.has_backlog |= self.chains.iter().any(|(base, chain)| {
            let is_current = pass.current.is_some_and(|current| current.base == *base);
            (chain.is_closed || is_current) && chain.has_backlog()
        });
        Ok(())
    }

    async fn list(&mut self, pass: &MaintenancePass<'_>) -> io::Result<()> {
        let bases = store::bases(pass.client, &pass.retention.cluster).await?;
        self.chains.retain(|base, _| bases.contains_key(base));
        for (base, version) in bases {
            let chain = self.chains.entry(base).or_default();
            chain.is_closed &= chain.base_version == version;
            chain.base_version = version;
        }
        let open = self.chains.iter().filter(|(_, chain)| !chain.is_closed);
        let open: Vec<_> = open.map(|(base, _)| base.clone()).collect();
        for base in open {
            Box::pin(self.advance(pass, &base, 0)).await?;
        }
        Ok(())
    }

    async fn advance(
        &mut self,
        pass: &MaintenancePass<'_>,
        base: &BaseSnapshot,
        max_files: usize,
    ) -> io::Result<()> {
        let has_successor = self.chains.keys().next_back() != Some(base);
        let expected = match pass.current {
            Some(current) if *base == current.base => ExpectedEnd::AtLeast(current.through),
            Some(current) if *base < current.base => ExpectedEnd::LastFile,
            None if has_successor => ExpectedEnd::LastFile,
            // It may become the current chain during this pass.
            Some(_) | None => ExpectedEnd::AtLeast(LogIndex::ZERO),
        };
        match self.chains.get_mut(base) {
            Some(chain) => {
                chain
                    .advance(pass.client, base, expected, max_files, pass.now)
                    .await
            }
            None => Ok(()),
        }
    }

    async fn verify(
        &mut self,
        pass: &MaintenancePass<'_>,
        base: &BaseSnapshot,
        max_files: usize,
    ) -> Result<(), MaintenanceError> {
        let result = Box::pin(self.advance(pass, base, max_files)).await;
        if let Some(chain) = self.chains.get_mut(base) {
            let error = result.as_ref().err();
            chain.summary.read_error = error.map(|error| {
                format!(
                    "chain {} could not be read back: {}",
                    base.chain(),
                    format_chain(error)
                )
            });
        }
        result.map_err(|error| MaintenanceError::Read(base.chain(), error))
    }

    /// Verifies one closed chain, in round-robin order from the newest. Chains with unread files
    /// precede the others.
    async fn verify_an_older_chain(&mut self, pass: &MaintenancePass<'_>) {
        let closed = self
            .chains
            .iter_mut()
            .rev()
            .filter(|(_, chain)| chain.is_closed);
        let Some((base, chain)) =
            closed.min_by_key(|(_, chain)| (!chain.has_backlog(), chain.last_turn_at))
        else {
            return;
        };
        chain.last_turn_at = Some(pass.now);
        let base = base.clone();
        // The chain's summary reports the error. It need not prevent the deletion of superseded
        // chains.
        let _ = self.verify(pass, &base, MAX_FILES_PER_CHAIN).await;
    }

    /// Whether the chain has been read back in full, or is known to be damaged.
    fn is_verified_or_damaged(&self, base: &BaseSnapshot) -> bool {
        self.chains
            .get(base)
            .is_some_and(|chain| chain.summary.is_verified || chain.summary.damage.is_some())
    }

    /// The chains that verified ones supersede. `None` if this pass cannot read enough to tell.
    ///
    /// `max_reading_time` counts from the first read, which is therefore always made: the current
    /// chain has new files in every pass, however long the listings take.
    async fn find_superseded(
        &mut self,
        pass: &MaintenancePass<'_>,
        max_reading_time: Duration,
    ) -> Result<Option<Vec<BaseSnapshot>>, MaintenanceError> {
        let mut first_read_at: Option<Instant> = None;
        let mut assessed: BTreeSet<BaseSnapshot> = BTreeSet::new();
        // Damage in a retained chain changes the plan. Each iteration assesses at least one more
        // chain, so the loop ends.
        loop {
            let (expired, mut retained) = self.plan(pass);
            retained.retain(|base| !assessed.contains(base));
            if retained.is_empty() {
                return Ok(Some(expired));
            }

            for base in retained {
                // List the chain again: its files may have changed since it was last verified.
                Box::pin(self.advance(pass, &base, 0))
                    .await
                    .map_err(MaintenanceError::List)?;
                if !self.is_verified_or_damaged(&base) {
                    if first_read_at.is_some_and(|at| at.elapsed() >= max_reading_time) {
                        return Ok(None);
                    }
                    first_read_at.get_or_insert_with(Instant::now);
                    self.verify(pass, &base, MAX_FILES_PER_CHAIN).await?;
                    if !self.is_verified_or_damaged(&base) {
                        return Ok(None);
                    }
                }
                assessed.insert(base);
            }
        }
    }

    async fn prune(&mut self, pass: &MaintenancePass<'_>) -> Result<(), MaintenanceError> {
        let Some(expired) = Box::pin(self.find_superseded(pass, MAX_READING_TIME)).await? else {
            self.has_backlog = true;
            return Ok(());
        };
        for base in &expired {
            if let Some(chain) = self.chains.get_mut(base) {
                // If the deletion is interrupted, the next pass lists what is left.
                chain.is_closed = false;
            }
            let deleted = Box::pin(store::delete_chain(pass.client, base)).await;
            deleted.map_err(|error| MaintenanceError::Delete(base.chain(), error))?;
            self.chains.remove(base);
        }
        if !expired.is_empty()
            && let Some(oldest) = self.chains.keys().next()
            && let Err(error) = Box::pin(store::delete_orphans(pass.client, oldest)).await
        {
            tracing::warn!(%error, "change files without a base snapshot may remain in the backup");
        }
        Ok(())
    }

    /// The chains to delete, and the newer ones that must be intact before they may be deleted.
    fn plan(&self, pass: &MaintenancePass<'_>) -> (Vec<BaseSnapshot>, Vec<BaseSnapshot>) {
        let is_damaged = |base: &BaseSnapshot| {
            self.chains
                .get(base)
                .is_some_and(|chain| chain.summary.damage.is_some())
        };
        let counts_for_retention = |base: &BaseSnapshot| {
            pass.retention.ownership(base, is_damaged(base)) == Ownership::Own
                && pass.current.is_none_or(|current| *base <= current.base)
        };
        let all: Vec<_> = self.chains.keys().cloned().collect();
        let Some(newest) = all.iter().rfind(|base| counts_for_retention(base)) else {
            return (Vec::new(), Vec::new());
        };

        let mut retention = pass.retention.clone();
        if !pass
            .current
            .is_some_and(|current| current.has_caught_up && current.base == *newest)
        {
            retention.retain = retention.retain.max(2);
        }
        let expired = retention.superseded(&all, newest, is_damaged);
        let Some(last_expired) = expired.last() else {
            return (Vec::new(), Vec::new());
        };
        let retained = all
            .iter()
            .filter(|base| base > last_expired && counts_for_retention(base))
            .cloned()
            .collect();
        (expired.into_iter().cloned().collect(), retained)
    }
}
