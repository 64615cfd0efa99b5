//! The namespace boundary: determines which namespace a request belongs to, and whether its caller
//! may access that namespace.
//!
//! Invariants
//! - A request about a token or a lease is moved to the namespace of that token or lease before
//!   anything is decided. It is authorized and audited there, as if it had been sent there: moving
//!   grants the caller nothing.
//! - Outside of its own namespace and those below it a token is refused, even by endpoints that
//!   accept any valid token. The one exception is `sys/internal/ui/mounts/` in an ancestor
//!   namespace.

use std::sync::Arc;

use serde_json::Value;
use strongroom_kit::{Operation, encoding};
use strongroom_responses::phrases::ROOT_NAMESPACE_ONLY;

use super::{ApiRequest, SnapshotAccess};
use crate::{
    message::error::ApiError,
    state::{
        core::Core,
        mounts::{Mount, MountTable},
        namespaces::{self, Namespace},
        token::AuthenticatedCaller,
    },
    sys,
};

/// `Overloaded` gives it status 503, as in Vault, and keeps it out of the log, which clients that
/// keep sending requests would flood.
const NAMESPACE_LOCKED: ApiError = ApiError::Overloaded(
    "an administrator has locked this namespace; its API is unavailable until it is unlocked",
);

/// The token or lease that determines a request's namespace in place of its path.
enum NamespaceAnchor<'a> {
    Token(&'a str),
    Lease(&'a str),
}

/// The anchor of a request to `relative_path` in a mount, if the endpoint has one.
fn namespace_anchor<'a>(
    request: &'a ApiRequest,
    mount_type: &str,
    relative_path: &'a str,
) -> Option<NamespaceAnchor<'a>> {
    let field = |name| {
        request
            .fields
            .get(name)
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty())
    };
    let caller_token = request.token.as_ref().map(|token| token.as_str());

    match (mount_type, relative_path) {
        ("cubbyhole", _) | ("token", "lookup-self" | "renew-self" | "revoke-self") => {
            caller_token.map(NamespaceAnchor::Token)
        }
        ("token", "lookup" | "renew" | "revoke" | "revoke-orphan")
        | ("system", "wrapping/lookup" | "wrapping/rewrap" | "wrapping/unwrap") => field("token")
            .map(encoding::trimmed)
            .or(caller_token)
            .map(NamespaceAnchor::Token),
        ("system", _) => {
            let action = relative_path
                .strip_prefix("leases/")
                .unwrap_or(relative_path);
            match (action, action.split_once('/')) {
                ("lookup" | "renew" | "revoke", _) => field("lease_id").map(NamespaceAnchor::Lease),
                (_, Some(("renew" | "revoke", id))) => Some(NamespaceAnchor::Lease(id)),
                _ => None,
            }
        }
        _ => None,
    }
}

/// Whether a request below the root namespace may be moved, whatever the mount table is. Excludes
/// those by which a token looks up, renews or revokes itself.
pub(super) fn may_reach_other_namespace(request: &ApiRequest) -> bool {
    let mounts = [
        ("cubbyhole", "cubbyhole"),
        ("system", "sys/"),
        ("token", "auth/token/"),
    ];
    let slashes = request.path.match_indices('/');
    let mut local_paths = slashes.filter_map(|(offset, _)| request.path.get(offset + 1..));
    local_paths.any(|local_path| {
        mounts.into_iter().any(|(mount_type, mount_path)| {
            local_path.strip_prefix(mount_path).is_some_and(|path| {
                let path = path.trim_end_matches('/');
                !(mount_type == "token" && path.ends_with("-self"))
                    && namespace_anchor(request, mount_type, path).is_some()
            })
        })
    })
}

/// If the request unwraps one that a control group holds, the full path of that.
pub(super) async fn held_path_to_unwrap(
    core: &Core,
    request: &ApiRequest,
) -> Result<Option<String>, ApiError> {
    let mounts = core.mount_table().await?;
    if let Some((mount, path @ "wrapping/unwrap")) = mounts.route(&request.path)
        && mount.kind == "system"
        && let Some(NamespaceAnchor::Token(token)) = namespace_anchor(request, &mount.kind, path)
        && let Some(found) = core.tokens().lookup(core.storage(), token).await?
        && found.entry.requester_id().is_some()
    {
        return Ok(Some(found.entry.path.clone()));
    }
    Ok(None)
}

/// Whether [`move_to_owning_namespace`] must be called for a request to this mount.
pub(super) fn may_change_namespace(mounts: &MountTable, mount: &Mount) -> bool {
    !mounts.namespaces.is_empty() && matches!(mount.kind.as_str(), "cubbyhole" | "system" | "token")
}

