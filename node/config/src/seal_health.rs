//! Parses the `health_check_*` settings of a `seal` stanza.
//!
//! Source: the names are OpenBao's.

use std::time::Duration;

use super::{
    report::ConfigReport,
    section::ConfigSection,
    setting::{Setting, settings},
    values::parse_duration,
};

settings! {
    table:
    /// Test periodically whether the node could auto-unseal. With `false`, it tests only at
    /// startup, after a key change, and after a failure
    ENABLED: bool = Setting::new("health_check_enabled", true);
    /// Time between tests while the seals are healthy
    INTERVAL: Duration = Setting::new("health_check_interval", Duration::from_secs(60));
    /// Time between tests while a seal is unavailable
    UNHEALTHY_INTERVAL: Duration = Setting::new("health_check_interval_unhealthy", Duration::from_secs(5));
    /// Time after which a test fails
    TIMEOUT = Setting::with_default_text("health_check_timeout", "only the seal's own timeouts");
}

/// When a node tests whether it could auto-unseal. [`Duration::MAX`] means never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealHealthCheck {
    pub interval: Duration,
    pub unhealthy_interval: Duration,
    pub timeout: Duration,
}

impl Default for SealHealthCheck {
    fn default() -> Self {
        Self {
            interval: INTERVAL.default,
            unhealthy_interval: UNHEALTHY_INTERVAL.default,
            timeout: Duration::MAX,
        }
    }
}

impl SealHealthCheck {
    /// The settings for one test of two seals: as often as either needs, and long enough for both.
    pub(super) fn combine(self, other: Self) -> Self {
        Self {
            interval: self.interval.min(other.interval),
            unhealthy_interval: self.unhealthy_interval.min(other.unhealthy_interval),
            timeout: self.timeout.max(other.timeout),
        }
    }
}

pub(super) fn take_health_check(
    section: &mut ConfigSection,
    report: &mut ConfigReport,
) -> SealHealthCheck {
    report.with_errors_as_warnings(|report| {
        let default = SealHealthCheck::default();
        let is_enabled = section.take_bool_or_default(ENABLED, report);
        let interval = take_period(section, INTERVAL, report).unwrap_or(default.interval);
        SealHealthCheck {
            interval: if is_enabled { interval } else { Duration::MAX },
            unhealthy_interval: take_period(section, UNHEALTHY_INTERVAL, report)
                .unwrap_or(default.unhealthy_interval),
            timeout: take_period(section, TIMEOUT, report).unwrap_or(default.timeout),
        }
    })
}

fn take_period(
    section: &mut ConfigSection,
    setting: Setting<impl Copy>,
    report: &mut ConfigReport,
) -> Option<Duration> {
    let parse = |text: &str| parse_duration(text).filter(|period| period.as_secs() >= 1);
    Some(
        section
            .take_parsed(setting, "a duration of at least 1s", parse, report)?
            .value,
    )
}
