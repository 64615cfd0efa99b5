//! Applies changes to the sorted rows of a base, by an external sort.
//!
//! Invariant: memory holds the changes since the last [`Overlay::spill`], and one row of each
//! spilled run.
//!
//! A *row* is a stored key with its `mod_index` and value. A *run* is a temporary file of sorted
//! rows, and to *spill* is to move the changes from memory to a new run.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufReader, BufWriter, Seek as _, Write as _},
};

use strongroom_raft::{AppliedChange, KeyEffect};

use crate::snapshot::{
    archive::KeyValueSink,
    rows::{Reader, Row, Writer},
};

/// The `mod_index` of a deletion in a run. No change has this index.
const DELETED: u64 = 0;
/// Approximate bytes of bookkeeping for a row in memory.
const OVERHEAD: u64 = 128;

/// The last effect on each key.
#[derive(Default)]
pub struct Overlay {
    /// Sorted files, oldest first.
    runs: Vec<File>,
    pending: BTreeMap<Vec<u8>, (u64, Vec<u8>)>,
    pending_bytes: u64,
}

impl Overlay {
    /// Changes must be added in log order.
    pub fn add(&mut self, change: &AppliedChange) {
        for effect in &change.effects {
            // Copied, because a `Bytes` slice would keep its whole change file in memory.
            let (key, index, value) = match effect {
                KeyEffect::Put { key, value } => (key, change.index, value.to_vec()),
                KeyEffect::Delete { key } => (key, DELETED, Vec::new()),
            };
            self.pending_bytes += (key.len() + value.len()) as u64 + OVERHEAD;
            if let Some((_, old)) = self.pending.insert(key.to_vec(), (index, value)) {
                self.pending_bytes -= (key.len() + old.len()) as u64 + OVERHEAD;
            }
        }
    }

    /// The approximate size of what is in memory.
    pub fn pending_bytes(&self) -> u64 {
        self.pending_bytes
    }

    /// Moves what is in memory to the empty `file`.
    pub fn spill(&mut self, file: File) -> io::Result<()> {
        let mut out = BufWriter::new(&file);
        let mut writer = Writer::new(&mut out)?;
        for (key, (index, value)) in std::mem::take(&mut self.pending) {
            writer.row(&key, index, &value)?;
        }
        writer.finish()?;
        out.flush()?;
        drop(out);
        self.pending_bytes = 0;
        self.runs.push(file);
        Ok(())
    }

    /// Passes the rows of `base`, with the spilled changes applied, to `put` in key order. Can be
    /// repeated.
    pub fn apply(
        &self,
        base: impl FnOnce(&mut dyn FnMut(Row) -> io::Result<()>) -> io::Result<()>,
        put: &mut KeyValueSink<'_>,
    ) -> io::Result<()> {
        let mut runs = Runs::default();
        for (run, mut file) in self.runs.iter().enumerate() {
            file.rewind()?;
            let reader = Reader::new(BufReader::new(file)).map_err(io::Error::other)?;
            runs.readers.push(reader);
            runs.advance(run)?;
        }

        let mut emit = |row: &Row| match row.mod_index {
            DELETED => Ok(()),
            index => put(&row.key, index, &row.value),
        };
        let mut next = runs.pop()?;
        base(&mut |row: Row| {
            let mut is_replaced = false;
            while let Some(changed) = next.take_if(|changed| changed.key <= row.key) {
                is_replaced = changed.key == row.key;
                emit(&changed)?;
                next = runs.pop()?;
            }
            if is_replaced {
                return Ok(());
            }
            // A row of the base may have the index 0, which `emit` would take for a deletion.
            emit(&Row {
                mod_index: row.mod_index.max(1),
                ..row
            })
        })?;

        while let Some(changed) = next {
            emit(&changed)?;
            next = runs.pop()?;
        }
        Ok(())
    }
}

/// Merges all runs into one sequence in key order.
#[derive(Default)]
struct Runs<'a> {
    readers: Vec<Reader<BufReader<&'a File>>>,
    /// The next row of each run, by key and run.
    heads: BTreeMap<(Vec<u8>, usize), Row>,
}

impl Runs<'_> {
    fn advance(&mut self, run: usize) -> io::Result<()> {
        if let Some(reader) = self.readers.get_mut(run)
            && let Some(row) = reader.next().map_err(io::Error::other)?
        {
            self.heads.insert((row.key.clone(), run), row);
        }
        Ok(())
    }

    /// The newest row of the lowest key.
    fn pop(&mut self) -> io::Result<Option<Row>> {
        while let Some(((key, run), row)) = self.heads.pop_first() {
            self.advance(run)?;
            let following = self.heads.keys().next();
            if following.is_none_or(|(other, _)| *other != key) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_gives_the_same_rows_as_applying_the_changes_to_a_map() {
        for seed in 0..100_u64 {
            let mut state = seed;
            let mut random = |below: u64| {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                (state >> 33) % below
            };
            let mut model = BTreeMap::new();
            for _ in 0..random(30) {
                model.insert(random(40).to_string().into_bytes(), b"base".to_vec());
            }
            let (base, mut overlay) = (model.clone(), Overlay::default());
            for index in 2..2 + random(80) {
                let mut effects = Vec::new();
                for _ in 0..=random(3) {
                    let key = random(40).to_string().into_bytes();
                    if random(3) == 0 {
                        model.remove(&key);
                        effects.push(KeyEffect::Delete { key: key.into() });
                    } else {
                        let value = "v".repeat(usize::try_from(random(9)).unwrap());
                        model.insert(key.clone(), value.clone().into_bytes());
                        let (key, value) = (key.into(), value.into());
                        effects.push(KeyEffect::Put { key, value });
                    }
                }
                overlay.add(&AppliedChange {
                    index,
                    time_ms: 0,
                    effects,
                });
                if random(10) == 0 {
                    overlay.spill(tempfile::tempfile().unwrap()).unwrap();
                }
            }
            overlay.spill(tempfile::tempfile().unwrap()).unwrap();
            let expected: Vec<_> = model.into_iter().collect();
            for _ in 0..2 {
                let mut rows = Vec::new();
                let applied = overlay.apply(
                    |each| {
                        for (key, value) in base.clone() {
                            each(Row {
                                key,
                                mod_index: 0,
                                value,
                            })?;
                        }
                        Ok(())
                    },
                    &mut |key, _, value| {
                        rows.push((key.to_vec(), value.to_vec()));
                        Ok(())
                    },
                );
                applied.unwrap();
                assert_eq!(rows, expected, "seed {seed}");
            }
        }
    }
}
