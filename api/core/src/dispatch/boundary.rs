//! A request at the boundary of a namespace: which one it belongs to, and whether it gets in.
//!
//! Invariants
//! - A request about a token or a lease is moved to the namespace of that before anything is decided. It is authorised and audited there, as
//!   if it had been sent there: moving gives the caller no right.
//! - Outside of its own namespace and those below it a token is refused, also where any valid token would do.

use serde_json::Value;
use strongroom_kit::{Operation, encoding};

use super::ApiRequest;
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

/// The status is the real server's, 503. Not logged, like overload: clients keep coming.
const NAMESPACE_LOCKED: ApiError = ApiError::Overloaded(
    "an administrator has locked this namespace; its API is unavailable until it is unlocked",
);

/// What decides where a request belongs, if its path does not.
enum NamespaceAnchor<'a> {
    Token(&'a str),
    Lease(&'a str),
}

/// Of a request to `inside` of `mount`.
fn namespace_anchor<'a>(
    api: &'a ApiRequest,
    mount: &Mount,
    relative_path: &'a str,
) -> Option<NamespaceAnchor<'a>> {
    let field = |name| {
        api.fields
            .get(name)
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty())
    };
    let own_token = api.token.as_ref().map(|token| token.as_str());
    match (mount.kind.as_str(), relative_path) {
        ("cubbyhole", _) | ("token", "lookup-self" | "renew-self" | "revoke-self") => {
            own_token.map(NamespaceAnchor::Token)
        }
        ("token", "lookup" | "renew" | "revoke" | "revoke-orphan")
        | ("system", "wrapping/lookup" | "wrapping/rewrap" | "wrapping/unwrap") => field("token")
            .map(encoding::trimmed)
            .or(own_token)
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

/// Whether [`move_to_owning_namespace`] has to be asked about a request to this mount.
pub(super) fn may_change_namespace(mounts: &MountTable, mount: &Mount) -> bool {
    !mounts.namespaces.is_empty() && matches!(mount.kind.as_str(), "cubbyhole" | "system" | "token")
}

/// The same request in the namespace of the token or lease that it is about; `None`: it stays where it is.
pub(super) async fn move_to_owning_namespace(
    core: &Core,
    mounts: &MountTable,
    api: &ApiRequest,
    (mount, relative_path): (&Mount, &str),
) -> Result<Option<Box<ApiRequest>>, ApiError> {
    let namespace_of = async |token: &str| {
        let cached_token = core.tokens().lookup(core.storage(), token).await?;
        Ok::<_, ApiError>(cached_token.map(|cached_token| cached_token.entry.namespace.clone()))
    };
    let owning_namespace = match namespace_anchor(api, mount, relative_path) {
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
    // Clients ask above without a header, and below with the one that they work in. Beside, a token has no business.
    if let Some(token) = &api.token
        && let Some(token_namespace) = namespace_of(token).await?
        && !(token_namespace.contains(requested_namespace)
            || requested_namespace.contains(&token_namespace))
    {
        return Ok(None);
    }
    Ok(Some(Box::new(ApiRequest {
        path: owning_namespace.full_path(requested_namespace.local_path(&api.path)),
        namespace_header_len: 0,
        moved_from: Some(requested_namespace.clone()),
        ..api.clone()
    })))
}

/// Whether a request finds or ends tokens, leases or namespaces: what has to be done while a namespace is locked after a breach.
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

/// Why a request whose path lies in `namespace` does not get in, whatever policies say.
pub(super) fn refusal(
    mounts: &MountTable,
    namespace: &Namespace,
    api: &ApiRequest,
    caller: Option<&AuthenticatedCaller>,
) -> Option<ApiError> {
    let local_path = namespace.local_path(&api.path);
    if let Some(token_namespace) = caller.map(|caller| &caller.cached_token.entry.namespace)
        && !token_namespace.contains(namespace)
        // Command lines ask above which mount `team/kv/app` lies in, and are told of those that the token may see.
        && !(namespace.contains(token_namespace) && local_path.starts_with("sys/internal/ui/mounts/"))
    {
        return Some(ApiError::permission_denied());
    }
    if api.namespace_header_len > namespace.path().len() {
        return Some(namespaces::not_found());
    }
    if namespace.is_root() {
        return None;
    }
    if !mounts.is_alive(namespace) {
        // Operators above it have to see what keeps it from going, and may give that up.
        return (!local_path.starts_with("sys/leases")).then(namespaces::not_found);
    }
    let is_caller_unlocked =
        || caller.is_some_and(|caller| !mounts.is_locked(&caller.cached_token.entry.namespace));
    if mounts.is_locked(namespace)
        && !local_path.starts_with("sys/namespaces/api-lock/unlock")
        && !(is_cleanup_request(api.operation, local_path) && is_caller_unlocked())
    {
        return Some(NAMESPACE_LOCKED);
    }
    let relative_path = local_path.strip_prefix("sys/")?;
    let is_root_only = sys::NAMESPACE_TABLE
        .row(api.operation, relative_path)
        .is_err()
        && sys::TABLE.row(api.operation, relative_path).is_ok();
    is_root_only.then(|| ApiError::bad_request("operation only available in root namespace"))
}
