//! A generation: one database with what is known of it in memory.

use std::{
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use rocksdb::{DB, IteratorMode};

use super::{
    apply::Changes,
    condition::Condition,
    outcomes::{self, Outcomes},
    rows::{Look, Row, Rows, Ticket},
    stored::{Position, index_of, split_value, stored},
    watches::Watches,
};
use crate::{
    disk::{keys, rocks::cf},
    process::lock,
    types::command::Applied,
};

/// One database directory; a snapshot replaces it as a whole.
pub(super) struct Generation {
    pub(super) number: u64,
    pub(super) db: Arc<DB>,
    /// As in [`Position::restored`], for readers.
    pub(super) restores: AtomicU64,
    /// The family that is not live holds leftovers of a restore, or the data that one has replaced.
    pub(super) leftovers: AtomicBool,
    outcomes: Mutex<Outcomes>,
    pub(super) rows: Rows,
    pub(super) watches: Arc<Watches>,
    pub(super) condition: Arc<Condition>,
}

impl Generation {
    pub(super) fn new(number: u64, db: Arc<DB>, position: &Position) -> io::Result<Self> {
        let family = cf(&db, keys::staging(position.restored.0))?;
        let leftovers = position.staging.is_none()
            && db.iterator_cf(family, IteratorMode::Start).next().is_some();
        let outcomes = Outcomes::open(&db, index_of(position))?;
        Ok(Self {
            number,
            condition: Arc::new(Condition::recorded(db.path())),
            db,
            restores: position.restored.0.into(),
            leftovers: leftovers.into(),
            outcomes: Mutex::new(outcomes),
            rows: Rows::default(),
            watches: Arc::default(),
        })
    }

    /// Runs `read` unless the generation is withheld, and takes note of damage that it meets.
    pub(super) fn watched<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.condition.check_readable()?;
        read().inspect_err(|error| {
            self.condition.observe(error);
        })
    }

    /// After `changes` are written.
    pub(super) fn remember(&self, changes: &Changes) -> io::Result<()> {
        let mut outcomes = lock(&self.outcomes);
        for (request, applied) in changes.remembered_requests() {
            outcomes.remember(request, applied.index)?;
        }
        Ok(())
    }

    /// What repetitions of a request get; it may be due to be forgotten. Without a lock while the disk is read.
    pub(super) fn remembered(&self, request: &[u8; 16]) -> io::Result<Option<Applied>> {
        let candidates = lock(&self.outcomes).find(request)?;
        outcomes::get(&self.db, request, &candidates)
    }

    /// The row under `key`. `family`: the live one.
    pub(super) fn get(&self, family: &'static str, key: &[u8]) -> io::Result<Row> {
        match self.rows.get(key) {
            Look::Here(row) => Ok(row),
            Look::Elsewhere(ticket) => self.look_up(family, key, &ticket, |row| {
                row.map(|(mod_index, value)| (mod_index, Bytes::copy_from_slice(value)))
            }),
        }
    }

    /// Log index of the last write of `key`. `family`: the live one.
    pub(super) fn mod_index(&self, family: &'static str, key: &[u8]) -> io::Result<Option<u64>> {
        match self.rows.mod_index(key) {
            Look::Here(index) => Ok(index),
            Look::Elsewhere(ticket) => {
                self.look_up(family, key, &ticket, |row| row.map(|(index, _)| index))
            }
        }
    }

    /// What the database has, which is kept if `ticket` allows. Without a lock, as the disk may hang.
    fn look_up<T>(
        &self,
        family: &'static str,
        key: &[u8],
        ticket: &Ticket,
        take: impl FnOnce(Option<(u64, &[u8])>) -> T,
    ) -> io::Result<T> {
        let stored = stored(&self.db, family, key)?;
        let row = stored.as_deref().map(split_value).transpose()?;
        // A restore that came meanwhile has made the other family the live one.
        let is_live = || keys::live(self.restores.load(Ordering::Acquire)) == family;
        self.rows.keep(key, ticket, row, is_live);
        Ok(take(row))
    }
}
