//! Stage 3, authorize: the namespace boundary, the policies, `sudo`, `create` or `update`, and
//! control groups.
//!
//! `request.recovery()` is set if the request recovers a secret from a loaded snapshot.
//!
//! Strict policies are two additional checks: merging entities requires `sudo`, and an endpoint
//! that Vault lacks is also checked against the rules for its equivalents. Unless the node's
//! configuration decides it, they apply after an import, and from the feature level of
//! `Feature::StrictPolicies` on.

use strongroom_kit::{
    AuthRequirement, Capabilities, Operation, Request, Transaction, future::box_in_place,
};

use super::{
    DispatchMode, Replay,
    authenticate::AuthenticatedRequest,
    context,
    control_group::{self, UnmetFactors},
    import, loaded_snapshot, namespace_boundary,
    plugin::{self, PluginRequest},
    replay,
    route::{RouteTarget, RoutedRequest},
    secondary, self_init, token_use,
};
use crate::{
    message::error::ApiError,
    state::{mount_storage::MountStorage, token::AuthenticatedCaller},
    sys::{MountEndpoints, access::capabilities::has_strict_policies},
};

/// The result of the authorize stage.
pub(super) enum AuthorizationDecision<'a> {
    Allowed(AuthorizedRequest<'a>),
    Refused(RefusedRequest<'a>),
}

/// A request that may be executed.
pub(super) struct AuthorizedRequest<'a> {
    pub(super) routed: &'a RoutedRequest<'a>,
    pub(super) caller: Option<&'a AuthenticatedCaller>,
    pub(super) source: ResponseSource<'a>,
    /// The request writes something that does not exist yet. Only determined where capabilities or
    /// audit depend on it.
    pub(super) creates: bool,
    /// Empty if the response comes from a handler.
    pub(super) unmet_factors: UnmetFactors<'a>,
    capabilities: Option<Capabilities>,
}

impl AuthorizedRequest<'_> {
    /// The caller's capabilities on the path; `None` without an authenticated caller.
    pub(super) fn capabilities(&self) -> Option<Capabilities> {
        self.capabilities
    }
}

/// Where the response comes from.
#[derive(Clone, Copy)]
pub(super) enum ResponseSource<'a> {
    Handler(RouteTarget<'a>),
    /// The request is held for the approval of a control group.
    Hold(RouteTarget<'a>),
    Replay(&'a Replay),
}

/// A request that must not be executed.
pub(super) struct RefusedRequest<'a> {
    pub(super) routed: &'a RoutedRequest<'a>,
    /// `None`: there is no valid token.
    pub(super) caller: Option<&'a AuthenticatedCaller>,
    pub(super) creates: bool,
    pub(super) error: ApiError,
}

/// Decides whether the request may be executed or replayed.
///
/// # Errors
/// `NotLeader` if a follower has to leave the decision to the leader.
pub(super) async fn authorize<'a>(
    authenticated: &'a AuthenticatedRequest<'a>,
) -> Result<AuthorizationDecision<'a>, ApiError> {
    let routed = authenticated.routed;
    let request = routed.request;
    let caller = authenticated.caller().unwrap_or_default();
    let granted_by_policies = caller.and_then(|caller| {
        granted_capabilities(routed, caller)
            .or_else(|| secondary::implied_capabilities(routed, caller))
    });
    let granted_by_policies =
        granted_by_policies.map(|granted| secondary::effective_capabilities(routed, granted));
    let capabilities = granted_by_policies.unwrap_or_default();
    let factors = caller
        .map(|caller| UnmetFactors::find(routed, caller))
        .unwrap_or_default();
    let exists = match (routed.target, caller) {
        (Some(target), Some(caller))
            if needs_existence_check(routed, target, capabilities, &factors) =>
        {
            box_in_place(|| run_existence_check(routed, target, caller)).await
        }
        _ => None,
    };

    let unapproved = control_group::unapproved_write(routed).unwrap_or_default();
    let capabilities = Capabilities(factors.restrict(capabilities).0 & !unapproved.0);
    let unmet_factors = factors.for_request(routed, exists);

    let refusal = match authenticated.caller() {
        Err(error) => Some(error.clone()),
        Ok(_) => namespace_boundary::refusal(routed.mounts, routed.namespace, request, caller)
            .or_else(|| {
                (!is_permitted(routed, granted_by_policies, exists))
                    .then(ApiError::permission_denied)
            })
            .or_else(|| control_group::wrapping_token_refusal(routed, caller?))
            .or_else(|| control_group::changed_operation_refusal(routed, exists?))
            .or_else(|| loaded_snapshot::refusal(routed))
            .or_else(|| self_init::refusal(routed))
            .or_else(|| import::refusal_until_activated(routed)),
    };
    let refusal = import::refusal_while_incomplete(authenticated)
        .or_else(|| plugin::refusal(routed))
        .or(refusal);

    let source = match (routed.mode, refusal) {
        // The request was authorized when it arrived, and may itself have revoked its token.
        (DispatchMode::Replay(replay), _)
            if request.has_sent_command_at(replay.index) && !routed.is_dr_secondary =>
        {
            Ok(ResponseSource::Replay(replay))
        }
        (_, Some(refusal)) => Err(refusal),
        (DispatchMode::Replay(replay), None) => match Box::pin(replay.refusal(routed)).await? {
            Some(refusal) => Err(refusal),
            None => Ok(ResponseSource::Replay(replay)),
        },
        (
            DispatchMode::Execute | DispatchMode::PrepareOnFollower | DispatchMode::Reject(_),
            None,
        ) => handle_or_hold(routed, caller, &unmet_factors),
    };

    // A follower leaves refusing and holding to the leader. It also cannot distinguish its own
    // command from an earlier one with the same client-chosen ID, which may have consumed the last
    // use of the token.
    let needs_leader = || {
        source.is_err()
            || !unmet_factors.is_empty()
            || (request.has_client_request_id && token_use::consumes_use(routed, caller))
    };
    if matches!(routed.mode, DispatchMode::PrepareOnFollower) && needs_leader() {
        return Err(ApiError::NotLeader);
    }

    let creates = exists == Some(false);
    Ok(match source {
        Ok(source) => AuthorizationDecision::Allowed(AuthorizedRequest {
            routed,
            caller,
            source,
            creates,
            unmet_factors,
            capabilities: caller.map(|_| capabilities),
        }),
        Err(error) => AuthorizationDecision::Refused(RefusedRequest {
            routed,
            caller,
            creates,
            error,
        }),
    })
}

