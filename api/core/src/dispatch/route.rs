//! Stage 1, route: which namespace, mount and endpoint a request is for.

use std::{sync::Arc, time::Instant};

use serde_json::{Map, Value};
use strongroom_kit::{
    AuthRequirement, Feature, Operation, Placement, RequestFields, Row, encoding,
    equivalent::AddedEndpointRequest,
};
use zeroize::Zeroizing;

use super::{ApiRequest, DispatchMode, kmip, namespace_boundary};
use crate::{
    message::error::ApiError,
    state::{
        core::Core,
        mounts::{AUTH_PREFIX, Mount, MountTable},
        namespaces::Namespace,
        policy::RequestPath,
        token::AuthenticatedCaller,
    },
    sys::{self, LocalNode, MountEndpoints, access::capabilities::has_strict_policies},
};

/// The request field that can carry the token instead of a header, on a DR secondary.
const DR_TOKEN_FIELD: &str = "dr_operation_token";

/// The properties of an endpoint that are needed before the request is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EndpointProperties {
    pub(crate) auth: AuthRequirement,
    pub(crate) placement: Placement,
    pub(crate) read_only: bool,
    pub(crate) is_idempotent: bool,
    pub(crate) takes_raw_body: bool,
    pub(crate) supports_head: bool,
    pub(crate) changes_mounts: bool,
    /// It belongs to a secrets engine or an auth method in this node's mount table.
    pub(crate) is_engine: bool,
    /// It may be called without a token, so its handler may read other credentials: the client's
    /// certificate, address or MFA codes.
    pub(crate) reads_non_token_credentials: bool,
}

impl EndpointProperties {
    fn from_row(row: Option<&Row>, operation: Operation) -> Self {
        match row {
            Some(row) => Self {
                auth: row.auth,
                placement: row.placement,
                read_only: row.only_reads,
                is_idempotent: row.is_idempotent(),
                takes_raw_body: row.takes_bytes,
                supports_head: row.answers_head,
                changes_mounts: row.changes_mounts,
                is_engine: false,
                reads_non_token_credentials: matches!(
                    row.auth,
                    AuthRequirement::None
                        | AuthRequirement::ValidIfPresent
                        | AuthRequirement::Optional
                ),
            },
            // The pipeline reports the error, on a node that has the mount.
            None => Self {
                auth: AuthRequirement::Capability,
                placement: Placement::AnyNode,
                read_only: !operation.is_write(),
                is_idempotent: true,
                takes_raw_body: false,
                supports_head: false,
                changes_mounts: false,
                is_engine: false,
                reads_non_token_credentials: false,
            },
        }
    }
}

/// The properties of the endpoint at `path`, according to this node's cached mount table. Without
/// `core` (on a sealed node), only `sys/` is found.
pub(crate) fn endpoint_properties(
    core: Option<&Core>,
    operation: Operation,
    path: &str,
) -> EndpointProperties {
    if let Some(relative_path) = path.strip_prefix("sys/") {
        let row = sys::TABLE.row(operation, relative_path).ok();
        // On a node-local path, this node also rejects unsupported operations itself, instead of
        // forwarding them.
        let other_operations = || {
            Operation::ALL
                .into_iter()
                .filter_map(|other| sys::TABLE.row(other, relative_path).ok())
        };
        let row =
            row.or_else(|| other_operations().find(|row| row.placement == Placement::ThisNode));
        return EndpointProperties::from_row(row, operation);
    }

    let mounts = core.map(|core| core.mounts().cached());
    let Some((mount, relative_path)) = mounts.as_ref().and_then(|table| table.route(path)) else {
        return EndpointProperties {
            // It may be a login to an auth method that is not in this node's table yet.
            reads_non_token_credentials: path.contains(AUTH_PREFIX) && path.contains("/login"),
            ..EndpointProperties::from_row(None, operation)
        };
    };
    let relative_path =
        trim_trailing_slash(mount, operation, relative_path).unwrap_or(relative_path);
    let table = MountEndpoints::for_path(mount, relative_path);
    let row = table.and_then(|table| table.row(operation, relative_path).ok());
    EndpointProperties {
        is_engine: matches!(table, Some(MountEndpoints::Engine(_))),
        ..EndpointProperties::from_row(row, operation)
    }
}

/// Whether the request reads or writes an engine's connection to its external system. A mount that
/// is being disabled still serves those, because its leases cannot be revoked with a broken one.
fn repairs_connection(mount: &Mount, operation: Operation, relative_path: &str) -> bool {
    let is_connection = match mount.kind.as_str() {
        "database" => relative_path.starts_with("config/"),
        "plugin" => !mount.is_auth() && relative_path.split('/').next() == Some("config"),
        "rabbitmq" => relative_path == "config/connection",
        _ => mount.is_credential_engine() && matches!(relative_path, "config" | "config/root"),
    };
    is_connection && matches!(operation, Operation::Read | Operation::Write)
}

