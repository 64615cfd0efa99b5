//! Metrics of requests, and of the tokens and leases that they issue.
//!
//! Invariant: a write that a follower starts and then leaves to the leader is counted on the leader only.

use std::sync::Once;

use metrics::{counter, describe_counter};
use strongroom_kit::Who;

use super::{
    Mode,
    audit::{Outcome, Response},
    route::Routed,
};
use crate::{message::error::ApiError, ports::Timer};

pub(super) static CHECK_TOKEN: Timer = Timer::new(
    "vault.core.check_token",
    "Time to validate a request's token and check its policies, in milliseconds",
);
const TOKENS: &str = "vault.token.creation";
const ROOT_TOKENS: &str = "vault.token.create_root";
const LEASES: &str = "vault.secret.lease.creation";

/// The request has reached the pipeline on this node.
pub(super) fn routed(routed: &Routed<'_>) {
    if !matches!(routed.mode, Mode::Prepare) {
        mark_handled(routed);
    }
}

/// Counts what the request has issued.
pub(super) fn outcome(routed: &Routed<'_>, outcome: &Result<Outcome, ApiError>) {
    let Ok(Outcome::Handled(response, committed)) = outcome else {
        return;
    };
    if matches!(routed.mode, Mode::Prepare) {
        if committed.is_none() {
            return;
        }
        mark_handled(routed);
    }
    if response.issued.is_some() || response.answer.lease.is_some() {
        issued(routed, response);
    }
}

fn mark_handled(routed: &Routed<'_>) {
    let is_auth = routed.target.is_some_and(|target| target.mount.is_auth());
    let is_login = is_auth && routed.who() == Who::Anybody;
    // Every attempt of a request sets the same.
    let _ = routed.api.label.is_login.set(is_login);
}

fn issued(routed: &Routed<'_>, response: &Response) {
    static DESCRIBED: Once = Once::new();
    DESCRIBED.call_once(|| {
        describe_counter!(TOKENS, "Tokens created");
        describe_counter!(ROOT_TOKENS, "Root tokens created through auth/token");
        describe_counter!(LEASES, "Leases issued by secrets engines");
    });
    // By the token's path, not the request's: a login with MFA ends at `sys/mfa/validate`.
    if let Some(entry) = response.issued.as_ref().map(|issued| &issued.entry)
        && let Some((mount, _)) = routed.mounts.route(&entry.path)
    {
        counter!(TOKENS,
            "auth_method" => mount.kind.clone(),
            "creation_ttl" => ttl_label(entry.creation_ttl),
            "mount_point" => mount.local_path().to_owned(),
            "namespace" => entry.namespace.metric_label(),
            "token_type" => if entry.is_batch { "batch" } else { "service" },
        )
        .increment(1);
        counter!(ROOT_TOKENS).increment(entry.is_root().into());
    }
    if let Some(target) = routed.target.filter(|_| response.answer.lease.is_some()) {
        counter!(LEASES,
            "creation_ttl" => ttl_label(response.answer.lease_duration),
            "mount_point" => target.mount.local_path().to_owned(),
            "namespace" => target.mount.namespace.metric_label(),
            "secret_engine" => target.mount.kind.clone(),
        )
        .increment(1);
    }
}

/// The smallest of Vault's ranges that holds a TTL; 0 is no expiry.
fn ttl_label(seconds: u64) -> &'static str {
    const DAY: u64 = 86_400;
    const RANGES: [(u64, &str); 9] = [
        (60, "1m"),
        (600, "10m"),
        (1200, "20m"),
        (3600, "1h"),
        (7200, "2h"),
        (DAY, "1d"),
        (2 * DAY, "2d"),
        (7 * DAY, "7d"),
        (30 * DAY, "30d"),
    ];
    let found = RANGES
        .iter()
        .find(|(longest, _)| (1..=*longest).contains(&seconds));
    found.map_or("+Inf", |(_, label)| label)
}
