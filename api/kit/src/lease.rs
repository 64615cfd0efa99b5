//! Leases as engines see them: secrets that expire and are revoked.
//!
//! An engine's handler says in its answer that there is a lease ([`Answer::with_lease`](super::Answer::with_lease)), and keeps with it what it has to
//! know when it is renewed ([`Endpoints::on_lease_renewal`](super::Endpoints::on_lease_renewal)) or revoked
//! ([`Endpoints::on_lease_revocation`](super::Endpoints::on_lease_revocation)). Who makes something elsewhere, a user of a database for one, announces it
//! before ([`Transaction::commit_pending_lease`](super::Transaction::commit_pending_lease)): should the request be cut off, it is revoked all the same.

use std::time::Duration;

use serde::Serialize;

use super::{Failure, ZeroizingVec, duration, json_text};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::lease::*;

/// For something that is done elsewhere on behalf of a request, all of it: what was announced is revoked after [`PENDING_LEASE_TIMEOUT`], when
/// nobody may be about to make it any more.
pub const EXTERNAL_CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// For so long it is believed that what was announced will be given out.
pub const PENDING_LEASE_TIMEOUT: Duration = Duration::from_secs(60);

/// The right to something for a time.
#[derive(Clone, Debug)]
pub struct Lease {
    /// Seconds for which it is valid unless it is renewed; 0: the mount's default.
    pub ttl: u64,
    /// Seconds that renewing can make it; 0: the mount's.
    pub max_ttl: u64,
    /// Whether it can be renewed.
    pub renewable: bool,
    /// Names the other system that it is about, if there is one: while that answers nobody ([`Failure::Away`]), what else is to be
    /// revoked there waits. One segment of a path.
    pub system: String,
    /// What the engine has to know later: a JSON object. Nothing that would be worth something to who reads it.
    pub internal: ZeroizingVec,
}

impl Lease {
    /// A lease that can be renewed, of what `internal` says.
    pub fn new(internal: &impl Serialize) -> Result<Self, Failure> {
        Ok(Self {
            ttl: 0,
            max_ttl: 0,
            renewable: true,
            system: "-".to_owned(),
            internal: json_text::to_json_bytes(internal)?,
        })
    }

    /// About another system, of several that the mount knows.
    #[must_use]
    pub fn with_system(mut self, system: &str) -> Self {
        system.clone_into(&mut self.system);
        self
    }

    /// With times of its own, seconds; 0: the mount's.
    #[must_use]
    pub fn with_ttl(mut self, ttl: u64, max_ttl: u64) -> Self {
        (self.ttl, self.max_ttl) = (ttl, max_ttl);
        self
    }
}

/// What is asked when a lease is renewed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RenewalParams {
    /// Seconds that it shall get; 0: nothing was said.
    pub increment: u64,
    /// Seconds since it was given out.
    pub age: u64,
}

/// Carries out what is done elsewhere, and gives it up when its time is over.
pub async fn with_external_timeout<T>(
    work: impl Future<Output = Result<T, Failure>> + Send,
) -> Result<T, Failure> {
    let timed_out = |_| Failure::Refused("the request to the external system timed out".to_owned());
    tokio::time::timeout(EXTERNAL_CALL_TIMEOUT, work)
        .await
        .map_err(timed_out)?
}

/// What decides for how long a token or a lease is valid, at first and with each renewal. Seconds; 0: nothing is said.
#[derive(Clone, Copy, Debug, Default)]
pub struct TtlCalculation {
    /// By who asks.
    pub increment: u64,
    /// By the role or method.
    pub ttl: u64,
    /// The longest that renewing can make it, by the same.
    pub max_ttl: u64,
    /// The same, whatever else is said.
    pub explicit_max_ttl: u64,
    /// What each renewal gives, without an end.
    pub period: u64,
    /// By the mount: never 0.
    pub default: u64,
    /// By the mount: never 0.
    pub longest: u64,
    /// How old it is.
    pub age: u64,
}

