//! A plugin's standard output and standard error.
//!
//! They may name secrets, so they are logged only at the level `debug`.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::error::PluginError;

const WINDOW: Duration = Duration::from_secs(10);
/// A plugin that writes more than this in one window is killed.
const MAX_BYTES_PER_WINDOW: usize = 32 << 20;
/// Of that, only this much is logged.
const MAX_LOGGED_BYTES_PER_WINDOW: usize = 256 << 10;
/// How much of the latest output is kept, to explain a failed start.
const TAIL_BYTES: usize = 512;

pub(super) struct Output {
    label: String,
    state: Mutex<OutputState>,
}

struct OutputState {
    window_start: Instant,
    bytes: usize,
    tail: Vec<u8>,
}

impl Output {
    pub(super) fn new(label: String) -> Self {
        let state = OutputState {
            window_start: Instant::now(),
            bytes: 0,
            tail: Vec::new(),
        };
        Self {
            label,
            state: Mutex::new(state),
        }
    }

    /// Counts and logs a piece of output.
    pub(super) fn record(&self, piece: &[u8], now: Instant) -> Result<(), PluginError> {
        let mut state = self.state.lock();
        if now.saturating_duration_since(state.window_start) > WINDOW {
            (state.window_start, state.bytes) = (now, 0);
        }
        state.bytes += piece.len();
        state
            .tail
            .extend(piece.rchunks(TAIL_BYTES).next().unwrap_or_default());
        let excess = state.tail.len().saturating_sub(TAIL_BYTES);
        state.tail.drain(..excess);
        let bytes = state.bytes;
        drop(state);

        if bytes > MAX_BYTES_PER_WINDOW {
            return Err(PluginError::Flood);
        }
        if bytes <= MAX_LOGGED_BYTES_PER_WINDOW && tracing::enabled!(tracing::Level::DEBUG) {
            let text = String::from_utf8_lossy(piece);
            tracing::debug!(plugin = self.label, output = ?text.trim_end(), "a plugin wrote output");
        }
        Ok(())
    }

    /// Reads `pipe` to its end.
    pub(super) async fn consume(
        &self,
        mut pipe: impl AsyncRead + Unpin,
    ) -> Result<(), PluginError> {
        let mut buffer = vec![0; 16 << 10];
        while let Ok(length @ 1..) = pipe.read(&mut buffer).await {
            self.record(buffer.get(..length).unwrap_or_default(), Instant::now())?;
        }
        Ok(())
    }

    pub(super) fn tail(&self) -> String {
        let state = self.state.lock();
        String::from_utf8_lossy(&state.tail).trim().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_output_of_one_window_counts_as_a_flood() {
        let output = Output::new(String::new());
        let (start, piece) = (Instant::now(), vec![b'x'; MAX_BYTES_PER_WINDOW]);
        assert!(output.record(&piece, start).is_ok());
        assert!(output.record(&piece, start + 2 * WINDOW).is_ok());
        assert!(output.record(b"!", start + 2 * WINDOW).is_err());
        assert_eq!(output.tail(), "x".repeat(TAIL_BYTES - 1) + "!");
    }
}