/// The caller's capabilities on the path, if its policies allow the operation with these
/// parameters. Under [strict policies](has_strict_policies), an endpoint that Vault lacks is also
/// checked against the rules for its equivalents in Vault.
fn granted_capabilities(
    routed: &RoutedRequest<'_>,
    caller: &AuthenticatedCaller,
) -> Option<Capabilities> {
    let request = routed.request;
    if let Some(access) = request.recovery() {
        return loaded_snapshot::recovery_capabilities(routed, caller, access);
    }
    let acl = &caller.effective_policies.acl;
    let path = routed.policy_path(caller)?;
    let approval = request.approval.as_ref();
    let wrap_ttl = approval.map_or(request.wrap_ttl, |approval| approval.wrap_ttl);
    let capabilities =
        acl.allows_if_approved(&path, request.operation, &request.fields, wrap_ttl)?;
    if acl.is_root() {
        return Some(capabilities);
    }
    let Some(target) = routed.target else {
        return Some(capabilities);
    };

    let is_strict = || has_strict_policies(&**routed.node, routed.core, routed.mounts);
    if let Some(equivalents) = routed.vault_equivalents()
        && !acl.allows_equivalents_if_approved(
            &path,
            request.operation,
            &equivalents,
            (&request.fields, wrap_ttl),
        )
    {
        return None;
    }

    // The row of `identity/entity/merge` requires `sudo`, which only strict policies enforce.
    let is_entity_merge =
        target.relative_path == "entity/merge" && target.table.name() == "identity";
    if is_entity_merge && !is_strict() {
        return Some(capabilities.union(Capabilities::SUDO));
    }
    Some(capabilities)
}

fn handle_or_hold<'a>(
    routed: &RoutedRequest<'a>,
    caller: Option<&AuthenticatedCaller>,
    unmet_factors: &UnmetFactors<'_>,
) -> Result<ResponseSource<'a>, ApiError> {
    let target = routed.target.ok_or_else(|| routed.no_target_error())?;
    if routed.request.operation.has_body() && routed.request.path.ends_with('/') {
        return Err(ApiError::bad_request(
            "cannot write to a path ending in '/'",
        ));
    }
    if unmet_factors.is_empty() {
        return Ok(ResponseSource::Handler(target));
    }
    control_group::require_holdable(routed, target, caller.ok_or(ApiError::Denied)?)?;
    Ok(ResponseSource::Hold(target))
}

