//! The state of the continuous backup.

use maud::{Html, html};
use strongroom_responses::recovery::BackupStatus;

use super::backup_timeline;
use crate::{
    client::api::{ApiResponse, MalformedResponse},
    layout::text::{self, parse_unix_ms},
};

pub(super) const STATUS_PATH: &str = "sys/storage/raft/backup/status";
/// A backup that lags by more than this many seconds is highlighted. It is the threshold of the
/// alert `StrongroomBackupBehind`.
const HIGH_AGE_SECONDS: u64 = 300;

/// Renders the section for the response from [`STATUS_PATH`].
pub(super) fn render_section(status: &ApiResponse, now_ms: u64) -> Html {
    html! {
        section {
            h2 { "Continuous backup" }
            @match status.status {
                200 => {
                    @match status.parse_data() {
                        Ok(backup) => (render_details(&backup, now_ms)),
                        Err(MalformedResponse) => p { b.error { (MalformedResponse::MESSAGE) } },
                    }
                }
                403 => p { "Your policies do not allow reading the status of continuous backup." },
                404 => {
                    p {
                        "Continuous backup is not configured. Replication does not replace it: a \
                         deletion is replicated too."
                    }
                }
                _ => p { b.error { "The status is unavailable. " } (status.error_message()) },
            }
        }
    }
}

/// Renders the state of a backup or a snapshot schedule in a paused cluster.
pub(super) fn render_paused() -> Html {
    html! { b.warning { "Paused." } " Nothing is written until the cluster is activated." }
}

/// Renders the state, the age and the times of a configured backup.
fn render_details(status: &BackupStatus, now_ms: u64) -> Html {
    let errors = status.consecutive_errors as usize;
    let is_started = status.config_applied && status.restorable_until.is_some();
    let times = [
        ("Restorable until", &status.restorable_until),
        ("Without a gap since", &status.restorable_from),
        ("Last write", &status.last_write_time),
    ];

    html! {
        dl.properties {
            dt { "Backup" }
            dd {
                @if status.paused {
                    (render_paused())
                } @else if errors > 0 {
                    b.error {
                        "Failing: " (text::pluralize(errors, "failure", "failures")) " in a row."
                    }
                    " " (status.last_error)
                } @else if status.failing {
                    b.error { "Failing." } " The leader’s server log has the cause."
                } @else if is_started {
                    "No errors"
                } @else {
                    b.warning { "Starting" }
                }
            }
            dt { "Age" }
            dd {
                @match status.age_seconds {
                    Some(0) if is_started => "Up to date",
                    Some(0) | None => span.muted { "Unknown" },
                    Some(age) if age > HIGH_AGE_SECONDS => {
                        b.error { (text::format_rounded_duration(age)) " behind" }
                    }
                    Some(age) => { (text::format_rounded_duration(age)) " behind" },
                }
            }
            @for (label, time) in times {
                @let time = time.as_deref().unwrap_or_default();
                @if let Some(ms) = parse_unix_ms(time) {
                    dt { (label) }
                    dd {
                        (text::render_time(time)) ", "
                        (text::format_rounded_duration(now_ms.saturating_sub(ms) / 1_000)) " ago"
                    }
                }
            }
        }
        p.hint.gap-above {
            "The age is that of the oldest change that is not in the backup yet. The other times \
             stand still in an idle cluster."
        }
        (render_ranges(status))
    }
}

/// Renders the damaged chains, and the restorable ranges.
fn render_ranges(status: &BackupStatus) -> Html {
    let ranges = status.restorable_ranges.as_deref().unwrap_or_default();
    html! {
        @for error in &status.verification_errors {
            p { b.error { "Verification failed: " } (error) }
        }
        (backup_timeline::render(ranges))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn restorable_ranges_and_verification_errors_are_shown() {
        let range = json!({"timeline": "t", "from_time": "1970-01-01T00:00:01Z", "until_time": "1970-01-01T00:00:02Z"});
        let data =
            json!({"restorable_ranges": [range, range], "verification_errors": ["a is damaged"]});
        let status = ApiResponse {
            status: 200,
            body: json!({ "data": data }),
        };
        let shown = render_section(&status, 86_400_000).into_string();
        assert_eq!(shown.matches("<rect").count(), 2, "{shown}");
        assert!(shown.contains("a is damaged"), "{shown}");
    }

    #[test]
    fn a_paused_backup_is_not_shown_as_starting() {
        let status = ApiResponse {
            status: 200,
            body: json!({"data": {"paused": true}}),
        };
        let shown = render_section(&status, 86_400_000).into_string();
        assert!(
            shown.contains("Paused.") && !shown.contains("Starting"),
            "{shown}"
        );
    }

    #[test]
    fn the_age_and_a_failure_are_shown_without_a_recorded_error() {
        for (age, failing, want) in [
            (Some(0), false, "Up to date"),
            (Some(7), false, "<dd>7 s behind"),
            (Some(600), false, r#"<b class="error">10 minutes behind"#),
            (None, false, "Unknown"),
            (None, true, "Failing."),
        ] {
            let data = json!({
                "config_applied": true,
                "restorable_until": "1970-01-01T00:00:03Z",
                "age_seconds": age,
                "failing": failing,
            });
            let status = ApiResponse {
                status: 200,
                body: json!({ "data": data }),
            };
            let shown = render_section(&status, 86_400_000).into_string();
            assert!(shown.contains(want), "{shown}");
        }
    }
}
