//! Leases as engines see them: secrets that expire and are revoked.
//!
//! A handler attaches a lease to its response with
//! [`Response::with_lease`](super::Response::with_lease). The lease stores the data that the engine
//! needs to renew it ([`Endpoints::on_lease_renewal`](super::Endpoints::on_lease_renewal)) or
//! revoke it ([`Endpoints::on_lease_revocation`](super::Endpoints::on_lease_revocation)).
//!
//! A handler that creates a credential in an external system, such as a database user, first
//! commits a *provisional* lease with
//! [`Transaction::commit_provisional_lease`](super::Transaction::commit_provisional_lease). The
//! credential is then revoked even if the request is interrupted.

use std::time::Duration;

use serde::Serialize;

use super::{Failure, ZeroizingVec, duration, json_text};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::lease::*;

/// Total time limit for a request's calls to an external system. It is shorter than
/// [`PROVISIONAL_LEASE_TIMEOUT`], so that the request has stopped calling before its provisional
/// lease times out.
pub const EXTERNAL_CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a provisional lease may wait for its response to be committed before it is revoked.
pub const PROVISIONAL_LEASE_TIMEOUT: Duration = Duration::from_secs(60);

/// The lease that a handler requests for the secret in its response.
#[derive(Clone, Debug)]
pub struct Lease {
    /// Seconds for which the lease is valid unless it is renewed. 0 uses the mount's default TTL.
    pub ttl: u64,
    /// Maximum lifetime in seconds, including renewals. 0 uses the mount's maximum TTL.
    pub max_ttl: u64,
    /// Whether the lease can be renewed.
    pub renewable: bool,
    /// The name of the external system that holds the credential, or `-` if the engine names none.
    /// While that system is unreachable ([`Failure::Away`]), its other revocations are postponed.
    /// Must be a single path segment.
    pub system: String,
    /// A JSON object with the data that the engine needs for renewal and revocation. It must not
    /// contain secrets.
    pub internal: ZeroizingVec,
}

impl Lease {
    /// Creates a renewable lease with the mount's TTLs and the given [`Lease::internal`] data.
    pub fn new(internal: &impl Serialize) -> Result<Self, Failure> {
        Ok(Self {
            ttl: 0,
            max_ttl: 0,
            renewable: true,
            system: "-".to_owned(),
            internal: json_text::to_json_bytes(internal)?,
        })
    }

    /// Sets [`Lease::system`], for a mount that manages several external systems.
    #[must_use]
    pub fn with_system(mut self, system: &str) -> Self {
        system.clone_into(&mut self.system);
        self
    }

    /// Sets the TTL and the maximum TTL in seconds. 0 uses the mount's value.
    #[must_use]
    pub fn with_ttl(mut self, ttl: u64, max_ttl: u64) -> Self {
        self.ttl = ttl;
        self.max_ttl = max_ttl;
        self
    }
}

/// The parameters of a lease renewal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RenewalParams {
    /// The requested TTL in seconds, or 0 if the client gave none.
    pub increment: u64,
    /// Seconds since the lease was issued.
    pub age: u64,
}

/// Runs `work`, which calls an external system, and cancels it after [`EXTERNAL_CALL_TIMEOUT`].
pub async fn with_external_timeout<T>(
    work: impl Future<Output = Result<T, Failure>> + Send,
) -> Result<T, Failure> {
    let timed_out = |_| Failure::Refused("the request to the external system timed out".to_owned());
    tokio::time::timeout(EXTERNAL_CALL_TIMEOUT, work)
        .await
        .map_err(timed_out)?
}

/// The inputs that determine the TTL of a token or lease when it is issued or renewed. All values
/// are in seconds, and 0 means not set.
#[derive(Clone, Copy, Debug, Default)]
pub struct TtlCalculation {
    /// The TTL that the client requested.
    pub increment: u64,
    /// The TTL of the role or auth method.
    pub ttl: u64,
    /// The maximum lifetime that the role or auth method allows, including renewals.
    pub max_ttl: u64,
    /// A hard limit on the lifetime, which also applies if `period` is set.
    pub explicit_max_ttl: u64,
    /// The TTL that each renewal grants. If it is set, only `explicit_max_ttl` limits the lifetime;
    /// the other maximums cap each renewal.
    pub period: u64,
    /// The mount's default lease TTL. Never 0.
    pub default: u64,
    /// The mount's maximum lease TTL. Never 0.
    pub longest: u64,
    /// The time since the token or lease was issued.
    pub age: u64,
}

impl TtlCalculation {
    /// Returns the TTL in seconds from now, and a warning if it was capped. Returns a 400 if the
    /// maximum lifetime has passed.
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
            let requested = [self.increment, self.ttl, self.default]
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

        let requested = duration::format_short(requested);
        let limit = duration::format_short(remaining);
        let setting = if self.period > 0 { "period" } else { "TTL" };
        let warning = format!(
            "{setting} of \"{requested}\" exceeded the effective max_ttl of \"{limit}\"; \
             {setting} value is capped accordingly"
        );
        Ok((remaining, Some(warning)))
    }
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
    fn ttls_are_calculated_as_in_vault() {
        let mount = TtlCalculation {
            default: 100,
            longest: 1000,
            ..TtlCalculation::default()
        };
        for (calculation, want) in [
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
            let got = calculation.ttl().ok().map(|(ttl, _)| ttl);
            assert_eq!(got, want, "{calculation:?}");
        }
    }

    #[test]
    fn warnings_use_short_durations() {
        for (seconds, want) in [
            (3600, "1h"),
            (1800, "30m"),
            (90, "1m30s"),
            (3660, "1h1m"),
            (5, "5s"),
        ] {
            assert_eq!(duration::format_short(seconds), want);
        }
    }
}