/// Whether the caller has the capabilities that the endpoint requires. `granted_by_policies` holds
/// the capabilities on the path, if a policy allows the operation with these parameters. `exists`
/// is the result of the existence check.
fn is_permitted(
    routed: &RoutedRequest<'_>,
    granted_by_policies: Option<Capabilities>,
    exists: Option<bool>,
) -> bool {
    let sudo = match routed.auth_requirement() {
        _ if routed.request.wants_help => return true,
        // A wrapping token may unwrap itself. Unwrapping another one needs a policy.
        AuthRequirement::AnyToken if replay::is_unwrap(routed) && has_token_field(routed) => {
            Capabilities::default()
        }
        // These endpoints need no capability, or their handlers check capabilities themselves.
        AuthRequirement::None
        | AuthRequirement::ValidIfPresent
        | AuthRequirement::Optional
        | AuthRequirement::AnyToken => return true,
        AuthRequirement::Capability => Capabilities::default(),
        AuthRequirement::Sudo => Capabilities::SUDO,
    };

    let row = routed.target.and_then(|target| target.row);
    let required = match exists {
        Some(false) => Capabilities::CREATE,
        // Existence is unknown: this is a replay, or the check was skipped or has failed. The
        // endpoint table runs it again if the caller has only one of `create` and `update`. So
        // either suffices here.
        None if row.is_none_or(|row| row.checks_existence) => Capabilities::default(),
        Some(true) | None => Capabilities::for_operation(routed.request.operation),
    };
    granted_by_policies.is_some_and(|capabilities| capabilities.contains(sudo.union(required)))
}

fn has_token_field(routed: &RoutedRequest<'_>) -> bool {
    let token = routed.request.fields.get("token");
    token.is_some_and(|token| !token.is_null() && token != "")
}

fn needs_existence_check(
    routed: &RoutedRequest<'_>,
    target: RouteTarget<'_>,
    capabilities: Capabilities,
    factors: &UnmetFactors<'_>,
) -> bool {
    routed.request.operation == Operation::Write
        && target.row.is_some_and(|row| row.checks_existence)
        && !routed.request.wants_help
        && !matches!(routed.mode, DispatchMode::Replay(_))
        && (capabilities.contains(Capabilities::CREATE)
            != capabilities.contains(Capabilities::UPDATE)
            || !factors.is_empty()
            || routed.request.approval.is_some()
            || routed.core.audit().is_enabled())
}

/// Runs the endpoint's existence check; `None` if that fails. Where capabilities depend on it, the
/// endpoint table repeats it in the request's transaction, which makes it a precondition of the
/// command.
async fn run_existence_check(
    routed: &RoutedRequest<'_>,
    target: RouteTarget<'_>,
    caller: &AuthenticatedCaller,
) -> Option<bool> {
    let RoutedRequest {
        node,
        core,
        request,
        namespace,
        ..
    } = *routed;
    let mount_storage = MountStorage::new(core.storage(), target.mount);
    let transaction = Transaction::new(&mount_storage);
    let namespace_mounts = routed.mounts.in_namespace(namespace);
    let cubbyhole_owner = context::cubbyhole_owner(core.storage(), target.mount, Some(caller));
    let engine_request = Request {
        path: target.relative_path,
        caller: Some(context::to_engine_caller(
            caller,
            &cubbyhole_owner,
            namespace,
        )),
        mount: target.mount.to_engine_view(),
        ..context::base_engine_request(node, request, &namespace_mounts)
    };

    match target.table {
        MountEndpoints::Engine(_) if target.mount.plugin().is_some() => {
            let request = PluginRequest {
                routed,
                target,
                request: &engine_request,
            };
            Box::pin(request.exists()).await.ok()
        }
        MountEndpoints::Engine(table) => {
            table.exists(&(), &transaction, &engine_request)?.await.ok()
        }
        MountEndpoints::System(table) => {
            let sys = context::new_sys_context(
                node,
                Some(core.clone()),
                request,
                namespace,
                Some(caller),
            );
            table
                .exists(&sys, &transaction, &engine_request)?
                .await
                .ok()
        }
    }
}
