//! Parses the `user_lockout` stanzas.

use std::collections::BTreeMap;

use strongroom_base::environment::parse_bool;
use strongroom_core::mounts::{NodeLockoutConfig, UserLockout};

use super::{
    report::{ConfigReport, SettingOrigin},
    section::ConfigSection,
    setting::{Setting, settings},
};

settings! {
    table:
    /// Number of consecutive failed logins that locks a user out
    THRESHOLD = Setting::with_default_text("lockout_threshold", "`5`");
    /// How long the user stays locked out
    DURATION = Setting::with_default_text("lockout_duration", "`15m`");
    /// Time without a failed login after which the count is reset
    COUNTER_RESET = Setting::with_default_text("lockout_counter_reset", "`15m`");
    /// Disable the lockout, whatever a mount's tuning says
    DISABLE: bool = Setting::new("disable_lockout", false);
}

/// The auth methods that have a lockout.
const METHOD_TYPES: [&str; 3] = ["approle", "ldap", "userpass"];

/// Durations are in seconds.
#[derive(Clone, Copy, Default)]
struct LockoutStanza {
    threshold: Option<u64>,
    duration: Option<u64>,
    counter_reset: Option<u64>,
    disable: Option<bool>,
}

pub(super) fn parse_stanzas(
    top: &mut ConfigSection,
    report: &mut ConfigReport,
) -> NodeLockoutConfig {
    let mut stanzas = BTreeMap::new();
    for block in top.take_labelled("user_lockout", report) {
        let label = block.label.to_ascii_lowercase();
        let title = format!("user_lockout {label:?}");
        let origin = block.origin;
        let stanza = parse_stanza(
            top.subsection(&title, origin.clone(), block.entries),
            report,
        );
        if label != "all" && !METHOD_TYPES.contains(&label.as_str()) && stanza.disable != Some(true)
        {
            report.add_error(
                &origin,
                format!("{title}: the type must be all, approle, ldap or userpass"),
            );
        }
        stanzas.insert(label, stanza);
    }

    let mut config = NodeLockoutConfig::default();
    let stanza = |label: &str| stanzas.get(label).copied().unwrap_or_default();
    let all = stanza("all");
    for method in METHOD_TYPES {
        if !stanzas.contains_key(method) && !stanzas.contains_key("all") {
            continue;
        }
        let own = stanza(method);
        let lockout = UserLockout {
            lockout_threshold: own.threshold.or(all.threshold).unwrap_or(0),
            lockout_duration: own.duration.or(all.duration).unwrap_or(0),
            lockout_counter_reset_duration: own.counter_reset.or(all.counter_reset).unwrap_or(0),
            lockout_disable: own.disable.or(all.disable).unwrap_or(DISABLE.default),
        };
        config.by_type.insert(method.to_owned(), lockout);
    }
    if let Some((name, value)) = top.environment.find_prefixed("DISABLE_USER_LOCKOUT") {
        config.disable_override = parse_bool(&value);
        if config.disable_override.is_none() {
            report.add_warning(
                &SettingOrigin::Env(name),
                "must be true or false; it is ignored",
            );
        }
    }
    config
}

/// Zero counts as unset, as in a mount's tuning.
fn parse_stanza(mut section: ConfigSection, report: &mut ConfigReport) -> LockoutStanza {
    let mut seconds = |setting: Setting| {
        let duration = section.take_duration(setting, report)?.value;
        (!duration.is_zero()).then(|| duration.as_secs().max(1))
    };
    let stanza = LockoutStanza {
        duration: seconds(DURATION),
        counter_reset: seconds(COUNTER_RESET),
        threshold: section
            .take_number(THRESHOLD, 0..=u64::MAX, report)
            .filter(|count| *count > 0),
        disable: section.take_bool(DISABLE, report),
    };
    section.finish(&[], report);
    stanza
}
