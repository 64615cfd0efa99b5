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
        token::Caller,
    },
    sys,
};

/// The status is the real server's, 503. Not logged, like overload: clients keep coming.
const LOCKED: ApiError = ApiError::Overloaded(
    "an administrator has locked this namespace; its API is unavailable until it is unlocked",
);

/// What decides where a request belongs, if its path does not.
enum Subject<'a> {
    Token(&'a str),
    Lease(&'a str),
}

/// Of a request to `inside` of `mount`.
fn subject<'a>(api: &'a ApiRequest, mount: &Mount, inside: &'a str) -> Option<Subject<'a>> {
    let field = |name| {
        api.fields
            .get(name)
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty())
    };
    let own = api.token.as_ref().map(|token| token.as_str());
    match (mount.kind.as_str(), inside) {
        ("cubbyhole", _) | ("token", "lookup-self" | "renew-self" | "revoke-self") => {
            own.map(Subject::Token)
        }
        ("token", "lookup" | "renew" | "revoke" | "revoke-orphan")
        | ("system", "wrapping/lookup" | "wrapping/rewrap" | "wrapping/unwrap") => field("token")
            .map(encoding::trimmed)
            .or(own)
            .map(Subject::Token),
        ("system", _) => {
            let action = inside.strip_prefix("leases/").unwrap_or(inside);
            match (action, action.split_once('/')) {
                ("lookup" | "renew" | "revoke", _) => field("lease_id").map(Subject::Lease),
                (_, Some(("renew" | "revoke", id))) => Some(Subject::Lease(id)),
                _ => None,
            }
        }
        _ => None,
    }
}

/// Whether [`moved`] has to be asked about a request to this mount.
pub(super) fn may_move(mounts: &MountTable, mount: &Mount) -> bool {
    !mounts.namespaces.is_empty() && matches!(mount.kind.as_str(), "cubbyhole" | "system" | "token")
}

/// The same request in the namespace of the token or lease that it is about; `None`: it stays where it is.
pub(super) async fn moved(
    core: &Core,
    mounts: &MountTable,
    api: &ApiRequest,
    (mount, inside): (&Mount, &str),
) -> Result<Option<Box<ApiRequest>>, ApiError> {
    let namespace_of = async |token: &str| {
        let found = core.tokens().lookup(core.storage(), token).await?;
        Ok::<_, ApiError>(found.map(|found| found.entry.namespace.clone()))
    };
    let home = match subject(api, mount, inside) {
        None => None,
        Some(Subject::Token(token)) => namespace_of(token).await?,
        Some(Subject::Lease(id)) => id
            .rsplit_once('.')
            .and_then(|(_, id)| mounts.namespace_with_id(id).cloned()),
    };
    let asked = &mount.namespace;
    let Some(home) = home.filter(|home| home != asked && mounts.namespace_of(home.path()) == home)
    else {
        return Ok(None);
    };
    // Clients ask above without a header, and below with the one that they work in. Beside, a token has no business.
    if let Some(token) = &api.token
        && let Some(own) = namespace_of(token).await?
        && !(own.contains(asked) || asked.contains(&own))
    {
        return Ok(None);
    }
    Ok(Some(Box::new(ApiRequest {
        path: home.full(asked.local(&api.path)),
        header_len: 0,
        moved_from: Some(asked.clone()),
        ..api.clone()
    })))
}

/// Whether a request finds or ends tokens, leases or namespaces: what has to be done while a namespace is locked after a breach.
fn cleans_up(operation: Operation, local: &str) -> bool {
    const STARTS: [&str; 7] = [
        "auth/token/accessors",
        "auth/token/lookup",
        "auth/token/revoke",
        "sys/leases/lookup",
        "sys/leases/revoke",
        "sys/namespaces/api-lock/",
        "sys/revoke",
    ];
    STARTS.iter().any(|start| local.starts_with(start))
        || (local.starts_with("sys/namespaces/")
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
    caller: Option<&Caller>,
) -> Option<ApiError> {
    let local = namespace.local(&api.path);
    if let Some(own) = caller.map(|caller| &caller.known.entry.namespace)
        && !own.contains(namespace)
        // Command lines ask above which mount `team/kv/app` lies in, and are told of those that the token may see.
        && !(namespace.contains(own) && local.starts_with("sys/internal/ui/mounts/"))
    {
        return Some(ApiError::not_allowed());
    }
    if api.header_len > namespace.path().len() {
        return Some(namespaces::not_found());
    }
    if namespace.is_root() {
        return None;
    }
    if !mounts.is_alive(namespace) {
        // Operators above it have to see what keeps it from going, and may give that up.
        return (!local.starts_with("sys/leases")).then(namespaces::not_found);
    }
    let is_from_above =
        || caller.is_some_and(|caller| !mounts.is_locked(&caller.known.entry.namespace));
    if mounts.is_locked(namespace)
        && !local.starts_with("sys/namespaces/api-lock/unlock")
        && !(cleans_up(api.operation, local) && is_from_above())
    {
        return Some(LOCKED);
    }
    let inside = local.strip_prefix("sys/")?;
    let is_of_cluster = sys::NAMESPACE_TABLE.row(api.operation, inside).is_err()
        && sys::TABLE.row(api.operation, inside).is_ok();
    is_of_cluster.then(|| ApiError::bad("operation only available in root namespace"))
}