/// `path` without its trailing slash, if it has one and the mount's `trim_request_trailing_slashes`
/// applies.
fn trim_trailing_slash<'p>(mount: &Mount, operation: Operation, path: &'p str) -> Option<&'p str> {
    if mount.config.trim_request_trailing_slashes && operation.has_body() {
        path.strip_suffix('/')
    } else {
        None
    }
}

/// The request after [`trim_trailing_slash`], which is then what policies and audit devices see.
/// `None` if nothing is trimmed.
fn request_without_trailing_slash(
    mounts: &MountTable,
    request: &ApiRequest,
) -> Option<Box<ApiRequest>> {
    if !request.path.ends_with('/') {
        return None;
    }
    let (mount, relative_path) = mounts.route(&request.path)?;
    let path = [
        &mount.path,
        trim_trailing_slash(mount, request.operation, relative_path)?,
    ]
    .concat();
    Some(Box::new(ApiRequest {
        path,
        ..request.clone()
    }))
}

/// The request with [`DR_TOKEN_FIELD`] as its token, which is what policies, handlers and audit
/// devices then see. `None` without the field.
fn with_token_from_field(request: &ApiRequest) -> Option<Box<ApiRequest>> {
    let field = request.fields.get(DR_TOKEN_FIELD)?;
    let token = field
        .as_str()
        .map(encoding::trimmed)
        .filter(|token| !token.is_empty() && request.operation.has_body())
        .map(|token| Zeroizing::new(token.to_owned()));
    let other_fields: Map<String, Value> = request
        .fields
        .iter()
        .filter(|(name, _)| *name != DR_TOKEN_FIELD)
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    Some(Box::new(ApiRequest {
        token: token.or_else(|| request.token.clone()),
        cached_token: None,
        fields: RequestFields::from(other_fields),
        ..request.clone()
    }))
}

/// The mount table that a request is decided on, and the request as it is rewritten before routing.
pub(super) struct ResolvedRequest {
    mounts: Arc<MountTable>,
    /// The request, if its path was trimmed, its token is in a field, or it belongs to the
    /// namespace of a token or lease.
    rewritten: Option<Box<ApiRequest>>,
    is_dr_secondary: bool,
}

/// The mount and endpoint that serve a request.
#[derive(Clone, Copy)]
pub(super) struct RouteTarget<'a> {
    pub(super) mount: &'a Mount,
    pub(super) table: MountEndpoints,
    /// The path inside the mount.
    pub(super) relative_path: &'a str,
    /// `None` if the table has no such endpoint; the table then returns the error itself.
    pub(super) row: Option<&'static Row>,
}

/// A request whose namespace and endpoint are known.
pub(super) struct RoutedRequest<'a> {
    pub(super) node: &'a Arc<dyn LocalNode>,
    pub(super) core: &'a Arc<Core>,
    pub(super) request: &'a ApiRequest,
    pub(super) mode: DispatchMode<'a>,
    pub(super) now_ms: u64,
    pub(super) mounts: &'a MountTable,
    pub(super) namespace: &'a Namespace,
    pub(super) target: Option<RouteTarget<'a>>,
    /// The cluster is a DR secondary.
    pub(super) is_dr_secondary: bool,
    /// The mount of the path, even if the request cannot be routed to it.
    pub(super) mount: Option<&'a Mount>,
}

/// Reads the mount table, brings the audit devices up to date, and rewrites the request if
/// necessary.
pub(super) async fn resolve(
    core: &Core,
    request: &ApiRequest,
    is_dr_secondary: bool,
) -> Result<ResolvedRequest, ApiError> {
    let mounts = core.mount_table().await?;
    mounts.configure_audit(core.audit());
    if is_dr_secondary {
        let rewritten = with_token_from_field(request);
        return Ok(ResolvedRequest {
            mounts,
            rewritten,
            is_dr_secondary,
        });
    }

    let trimmed = request_without_trailing_slash(&mounts, request);
    let request = trimmed.as_deref().unwrap_or(request);
    let mut rewritten = None;
    if !mounts.namespaces.is_empty()
        && let Some((mount, relative_path)) = mounts.route(&request.path)
        && namespace_boundary::may_change_namespace(&mounts, mount)
    {
        rewritten = Box::pin(namespace_boundary::move_to_owning_namespace(
            core,
            &mounts,
            request,
            (mount, relative_path),
        ))
        .await?;
    }
    let rewritten = rewritten.or(trimmed);
    Ok(ResolvedRequest {
        mounts,
        rewritten,
        is_dr_secondary,
    })
}

/// Whether a request is about a token, cubbyhole or lease outside the namespace at `namespace_path`
/// and its descendants. A token of an ancestor may still look up, renew and revoke itself, and
/// unwrap a request to the namespace that a control group has held.
pub(crate) async fn leaves_namespace(
    core: &Core,
    request: &ApiRequest,
    namespace_path: &str,
    deadline: Instant,
) -> Result<bool, ApiError> {
    if !namespace_boundary::may_reach_other_namespace(request) {
        return Ok(false);
    }
    // The leader must not find a token or a namespace that this node has missed.
    core.storage().linearize(deadline).await?;
    let rewritten = resolve(core, request, false).await?.rewritten;
    if rewritten.is_none_or(|moved| moved.path.starts_with(namespace_path)) {
        return Ok(false);
    }
    let held_path = namespace_boundary::held_path_to_unwrap(core, request).await?;
    Ok(held_path.is_none_or(|path| !path.starts_with(namespace_path)))
}

