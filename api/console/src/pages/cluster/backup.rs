//! The state of the continuous backup.

use maud::{Markup, html};
use serde_json::Value;

use crate::{
    client::api::ApiResponse,
    layout::text::{self, parse_unix_ms},
};

pub(super) const PATH: &str = "sys/storage/raft/backup/status";
/// An age above this many seconds is highlighted. It is the threshold of the alert
/// `StrongroomBackupBehind`.
const FAR_BEHIND: u64 = 300;

/// Renders the section of the disaster recovery page for the response from [`PATH`].
pub(super) fn section(status: &ApiResponse, now_ms: u64) -> Markup {
    html! {
        section {
            h2 { "Continuous backup" }
            @match status.status {
                200 => (facts(status, now_ms)),
                403 => p { "Your policies do not allow reading the status of continuous backup." },
                404 => {
                    p {
                        "Continuous backup is not configured. Replication does not replace it: a \
                         deletion is replicated too."
                    }
                }
                _ => p { b.act { "The status is unavailable. " } (status.error_message()) },
            }
        }
    }
}

/// Renders the state, the age and the times of a configured backup.
fn facts(status: &ApiResponse, now_ms: u64) -> Markup {
    let word = |name: &str| status.data_field(name).as_str().unwrap_or_default();
    let errors = status.data_field("consecutive_errors").as_u64();
    let errors = usize::try_from(errors.unwrap_or_default()).unwrap_or(usize::MAX);
    let is_started =
        status.data_field("config_applied") == true && !word("restorable_until").is_empty();
    let times = [
        ("Restorable until", "restorable_until"),
        ("Restorable from", "restorable_from"),
        ("Last write", "last_write_time"),
    ];
    html! {
        dl.facts {
            dt { "Backup" }
            dd {
                @if errors > 0 {
                    b.act {
                        "Failing: " (text::pluralize(errors, "failure", "failures")) " in a row."
                    }
                    " " (word("last_error"))
                } @else if status.data_field("failing") == true {
                    b.act { "Failing." } " The leader’s server log has the cause."
                } @else if is_started {
                    "No errors"
                } @else {
                    b.look { "Starting" }
                }
            }
            dt { "Age" }
            dd {
                @match status.data_field("age_seconds").as_u64() {
                    Some(0) if is_started => "Up to date",
                    Some(0) | None => span.soft { "Unknown" },
                    Some(age) if age > FAR_BEHIND => {
                        b.act { (text::format_rounded_duration(age)) " behind" }
                    }
                    Some(age) => { (text::format_rounded_duration(age)) " behind" },
                }
            }
            @for (label, name) in times {
                @if let Some(ms) = parse_unix_ms(word(name)) {
                    dt { (label) }
                    dd {
                        (text::render_time(word(name))) ", "
                        (text::format_rounded_duration(now_ms.saturating_sub(ms) / 1_000)) " ago"
                    }
                }
            }
        }
        (ranges(status))
        p.hint.after {
            "The age is that of the oldest change that is not in the backup yet. The other times \
             stand still in an idle cluster."
        }
    }
}

/// Renders the damaged chains, and the restorable ranges if there is more than one.
fn ranges(status: &ApiResponse) -> Markup {
    let list = |name: &str| {
        status
            .data_field(name)
            .as_array()
            .map_or(&[][..], Vec::as_slice)
    };
    let ranges = list("restorable_ranges");
    let field = |range: &Value, name: &str| {
        range
            .get(name)
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };
    html! {
        @for error in list("verification_errors") {
            p { b.act { "Verification failed: " } (error.as_str().unwrap_or_default()) }
        }
        @if ranges.len() > 1 {
            p { "These ranges can be restored. The times between them cannot." }
            ul {
                @for range in ranges {
                    li {
                        (text::render_time(&field(range, "from_time"))) " to "
                        (text::render_time(&field(range, "until_time"))) ", on timeline "
                        code { (field(range, "timeline")) }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn gaps_and_damage_are_shown() {
        let range = json!({"timeline": "t", "from_time": "1970-01-01T00:00:01Z", "until_time": "1970-01-01T00:00:02Z"});
        let data =
            json!({"restorable_ranges": [range, range], "verification_errors": ["a is damaged"]});
        let status = ApiResponse {
            status: 200,
            body: json!({ "data": data }),
        };
        let shown = section(&status, 86_400_000).into_string();
        assert_eq!(shown.matches("<li>").count(), 2, "{shown}");
        assert!(shown.contains("a is damaged"), "{shown}");
    }

    #[test]
    fn the_age_and_a_failure_are_shown_without_a_recorded_error() {
        for (age, failing, want) in [
            (Some(0), false, "Up to date"),
            (Some(7), false, "<dd>7 s behind"),
            (Some(600), false, r#"<b class="act">10 minutes behind"#),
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
            let shown = section(&status, 86_400_000).into_string();
            assert!(shown.contains(want), "{shown}");
        }
    }
}
