//! Progress on standard error: one line for each stage on a terminal, and occasional lines elsewhere.

use std::{
    io::{IsTerminal as _, Write},
    time::{Duration, Instant},
};

/// Between two lines that are not overwritten.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

pub struct ProgressPrinter<'a> {
    out: &'a mut dyn Write,
    is_terminal: bool,
    /// The last stage and percentage, and when they were shown.
    last_printed: Option<(&'static str, u64, Instant)>,
    /// The cursor is at the end of a line of progress.
    is_line_open: bool,
}

impl<'a> ProgressPrinter<'a> {
    pub fn new(out: &'a mut dyn Write) -> Self {
        Self {
            out,
            is_terminal: std::io::stderr().is_terminal(),
            last_printed: None,
            is_line_open: false,
        }
    }

    /// Cheap unless the percentage has changed.
    pub fn update(&mut self, stage: &'static str, done: u64, total: u64) {
        let percent = done.saturating_mul(100).checked_div(total);
        let percent = percent.unwrap_or(100).min(100);
        match self.last_printed {
            Some((last_stage, last_percent, printed_at)) if last_stage == stage => {
                let is_due =
                    self.is_terminal || percent == 100 || printed_at.elapsed() >= LINE_INTERVAL;
                if last_percent == percent || !is_due {
                    return;
                }
            }
            Some(_) | None => self.end_line(),
        }
        self.last_printed = Some((stage, percent, Instant::now()));
        let line_start = if self.is_terminal { "\r" } else { "" };
        // A command does not fail because nobody reads this.
        let _ = write!(self.out, "{line_start}{stage}: {percent}%");
        self.is_line_open = true;
        if !self.is_terminal || percent == 100 {
            self.end_line();
        }
    }

    fn end_line(&mut self) {
        if std::mem::take(&mut self.is_line_open) {
            let _ = writeln!(self.out);
        }
    }
}

impl Drop for ProgressPrinter<'_> {
    fn drop(&mut self) {
        self.end_line();
    }
}
