//! What an entry says about its password.

use strongroom_external::ldap::message::LdapEntry;
use strongroom_kit::time;

/// Milliseconds from 1601, where Active Directory's times begin, to the Unix epoch.
const WINDOWS_EPOCH_OFFSET_MS: u64 = 11_644_473_600_000;

#[derive(Clone, Copy)]
pub(super) struct PasswordState {
    /// The last change by the directory's clock, in milliseconds since the Unix epoch.
    pub(super) changed_ms: Option<u64>,
    /// Whether the entry shows a lock. An expired one is shown until the next bind.
    pub(super) shows_lock: bool,
}

impl PasswordState {
    /// Those of the password policy overlay, and of Active Directory.
    pub(super) const ATTRIBUTES: [&str; 4] = [
        "pwdChangedTime",
        "pwdAccountLockedTime",
        "pwdLastSet",
        "lockoutTime",
    ];

    pub(super) fn from_entry(entry: &LdapEntry) -> Self {
        let [changed, locked, last_set, lockout] =
            Self::ATTRIBUTES.map(|name| entry.values(name).first().copied());
        Self {
            changed_ms: changed
                .and_then(parse_generalized_time)
                .or_else(|| parse_windows_time(last_set?)),
            shows_lock: locked.is_some() || lockout.is_some_and(|time| time != "0"),
        }
    }
}

fn parse_generalized_time(text: &str) -> Option<u64> {
    let (date, rest) = text.split_at_checked("YYYYMMDD".len())?;
    time::parse_ms(&format!("{date}T{rest}"))?.try_into().ok()
}

/// The unit is 100 ns. 0 is no time: it demands a change at the next login.
fn parse_windows_time(text: &str) -> Option<u64> {
    (text.parse::<u64>().ok()? / 10_000).checked_sub(WINDOWS_EPOCH_OFFSET_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_times_of_both_directories_are_read() {
        let expected = Some(1_700_000_000_000);
        for text in [
            "20231114221320Z",
            "20231114221320.0Z",
            "20231114231320+0100",
        ] {
            assert_eq!(parse_generalized_time(text), expected, "{text}");
        }
        assert_eq!(parse_windows_time("133444736000000000"), expected);
        for text in ["", "0", "-1", "2023111é"] {
            assert_eq!(parse_generalized_time(text), None);
            assert_eq!(parse_windows_time(text), None);
        }
    }
}