impl TtlCalculation {
    /// Seconds from now on, and what was cut off.
    ///
    /// Source: `CalculateTTL` of Vault's framework, by its documented behaviour.
    pub fn ttl(&self) -> Result<(u64, Option<String>), Failure> {
        let apply_limit = |limit: u64, current: u64| {
            if limit == 0 {
                current
            } else {
                limit.min(current)
            }
        };
        let effective_max_ttl = apply_limit(
            self.explicit_max_ttl,
            apply_limit(self.max_ttl, self.longest),
        );
        let (requested, remaining) = if self.period > 0 {
            let explicit_max_ttl = self.explicit_max_ttl;
            let remaining = if explicit_max_ttl == 0 {
                effective_max_ttl
            } else {
                explicit_max_ttl.saturating_sub(self.age)
            };
            (self.period, remaining.min(effective_max_ttl))
        } else {
            let requested = [self.increment, self.ttl, self.default];
            let requested = requested
                .into_iter()
                .find(|ttl| *ttl > 0)
                .unwrap_or_default();
            (requested, effective_max_ttl.saturating_sub(self.age))
        };
        if remaining == 0 {
            return Err(Failure::bad_request("past the max TTL, cannot renew"));
        }
        if requested <= remaining {
            return Ok((requested, None));
        }
        let (requested, limit) = (format_duration(requested), format_duration(remaining));
        let setting = if self.period > 0 { "period" } else { "TTL" };
        let warning = format!(
            "{setting} of \"{requested}\" exceeded the effective max_ttl of \"{limit}\"; {setting} value is capped accordingly"
        );
        Ok((remaining, Some(warning)))
    }
}

/// A duration without parts that say nothing: `1h`, not `1h0m0s`.
fn format_duration(seconds: u64) -> String {
    let text = duration::format_go(std::time::Duration::from_secs(seconds));
    let text = text
        .strip_suffix("m0s")
        .map_or_else(|| text.clone(), |rest| format!("{rest}m"));
    text.strip_suffix("h0m")
        .map_or_else(|| text.clone(), |rest| format!("{rest}h"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_capped_renewal_names_the_time_that_is_left() {
        let renewal = TtlCalculation {
            increment: 3600,
            longest: 3600,
            age: 2,
            ..TtlCalculation::default()
        };
        let warning = r#"TTL of "1h" exceeded the effective max_ttl of "59m58s"; TTL value is capped accordingly"#;
        assert_eq!(renewal.ttl(), Ok((3598, Some(warning.to_owned()))));
    }

    #[test]
    fn time_is_given_as_vault_does() {
        let mount = TtlCalculation {
            default: 100,
            longest: 1000,
            ..TtlCalculation::default()
        };
        for (wanted, want) in [
            (mount, Some(100)),
            (TtlCalculation { ttl: 50, ..mount }, Some(50)),
            (
                TtlCalculation {
                    ttl: 50,
                    increment: 70,
                    ..mount
                },
                Some(70),
            ),
            (
                TtlCalculation {
                    increment: 7000,
                    ..mount
                },
                Some(1000),
            ),
            (
                TtlCalculation {
                    increment: 70,
                    age: 950,
                    ..mount
                },
                Some(50),
            ),
            (
                TtlCalculation {
                    increment: 70,
                    age: 1000,
                    ..mount
                },
                None,
            ),
            (
                TtlCalculation {
                    max_ttl: 60,
                    ..mount
                },
                Some(60),
            ),
            (
                TtlCalculation {
                    explicit_max_ttl: 30,
                    max_ttl: 60,
                    ..mount
                },
                Some(30),
            ),
            (
                TtlCalculation {
                    explicit_max_ttl: 3000,
                    ..mount
                },
                Some(100),
            ),
            (
                TtlCalculation {
                    period: 200,
                    age: 5000,
                    ..mount
                },
                Some(200),
            ),
            (
                TtlCalculation {
                    period: 200,
                    increment: 7,
                    ..mount
                },
                Some(200),
            ),
            (
                TtlCalculation {
                    period: 2000,
                    ..mount
                },
                Some(1000),
            ),
            (
                TtlCalculation {
                    period: 200,
                    explicit_max_ttl: 300,
                    age: 200,
                    ..mount
                },
                Some(100),
            ),
            (
                TtlCalculation {
                    period: 200,
                    explicit_max_ttl: 300,
                    age: 300,
                    ..mount
                },
                None,
            ),
        ] {
            let got = wanted.ttl().ok().map(|(ttl, _)| ttl);
            assert_eq!(got, want, "{wanted:?}");
        }
    }

    #[test]
    fn what_is_cut_off_is_said_in_short() {
        for (seconds, want) in [
            (3600, "1h"),
            (1800, "30m"),
            (90, "1m30s"),
            (3660, "1h1m"),
            (5, "5s"),
        ] {
            assert_eq!(format_duration(seconds), want);
        }
    }
}
