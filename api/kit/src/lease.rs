//! Leases as engines see them: secrets that expire and are revoked.
//!
//! An engine's handler says in its answer that there is a lease ([`Answer::leased`](super::Answer::leased)), and keeps with it what it has to
//! know when it is renewed ([`Endpoints::renews_leases_by`](super::Endpoints::renews_leases_by)) or revoked
//! ([`Endpoints::revokes_by`](super::Endpoints::revokes_by)). Who makes something elsewhere, a user of a database for one, announces it
//! before ([`Transaction::announce`](super::Transaction::announce)): should the request be cut off, it is revoked all the same.

use std::time::Duration;

use serde::Serialize;

use super::{Failure, Text, duration, json_text};

/// For something that is done elsewhere on behalf of a request, all of it: what was announced is revoked after [`ANNOUNCED`], when
/// nobody may be about to make it any more.
pub const ELSEWHERE: Duration = Duration::from_secs(30);
/// For so long it is believed that what was announced will be given out.
pub const ANNOUNCED: Duration = Duration::from_secs(60);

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
    pub internal: Text,
}

impl Lease {
    /// A lease that can be renewed, of what `internal` says.
    pub fn new(internal: &impl Serialize) -> Result<Self, Failure> {
        Ok(Self {
            ttl: 0,
            max_ttl: 0,
            renewable: true,
            system: "-".to_owned(),
            internal: json_text::text(internal)?,
        })
    }

    /// About another system, of several that the mount knows.
    #[must_use]
    pub fn at(mut self, system: &str) -> Self {
        system.clone_into(&mut self.system);
        self
    }

    /// With times of its own, seconds; 0: the mount's.
    #[must_use]
    pub fn lasting(mut self, ttl: u64, max_ttl: u64) -> Self {
        (self.ttl, self.max_ttl) = (ttl, max_ttl);
        self
    }
}

/// What is asked when a lease is renewed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Renewal {
    /// Seconds that it shall get; 0: nothing was said.
    pub increment: u64,
    /// Seconds since it was given out.
    pub age: u64,
}

/// Carries out what is done elsewhere, and gives it up when its time is over.
pub async fn elsewhere<T>(
    work: impl Future<Output = Result<T, Failure>> + Send,
) -> Result<T, Failure> {
    let too_slow = |_| Failure::Refused("the request to the external system timed out".to_owned());
    tokio::time::timeout(ELSEWHERE, work)
        .await
        .map_err(too_slow)?
}

/// What decides for how long a token or a lease is valid, at first and with each renewal. Seconds; 0: nothing is said.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lifetime {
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

impl Lifetime {
    /// Seconds from now on, and what was cut off.
    ///
    /// Source: `CalculateTTL` of Vault's framework, by its documented behaviour.
    pub fn ttl(&self) -> Result<(u64, Option<String>), Failure> {
        let at_most = |limit: u64, others: u64| {
            if limit == 0 {
                others
            } else {
                limit.min(others)
            }
        };
        let longest = at_most(self.explicit_max_ttl, at_most(self.max_ttl, self.longest));
        let (wanted, left) = if self.period > 0 {
            let ends = self.explicit_max_ttl;
            let left = if ends == 0 {
                longest
            } else {
                ends.saturating_sub(self.age)
            };
            (self.period, left.min(longest))
        } else {
            let wanted = [self.increment, self.ttl, self.default];
            let wanted = wanted.into_iter().find(|ttl| *ttl > 0).unwrap_or_default();
            (wanted, longest.saturating_sub(self.age))
        };
        if left == 0 {
            return Err(Failure::bad("past the max TTL, cannot renew"));
        }
        if wanted <= left {
            return Ok((wanted, None));
        }
        let (wanted, limit) = (short(wanted), short(left));
        let what = if self.period > 0 { "period" } else { "TTL" };
        let warning = format!(
            "{what} of \"{wanted}\" exceeded the effective max_ttl of \"{limit}\"; {what} value is capped accordingly"
        );
        Ok((left, Some(warning)))
    }
}

/// A duration without parts that say nothing: `1h`, not `1h0m0s`.
fn short(seconds: u64) -> String {
    let text = duration::go(std::time::Duration::from_secs(seconds));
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
        let renewal = Lifetime {
            increment: 3600,
            longest: 3600,
            age: 2,
            ..Lifetime::default()
        };
        let warning = r#"TTL of "1h" exceeded the effective max_ttl of "59m58s"; TTL value is capped accordingly"#;
        assert_eq!(renewal.ttl(), Ok((3598, Some(warning.to_owned()))));
    }

    #[test]
    fn time_is_given_as_vault_does() {
        let mount = Lifetime {
            default: 100,
            longest: 1000,
            ..Lifetime::default()
        };
        for (wanted, want) in [
            (mount, Some(100)),
            (Lifetime { ttl: 50, ..mount }, Some(50)),
            (
                Lifetime {
                    ttl: 50,
                    increment: 70,
                    ..mount
                },
                Some(70),
            ),
            (
                Lifetime {
                    increment: 7000,
                    ..mount
                },
                Some(1000),
            ),
            (
                Lifetime {
                    increment: 70,
                    age: 950,
                    ..mount
                },
                Some(50),
            ),
            (
                Lifetime {
                    increment: 70,
                    age: 1000,
                    ..mount
                },
                None,
            ),
            (
                Lifetime {
                    max_ttl: 60,
                    ..mount
                },
                Some(60),
            ),
            (
                Lifetime {
                    explicit_max_ttl: 30,
                    max_ttl: 60,
                    ..mount
                },
                Some(30),
            ),
            (
                Lifetime {
                    explicit_max_ttl: 3000,
                    ..mount
                },
                Some(100),
            ),
            (
                Lifetime {
                    period: 200,
                    age: 5000,
                    ..mount
                },
                Some(200),
            ),
            (
                Lifetime {
                    period: 200,
                    increment: 7,
                    ..mount
                },
                Some(200),
            ),
            (
                Lifetime {
                    period: 2000,
                    ..mount
                },
                Some(1000),
            ),
            (
                Lifetime {
                    period: 200,
                    explicit_max_ttl: 300,
                    age: 200,
                    ..mount
                },
                Some(100),
            ),
            (
                Lifetime {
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
            assert_eq!(short(seconds), want);
        }
    }
}
