//! Checks rate-limit quotas before a request is executed.
//!
//! A request about a token or a lease is moved: it is executed in the namespace of that token or
//! lease.

use std::sync::Arc;

use strongroom_kit::{AuthRequirement, Cx, Placement, Request, Transaction};

use super::{
    ApiRequest, EndpointProperties,
    audit_trail::{AuditSubject, AuditTrail},
    context::base_engine_request,
    namespace_boundary,
};
use crate::{
    message::{error::ApiError, hsm_outage},
    state::{
        core::Core,
        mount_storage::MountStorage,
        mounts::{Mount, MountTable},
        quotas::RateLimitClient,
    },
    sys::LocalNode,
};

/// Refuses the request if it exceeds a rate-limit quota. The quota's decision is kept in the
/// request's shared state, for the response headers.
pub(crate) async fn enforce_rate_limit(
    node: &Arc<dyn LocalNode>,
    core: &Core,
    request: &ApiRequest,
    endpoint: EndpointProperties,
) -> Result<(), ApiError> {
    // Executing a request refreshes the mount table, but one that is refused or forwarded is not
    // executed here.
    let mut mounts = core.mounts().cached();
    let may_be_refused = request.cached_token.is_none() || !mounts.quotas().rate_limits.is_empty();
    if may_be_refused || endpoint.placement == Placement::Leader {
        mounts = current_mounts(core).await?;
    }
    let quotas = mounts.quotas();
    // A quota must not throttle the import or self-initialization that has created it.
    if quotas.rate_limits.is_empty()
        || mounts.import_state().is_incomplete()
        || core.self_initialization().is_some()
    {
        return Ok(());
    }

    let route = mounts
        .route(&request.path)
        .filter(|(mount, _)| !mount.tainted);
    let role = match route {
        Some((mount, relative_path))
            if endpoint.auth == AuthRequirement::None
                && quotas.needs_login_role(&mount.accessor) =>
        {
            Box::pin(login_role(
                node,
                core,
                request,
                (&mounts, mount, relative_path),
            ))
            .await?
        }
        _ => String::new(),
    };
    let moved = match route {
        Some((mount, relative_path))
            if namespace_boundary::may_change_namespace(&mounts, mount) =>
        {
            Box::pin(namespace_boundary::move_to_owning_namespace(
                core,
                &mounts,
                request,
                (mount, relative_path),
            ))
            .await?
        }
        Some(_) | None => None,
    };

    let token = request.cached_token.as_ref();
    let client = RateLimitClient {
        address: request.client.ip(),
        entity_id: token.map_or("", |token| &token.entry.entity_id),
    };
    let count_request = |path: &str| {
        let route = mounts.route(path).filter(|(mount, _)| !mount.tainted);
        let (accessor, relative_path) = route.map_or(("", path), |(mount, relative_path)| {
            (mount.accessor.as_str(), relative_path)
        });
        let quota_key = (path, accessor, relative_path, role.as_str());
        quotas.count_request(&mounts, client, quota_key, node.now_ms())
    };
    // Counted against the quota of the namespace in which it is executed, or, if none applies, of
    // the one that it was sent to: a move to another namespace exempts no request from quotas.
    let decision = moved.and_then(|moved| count_request(&moved.path));
    let Some(decision) = decision.or_else(|| count_request(&request.path)) else {
        return Ok(());
    };
    // Cannot fail: a request is counted once.
    let _ = request.shared.rate_limit.set(decision);
    let Some(refusal) = decision.to_error(&request.path) else {
        return Ok(());
    };

    if quotas.config.enable_rate_limit_audit_logging {
        let subject = AuditSubject {
            request,
            namespace: mounts.namespace_of(&request.path),
            mount: route.map(|(mount, _)| &**mount),
            caller: None,
            creates: false,
            is_login: false,
            now_ms: node.now_ms(),
            node: &**node,
        };
        let trail = if request.cached_token.is_some() {
            AuditTrail::new(core.audit(), subject)
        } else {
            AuditTrail::unauthenticated(core, subject)
        };
        if let Some(trail) = trail {
            Box::pin(trail.log_request(Some(&refusal))).await?;
        }
    }
    Err(refusal)
}

/// The current mount table, or the cached one if reading it needs a newer keyring that this node's
/// HSM cannot decrypt: another node will then execute the request.
pub(super) async fn current_mounts(core: &Core) -> Result<Arc<MountTable>, ApiError> {
    let current = core.mount_table().await;
    match current.map_err(ApiError::from) {
        Err(error) if hsm_outage::take_retryable_failure(&error) => Ok(core.mounts().cached()),
        current => current,
    }
}

/// Resolves the role that a login request names, for quotas by role.
async fn login_role(
    node: &Arc<dyn LocalNode>,
    core: &Core,
    request: &ApiRequest,
    (mounts, mount, relative_path): (&MountTable, &Mount, &str),
) -> Result<String, ApiError> {
    let Some(table) = mount.engine() else {
        return Ok(String::new());
    };
    let mount_storage = MountStorage::new(core.storage(), mount);
    let namespace_mounts = mounts.in_namespace(&mount.namespace);
    let engine_request = Request {
        path: relative_path,
        mount: mount.to_engine_view(),
        ..base_engine_request(node, request, &namespace_mounts)
    };
    let cx = Cx {
        engine: &(),
        store: &Transaction::new(&mount_storage),
        request: &engine_request,
    };
    table.resolve_role(cx).await
}
