//! A byte buffer that leaves no copy of its content in freed memory. Records of a device with
//! `log_raw` are plaintext.

use std::{io, ops::Deref};

use zeroize::Zeroize as _;

/// Size at which a batch of records is full. A buffer that is reused for batches keeps at most
/// twice this capacity.
pub(super) const BATCH_BYTES: usize = 256 << 10;

/// Wipes what it held when it grows, is truncated or is dropped. Its spare capacity never holds
/// data, so only used bytes are wiped.
#[derive(Default)]
pub(super) struct AuditBuffer(Vec<u8>);

impl AuditBuffer {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self(Vec::with_capacity(capacity))
    }

    #[inline(always)]
    pub(super) fn push(&mut self, byte: u8) {
        self.reserve(1);
        self.0.push(byte);
    }

    #[inline(always)]
    pub(super) fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        self.0.extend_from_slice(bytes);
    }

    #[inline(always)]
    pub(super) fn reserve(&mut self, additional: usize) {
        if additional > self.0.capacity() - self.0.len() {
            self.grow(additional);
        }
    }

    #[cold]
    fn grow(&mut self, additional: usize) {
        let capacity = (2 * self.0.capacity()).max(self.0.len() + additional);
        let mut larger = Self::with_capacity(capacity);
        larger.0.extend_from_slice(&self.0);
        *self = larger;
    }

    pub(super) fn truncate(&mut self, length: usize) {
        if let Some(removed) = self.0.get_mut(length..) {
            removed.zeroize();
        }
        self.0.truncate(length);
    }

    /// Wipes the buffer, and keeps at most `capacity` bytes allocated.
    pub(super) fn reset(&mut self, capacity: usize) {
        self.truncate(0);
        self.0.shrink_to(capacity);
    }
}

impl Drop for AuditBuffer {
    fn drop(&mut self) {
        self.truncate(0);
    }
}

impl Deref for AuditBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl io::Write for AuditBuffer {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
