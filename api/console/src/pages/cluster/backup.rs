//! The state of the continuous backup.

use maud::{Markup, html};

use crate::{
    client::api::Said,
    layout::text::{self, millis},
};

pub(super) const PATH: &str = "sys/storage/raft/backup/status";

/// The section for the response from [`PATH`].
pub(super) fn section(status: &Said, now_ms: u64) -> Markup {
    html! {
        section {
            h2 { "Continuous backup" }
            @match status.status {
                200 => (facts(status, now_ms)),
                403 => p { "Your policies do not allow reading the status of continuous backup." },
                404 => p { "Continuous backup is not configured. Replication does not replace it: a deletion is replicated too." },
                _ => p { b.act { "The status is unavailable. " } (status.why()) },
            }
        }
    }
}

fn facts(status: &Said, now_ms: u64) -> Markup {
    let word = |name: &str| status.field(name).as_str().unwrap_or_default();
    let errors = status.field("consecutive_errors").as_u64();
    let errors = usize::try_from(errors.unwrap_or_default()).unwrap_or(usize::MAX);
    let is_started = status.field("config_applied") == true && !word("restorable_until").is_empty();
    let times = [
        ("Restorable until", "restorable_until"),
        ("Restorable from", "restorable_from"),
        ("Last write", "last_write_time"),
    ];
    html! {
        dl.facts {
            dt { "Backup" }
            dd {
                @if errors > 0 { b.act { (text::count(errors, "failure", "failures")) " in a row" } " " (word("last_error")) }
                @else if is_started { "No errors" }
                @else { b.look { "Starting" } }
            }
            @for (label, name) in times {
                @if let Some(ms) = millis(word(name)) {
                    dt { (label) }
                    dd { (text::time(word(name))) ", " (text::seconds(now_ms.saturating_sub(ms) / 1_000)) " ago" }
                }
            }
        }
        p.hint.after {
            "These times stand still in an idle cluster, but also while the backup is behind. The metric "
            code { "strongroom_backup_age_seconds" } " tells the two apart."
        }
    }
}
