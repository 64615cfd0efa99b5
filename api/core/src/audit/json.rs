//! Writes the JSON objects of a record. Empty strings and lists, 0 and `false` are left out, as in
//! Vault.

use std::{collections::BTreeMap, ops::Range};

use serde::Serialize;

use super::buffer::AuditBuffer;

/// A JSON object that is being written.
pub(super) struct JsonObjectWriter<'o> {
    out: &'o mut AuditBuffer,
    /// Size limit of each value: a longer string is truncated, and a list or map keeps the items
    /// that fit.
    max_value_bytes: Option<usize>,
}

pub(super) fn write_object(
    out: &mut AuditBuffer,
    limit: Option<usize>,
    fill: impl FnOnce(&mut JsonObjectWriter<'_>),
) {
    fill(&mut JsonObjectWriter::open(out, limit));
    out.push(b'}');
}

/// The longest prefix of `text` that has at most `limit` bytes.
fn truncate_str(text: &str, limit: usize) -> &str {
    let mut ends = (0..=limit.min(text.len())).rev();
    ends.find_map(|end| text.get(..end)).unwrap_or_default()
}

/// The items whose JSON together takes at most `budget` bytes.
fn items_that_fit<T: Serialize>(
    items: impl IntoIterator<Item = T>,
    mut budget: usize,
) -> impl Iterator<Item = T> {
    let mut text = AuditBuffer::default();
    items.into_iter().filter(move |item| {
        text.truncate(0);
        // Writing to an `AuditBuffer` cannot fail.
        let _ = serde_json::to_writer(&mut text, item);
        let remaining = budget.checked_sub(text.len() + 1);
        budget = remaining.unwrap_or(budget);
        remaining.is_some()
    })
}

impl<'o> JsonObjectWriter<'o> {
    /// Begins an object, which the caller has to close.
    pub(super) fn open(out: &'o mut AuditBuffer, limit: Option<usize>) -> Self {
        out.push(b'{');
        Self {
            out,
            max_value_bytes: limit,
        }
    }

    /// Appends bytes that are already JSON.
    pub(super) fn raw(&mut self, json: &[u8]) {
        self.out.extend_from_slice(json);
    }

    /// Adds a field whose value `write` appends, in at most `max_bytes` bytes, and returns whether
    /// it did. `write` is given the length that the buffer may reach. If `write` returns `None`,
    /// nothing is added.
    pub(super) fn try_field(
        &mut self,
        name: &str,
        max_bytes: usize,
        write: impl FnOnce(&mut AuditBuffer, usize) -> Option<()>,
    ) -> bool {
        let start = self.out.len();
        self.name(name);
        let max_len = self.out.len()
            + self
                .max_value_bytes
                .map_or(max_bytes, |limit| limit.min(max_bytes));
        let is_written = write(self.out, max_len).is_some();
        if !is_written {
            self.out.truncate(start);
        }
        is_written
    }

    /// Starts a field. `name` must need no escaping. Inlined, so that the copy has a constant
    /// length.
    #[inline(always)]
    pub(super) fn name(&mut self, name: &str) {
        if self.out.last() != Some(&b'{') {
            self.out.push(b',');
        }
        self.out.push(b'"');
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b"\":");
    }

    /// Adds a string, a number, or a list or map of strings, whose serialization cannot fail.
    pub(super) fn value(&mut self, name: &str, value: &impl Serialize) {
        self.name(name);
        let _ = serde_json::to_writer(&mut *self.out, value);
    }

    #[inline(always)]
    pub(super) fn text(&mut self, name: &str, text: &str) {
        if !text.is_empty() {
            self.name(name);
            self.quoted(
                self.max_value_bytes
                    .map_or(text, |limit| truncate_str(text, limit)),
            );
        }
    }

    /// Adds a string field. `word` must need no escaping.
    #[inline(always)]
    pub(super) fn static_text(&mut self, name: &str, word: &'static str) {
        self.name(name);
        self.out.push(b'"');
        self.out.extend_from_slice(word.as_bytes());
        self.out.push(b'"');
    }

    pub(super) fn quoted(&mut self, text: &str) {
        // No early exit, so that the loop is vectorized.
        let is_plain = |all, byte| all & (byte >= b' ') & (byte != b'"') & (byte != b'\\');
        if !text.bytes().fold(true, is_plain) {
            // Writing to an `AuditBuffer` cannot fail.
            let _ = serde_json::to_writer(&mut *self.out, text);
            return;
        }
        self.out.push(b'"');
        self.out.extend_from_slice(text.as_bytes());
        self.out.push(b'"');
    }

    pub(super) fn list(&mut self, name: &str, items: &[impl Serialize]) {
        match self.max_value_bytes {
            _ if items.is_empty() => {}
            None => self.value(name, &items),
            Some(limit) => self.value(name, &Vec::from_iter(items_that_fit(items, limit))),
        }
    }

    pub(super) fn map(&mut self, name: &str, map: &BTreeMap<impl Serialize + Ord, impl Serialize>) {
        match self.max_value_bytes {
            None => self.value(name, map),
            Some(limit) => self.value(name, &BTreeMap::from_iter(items_that_fit(map, limit))),
        }
    }

    pub(super) fn number(&mut self, name: &str, number: u64) {
        if number != 0 {
            self.value(name, &number);
        }
    }

    pub(super) fn flag(&mut self, name: &str, flag: bool) {
        if flag {
            self.value(name, &flag);
        }
    }

    /// Returns the range of the buffer that `fill` appends.
    pub(super) fn capture_range(&mut self, fill: impl FnOnce(&mut Self)) -> Range<usize> {
        let start = self.out.len();
        fill(self);
        start..self.out.len()
    }

    pub(super) fn object(&mut self, name: &str, fill: impl FnOnce(&mut JsonObjectWriter<'_>)) {
        self.name(name);
        write_object(self.out, self.max_value_bytes, fill);
    }
}