impl ResolvedRequest {
    /// Finds the endpoint.
    ///
    /// # Errors
    /// `NotLeader` if a follower cannot prepare its command.
    pub(super) fn route<'a>(
        &'a self,
        node: &'a Arc<dyn LocalNode>,
        core: &'a Arc<Core>,
        request: &'a ApiRequest,
        mode: DispatchMode<'a>,
    ) -> Result<RoutedRequest<'a>, ApiError> {
        let mounts = &*self.mounts;
        let request = self.rewritten.as_deref().unwrap_or(request);
        let route = mounts.route(&request.path);
        let namespace = route.map_or_else(
            || mounts.namespace_of(&request.path),
            |(mount, _)| &mount.namespace,
        );
        // As in Vault, a mount is tainted while it is being disabled.
        let route = route.filter(|(mount, path)| {
            !mount.tainted || repairs_connection(mount, request.operation, path)
        });
        let mount = route.map(|(mount, _)| &**mount);
        let route = route.filter(|_| kmip::refusal(request, mount).is_none());
        let target = route.and_then(|(mount, relative_path)| {
            let table = MountEndpoints::for_path(mount, relative_path)?;
            Some(RouteTarget {
                mount,
                table,
                relative_path,
                row: table.row(request.operation, relative_path).ok(),
            })
        });

        let level = core.storage().feature_level();
        if matches!(mode, DispatchMode::PrepareOnFollower)
            && !target.is_some_and(|candidate| candidate.runs_on_follower(level))
        {
            return Err(ApiError::NotLeader);
        }

        Ok(RoutedRequest {
            node,
            core,
            request,
            mode,
            now_ms: node.now_ms(),
            mounts,
            namespace,
            target,
            is_dr_secondary: self.is_dr_secondary,
            mount,
        })
    }
}

impl RouteTarget<'_> {
    /// Whether a follower can prepare the command: everything that the handler reads can be made a
    /// precondition of it.
    fn runs_on_follower(self, feature_level: u32) -> bool {
        let Some(row) = self.row.filter(|row| row.placement == Placement::AnyNode) else {
            return false;
        };
        match self.table {
            // These handlers read storage outside their transaction. A read-only endpoint is safe,
            // because its request has already waited for the leader's read index.
            MountEndpoints::System(_) => row.only_reads,
            // Every login lists the MFA enforcements, and a listing can be a precondition only
            // through the folder's version: a stored value that is rewritten whenever the folder's
            // entries change.
            MountEndpoints::Engine(_)
                if self.mount.is_auth() && row.auth == AuthRequirement::None =>
            {
                feature_level >= Feature::FolderVersions.level()
            }
            MountEndpoints::Engine(_) => true,
        }
    }
}

impl RoutedRequest<'_> {
    /// The path as the caller's policies see it. `None` outside the namespace of its token.
    pub(super) fn policy_path(&self, caller: &AuthenticatedCaller) -> Option<RequestPath<'_>> {
        let policies = &caller.effective_policies;
        let path = policies.request_path(self.namespace, &self.request.path)?;
        Some(match self.target {
            Some(target) if target.mount.ignores_name_case() => {
                path.ignoring_case_in(target.relative_path)
            }
            Some(_) | None => path,
        })
    }

    /// The requests to Vault whose rules also apply, if Vault lacks the endpoint and policies are
    /// strict.
    pub(super) fn vault_equivalents(&self) -> Option<AddedEndpointRequest> {
        let target = self.target?;
        let equivalents = target.table.vault_equivalents(
            self.request.operation,
            target.relative_path,
            Some(&self.request.fields),
        )?;
        has_strict_policies(&**self.node, self.core, self.mounts).then_some(equivalents)
    }

    /// The authentication that the endpoint requires. A missing endpoint needs the same
    /// capabilities as any other, so that a client cannot probe which exist.
    pub(super) fn auth_requirement(&self) -> AuthRequirement {
        let row = self.target.and_then(|target| target.row);
        row.map_or(AuthRequirement::Capability, |row| row.auth)
    }

    /// Whether the request goes to an endpoint of an auth method that needs no token.
    pub(super) fn is_login(&self) -> bool {
        let is_auth = self.target.is_some_and(|target| target.mount.is_auth());
        is_auth && self.auth_requirement() == AuthRequirement::None
    }

    /// The error for a request without a target.
    pub(super) fn no_target_error(&self) -> ApiError {
        // An unsupported mount does not return 404, which clients interpret as a secret that does
        // not exist.
        let unsupported = self.mount.and_then(|mount| mount.check_supported().err());
        unsupported
            .or_else(|| kmip::refusal(self.request, self.mount))
            .unwrap_or_else(|| sys::no_handler_error(self.namespace.local_path(&self.request.path)))
    }
}
