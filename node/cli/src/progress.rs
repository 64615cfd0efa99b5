//! Prints progress on standard error: one updating line for each stage on a terminal, and periodic
//! lines otherwise.

use std::{
    io::{IsTerminal as _, Write},
    time::{Duration, Instant},
};

/// Minimum time between two lines of a stage when the output is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// How far a stage has come, in any unit.
#[derive(Clone, Copy)]
pub struct StageProgress {
    /// The amount that is finished.
    pub done: u64,
    /// The amount at which the stage is complete.
    pub total: u64,
}

struct PrintedProgress {
    stage: String,
    percent: u64,
    printed_at: Instant,
}

pub struct ProgressPrinter<'a> {
    out: &'a mut dyn Write,
    is_terminal: bool,
    last_printed: Option<PrintedProgress>,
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

    /// Reports the progress of a stage. Cheap to call often, because it prints only when the
    /// percentage has changed.
    pub fn update(&mut self, stage: &str, StageProgress { done, total }: StageProgress) {
        let percent = done.saturating_mul(100).checked_div(total);
        let percent = percent.unwrap_or(100).min(100);
        match &self.last_printed {
            Some(last) if last.stage == stage => {
                let is_due = self.is_terminal
                    || percent == 100
                    || last.printed_at.elapsed() >= LINE_INTERVAL;
                if last.percent == percent || !is_due {
                    return;
                }
            }
            Some(_) | None => self.end_line(),
        }

        self.last_printed = Some(PrintedProgress {
            stage: stage.to_owned(),
            percent,
            printed_at: Instant::now(),
        });
        let line_start = if self.is_terminal { "\r" } else { "" };
        // A failure to print progress must not fail the command.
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