/// Returns the same request in the namespace of the token or lease that it is about, or `None` if
/// it is not moved.
pub(super) async fn move_to_owning_namespace(
    core: &Core,
    mounts: &MountTable,
    request: &ApiRequest,
    (mount, relative_path): (&Mount, &str),
) -> Result<Option<Box<ApiRequest>>, ApiError> {
    let namespace_of = async |token: &str| {
        let cached_token = core.tokens().lookup(core.storage(), token).await?;
        Ok::<_, ApiError>(cached_token.map(|cached_token| cached_token.entry.namespace.clone()))
    };
    let owning_namespace = match namespace_anchor(request, &mount.kind, relative_path) {
        None => None,
        Some(NamespaceAnchor::Token(token)) => namespace_of(token).await?,
        Some(NamespaceAnchor::Lease(id)) => id
            .rsplit_once('.')
            .and_then(|(_, id)| mounts.namespace_with_id(id).cloned()),
    };

    let requested_namespace = &mount.namespace;
    let Some(owning_namespace) = owning_namespace.filter(|owning_namespace| {
        owning_namespace != requested_namespace
            && mounts.namespace_of(owning_namespace.path()) == owning_namespace
    }) else {
        return Ok(None);
    };

    // A client that sends no namespace header addresses an ancestor of its token's namespace, and
    // one that names the namespace that it works in may address a descendant. A request to any
    // other namespace is not moved.
    if let Some(token) = &request.token
        && let Some(token_namespace) = namespace_of(token).await?
        && !(token_namespace.contains(requested_namespace)
            || requested_namespace.contains(&token_namespace))
    {
        return Ok(None);
    }

    let move_path = |path: &str| owning_namespace.full_path(requested_namespace.local_path(path));
    let snapshot = request.snapshot.as_deref().map(|access| SnapshotAccess {
        id: access.id,
        source_path: access.source_path.as_deref().map(move_path),
    });
    Ok(Some(Box::new(ApiRequest {
        path: move_path(&request.path),
        snapshot: snapshot.map(Arc::new),
        namespace_header_len: 0,
        moved_from: Some(requested_namespace.clone()),
        ..request.clone()
    })))
}

/// Whether a request looks up or removes tokens, leases or namespaces, which operators must do
/// while a namespace is locked after a breach.
fn is_cleanup_request(operation: Operation, local_path: &str) -> bool {
    const CLEANUP_PREFIXES: [&str; 7] = [
        "auth/token/accessors",
        "auth/token/lookup",
        "auth/token/revoke",
        "sys/leases/lookup",
        "sys/leases/revoke",
        "sys/namespaces/api-lock/",
        "sys/revoke",
    ];
    CLEANUP_PREFIXES
        .iter()
        .any(|prefix| local_path.starts_with(prefix))
        || (local_path.starts_with("sys/namespaces/")
            && matches!(
                operation,
                Operation::Read | Operation::List | Operation::Delete
            ))
}

/// The reason to refuse a request whose path lies in `namespace`, regardless of policies.
pub(super) fn refusal(
    mounts: &MountTable,
    namespace: &Namespace,
    request: &ApiRequest,
    caller: Option<&AuthenticatedCaller>,
) -> Option<ApiError> {
    let local_path = namespace.local_path(&request.path);
    if let Some(token_namespace) = caller.map(|caller| &caller.cached_token.entry.namespace)
        && !token_namespace.contains(namespace)
        // The CLI asks an ancestor namespace which mount holds `team/kv/app`, and gets only mounts
        // that the token may see.
        && !(namespace.contains(token_namespace) && local_path.starts_with("sys/internal/ui/mounts/"))
    {
        return Some(ApiError::permission_denied());
    }
    // The header names a namespace that does not exist, so the path was routed to an ancestor.
    if request.namespace_header_len > namespace.path().len() {
        return Some(namespaces::not_found());
    }
    if namespace.is_root() {
        return None;
    }

    if !mounts.exists_and_not_deleting(namespace) {
        // The namespace is being deleted, or is gone. Operators of an ancestor must be able to see
        // the leases that block the deletion, and to force their removal.
        return (!local_path.starts_with("sys/leases")).then(namespaces::not_found);
    }

    let is_caller_unlocked =
        || caller.is_some_and(|caller| !mounts.is_locked(&caller.cached_token.entry.namespace));
    if mounts.is_locked(namespace)
        && !local_path.starts_with("sys/namespaces/api-lock/unlock")
        && !(is_cleanup_request(request.operation, local_path) && is_caller_unlocked())
    {
        return Some(NAMESPACE_LOCKED);
    }

    let relative_path = local_path.strip_prefix("sys/")?;
    let is_root_only = sys::NAMESPACE_TABLE
        .row(request.operation, relative_path)
        .is_err()
        && sys::TABLE.row(request.operation, relative_path).is_ok();
    is_root_only.then(root_only_error)
}

/// The error for an endpoint that only the root namespace has.
pub(crate) fn root_only_error() -> ApiError {
    ApiError::bad_request(ROOT_NAMESPACE_ONLY)
}
