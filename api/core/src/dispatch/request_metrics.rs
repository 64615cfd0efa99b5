//! Metrics of requests, and of the tokens and leases that they issue.
//!
//! Invariant: a write that a follower starts and then leaves to the leader is counted on the leader
//! only.

use std::{sync::Once, time::Instant};

use metrics::{counter, describe_counter};
use strongroom_kit::Operation;

use super::{
    DispatchMode,
    outcome::{PipelineResponse, RequestOutcome},
    route::{RouteTarget, RoutedRequest},
};
use crate::{message::error::ApiError, ports::Timer, state::ttl_label::ttl_label};

pub(super) static CHECK_TOKEN: Timer = Timer::new(
    "vault.core.check_token",
    "Time to validate a request's token and check its policies, in milliseconds",
);
pub(super) static TOKEN_LOOKUP: Timer = Timer::new(
    "vault.token.lookup",
    "Time to look up a request's token, in milliseconds",
);
static TOKEN_CREATE: Timer = Timer::new(
    "vault.token.create",
    "Time to generate and commit a token, in milliseconds",
);
static TOKEN_RENEW: Timer = Timer::new(
    "vault.expire.renew-token",
    "Time to renew a token, in milliseconds",
);
static TOKEN_REVOKE: Timer = Timer::new(
    "vault.token.revoke",
    "Time to revoke a token and orphan its children, in milliseconds",
);
static TOKEN_REVOKE_TREE: Timer = Timer::new(
    "vault.token.revoke-tree",
    "Time to revoke a token with its children, in milliseconds",
);
static LEASE_RENEW: Timer = Timer::new(
    "vault.expire.renew",
    "Time to renew a lease, in milliseconds",
);
static SET_POLICY: Timer = Timer::new(
    "vault.policy.set_policy",
    "Time to write an ACL policy, in milliseconds",
);
static DELETE_POLICY: Timer = Timer::new(
    "vault.policy.delete_policy",
    "Time to delete an ACL policy, in milliseconds",
);
const TOKEN_CREATION_METRIC: &str = "vault.token.creation";
const ROOT_TOKEN_CREATION_METRIC: &str = "vault.token.create_root";
const LEASE_CREATION_METRIC: &str = "vault.secret.lease.creation";

/// Marks the request as executed on this node, unless it is a follower's write, which may still be
/// left to the leader.
pub(super) fn record_routed(routed: &RoutedRequest<'_>) {
    if !matches!(routed.mode, DispatchMode::PrepareOnFollower) {
        mark_executed_here(routed);
    }
}

/// Counts what the request has issued.
pub(super) fn record_outcome(
    routed: &RoutedRequest<'_>,
    outcome: &Result<RequestOutcome, ApiError>,
) {
    let Ok(RequestOutcome::Handled(response, committed)) = outcome else {
        return;
    };
    if matches!(routed.mode, DispatchMode::PrepareOnFollower) {
        if committed.is_none() {
            return;
        }
        mark_executed_here(routed);
    }
    if response.issued_token.is_some() || response.handler_response.lease.is_some() {
        count_issued(routed, response);
    }
}

/// Times the handle and commit stages from `started_at`, and the creation of a token from
/// `issue_started_at`.
pub(super) fn record_execution(
    routed: &RoutedRequest<'_>,
    target: RouteTarget<'_>,
    creates: bool,
    outcome: &Result<RequestOutcome, ApiError>,
    started_at: Instant,
    issue_started_at: Instant,
) {
    let RoutedRequest { request, mode, .. } = routed;
    let is_final = match outcome {
        Ok(RequestOutcome::Handled(_, Some(_))) => true,
        Err(ApiError::NotLeader | ApiError::NoLeader | ApiError::Overtaken) => false,
        Ok(_) | Err(_) => !matches!(mode, DispatchMode::PrepareOnFollower),
    };
    if !is_final || request.wants_help {
        return;
    }

    let elapsed = started_at.elapsed();
    target
        .mount
        .record_request(request.operation, creates, elapsed);
    let Ok(RequestOutcome::Handled(response, _)) = outcome else {
        return;
    };
    if response.issued_token.is_some() {
        TOKEN_CREATE.record(issue_started_at.elapsed(), 1);
    }
    if let Some(timer) = endpoint_timer(target, request.operation) {
        timer.record(elapsed, 1);
    }
}

/// The timer for this endpoint, if it has one. Vault's metric of that name times one internal step;
/// here it times the handle and commit stages.
fn endpoint_timer(target: RouteTarget<'_>, operation: Operation) -> Option<&'static Timer> {
    let is_under = |prefixes: [&str; 2]| {
        prefixes
            .iter()
            .any(|prefix| target.relative_path.starts_with(prefix))
    };
    let is_policy = || is_under(["policies/acl/", "policy/"]);
    Some(match (operation, target.mount.kind.as_str()) {
        (Operation::Write, "token") if target.relative_path.starts_with("renew") => &TOKEN_RENEW,
        (Operation::Write, "token") if target.relative_path.starts_with("revoke-orphan") => {
            &TOKEN_REVOKE
        }
        (Operation::Write, "token") if target.relative_path.starts_with("revoke") => {
            &TOKEN_REVOKE_TREE
        }
        (Operation::Write, "system") if is_under(["leases/renew", "renew"]) => &LEASE_RENEW,
        (Operation::Write, "system") if is_policy() => &SET_POLICY,
        (Operation::Delete, "system") if is_policy() => &DELETE_POLICY,
        _ => return None,
    })
}

fn mark_executed_here(routed: &RoutedRequest<'_>) {
    // Every attempt of a request sets the same value.
    let _ = routed.request.shared.is_login.set(routed.is_login());
}

fn count_issued(routed: &RoutedRequest<'_>, response: &PipelineResponse) {
    static DESCRIBED: Once = Once::new();
    DESCRIBED.call_once(|| {
        describe_counter!(TOKEN_CREATION_METRIC, "Tokens created");
        describe_counter!(
            ROOT_TOKEN_CREATION_METRIC,
            "Root tokens created through auth/token"
        );
        describe_counter!(LEASE_CREATION_METRIC, "Leases issued by secrets engines");
    });

    // Routed by the token's path, not the request's: a login with MFA completes at
    // `sys/mfa/validate`.
    if let Some(entry) = response.issued_token.as_ref().map(|issued| &issued.entry)
        && let Some((mount, _)) = routed.mounts.route(&entry.path)
    {
        counter!(TOKEN_CREATION_METRIC,
            "auth_method" => mount.type_name().to_owned(),
            "creation_ttl" => ttl_label(entry.creation_ttl),
            "mount_point" => mount.local_path().to_owned(),
            "namespace" => entry.namespace.metric_label(),
            "token_type" => if entry.is_batch { "batch" } else { "service" },
        )
        .increment(1);
        counter!(ROOT_TOKEN_CREATION_METRIC).increment(entry.is_root().into());
    }

    if let Some(target) = routed.target
        && response.handler_response.lease.is_some()
    {
        counter!(LEASE_CREATION_METRIC,
            "creation_ttl" => ttl_label(response.handler_response.lease_duration),
            "mount_point" => target.mount.local_path().to_owned(),
            "namespace" => target.mount.namespace.metric_label(),
            "secret_engine" => target.mount.type_name().to_owned(),
        )
        .increment(1);
    }
}
