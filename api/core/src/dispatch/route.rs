//! Stage 1, route: which namespace, mount and endpoint a request is for.

use std::sync::Arc;

use serde_json::{Map, Value};
use strongroom_kit::{Feature, Fields, Operation, Row, Where, Who, encoding};
use zeroize::Zeroizing;

use super::{ApiRequest, Mode, boundary};
use crate::{
    message::error::ApiError,
    state::{
        core::Core,
        mounts::{AUTH, Mount, MountTable},
        namespaces::Namespace,
    },
    sys::{self, LocalNode, Table},
};

/// The request field that can carry the token instead of a header, on a DR secondary.
const TOKEN_FIELD: &str = "dr_operation_token";

/// What is known of an endpoint before the request is carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Facts {
    pub(crate) who: Who,
    pub(crate) runs: Where,
    pub(crate) only_reads: bool,
    pub(crate) may_be_repeated: bool,
    pub(crate) takes_bytes: bool,
    pub(crate) answers_head: bool,
    pub(crate) changes_mounts: bool,
    /// It belongs to a secrets engine or an auth method that this node knows.
    pub(crate) is_engine: bool,
    /// It needs no token, so its handler may look at other credentials: the client's certificate, address or MFA codes.
    pub(crate) reads_credentials: bool,
}

impl Facts {
    fn of(row: Option<&Row>, operation: Operation) -> Self {
        match row {
            Some(row) => Self {
                who: row.who,
                runs: row.runs,
                only_reads: row.only_reads,
                may_be_repeated: row.may_be_repeated,
                takes_bytes: row.takes_bytes,
                answers_head: row.answers_head,
                changes_mounts: row.changes_mounts,
                is_engine: false,
                reads_credentials: matches!(row.who, Who::Anybody | Who::Visitor | Who::Either),
            },
            // Whoever knows the mount says what is wrong.
            None => Self {
                who: Who::Capable,
                runs: Where::Anywhere,
                only_reads: !operation.is_write(),
                may_be_repeated: true,
                takes_bytes: false,
                answers_head: false,
                changes_mounts: false,
                is_engine: false,
                reads_credentials: false,
            },
        }
    }
}

/// What there is to know about the endpoint at `path`, as far as this node knows the mounts: with a sealed node's, only `sys`.
pub(crate) fn facts(core: Option<&Core>, operation: Operation, path: &str) -> Facts {
    if let Some(inside) = path.strip_prefix("sys/") {
        let row = sys::TABLE.row(operation, inside).ok();
        // Where a node answers for itself, it also says what it does not do.
        let others = || {
            Operation::ALL
                .into_iter()
                .filter_map(|other| sys::TABLE.row(other, inside).ok())
        };
        let row = row.or_else(|| others().find(|row| row.runs == Where::Here));
        return Facts::of(row, operation);
    }
    let known = core.map(|core| core.mounts().known());
    let Some((mount, inside)) = known.as_ref().and_then(|table| table.route(path)) else {
        return Facts {
            // It may be a login to an auth method that this node has not heard of yet.
            reads_credentials: path.contains(AUTH) && path.contains("/login"),
            ..Facts::of(None, operation)
        };
    };
    let inside = trimmed(mount, operation, inside).unwrap_or(inside);
    let table = Table::of(mount);
    let row = table.and_then(|table| table.row(operation, inside).ok());
    Facts {
        is_engine: matches!(table, Some(Table::Engine(_))),
        ..Facts::of(row, operation)
    }
}

/// `path` without its trailing slash, if it has one and the mount's `trim_request_trailing_slashes` applies.
fn trimmed<'p>(mount: &Mount, operation: Operation, path: &'p str) -> Option<&'p str> {
    let applies = mount.config.trim_request_trailing_slashes && operation.has_body();
    path.strip_suffix('/').filter(|_| applies)
}

/// The request with its path [`trimmed`], which is then what policies and audit devices see.
fn trimmed_request(mounts: &MountTable, api: &ApiRequest) -> Option<Box<ApiRequest>> {
    if !api.path.ends_with('/') {
        return None;
    }
    let (mount, inside) = mounts.route(&api.path)?;
    let path = [&mount.path, trimmed(mount, api.operation, inside)?].concat();
    Some(Box::new(ApiRequest {
        path,
        ..api.clone()
    }))
}

/// The request with [`TOKEN_FIELD`] as its token, which is what policies, handlers and audit devices then see. `None` without the field.
fn with_token_from_field(api: &ApiRequest) -> Option<Box<ApiRequest>> {
    let field = api.fields.get(TOKEN_FIELD)?;
    let token = field.as_str().map(encoding::trimmed);
    let token = token.filter(|token| !token.is_empty() && api.operation.has_body());
    let token = token.map(|token| Zeroizing::new(token.to_owned()));
    let others = api.fields.iter().filter(|(name, _)| *name != TOKEN_FIELD);
    let others: Map<String, Value> = others
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    Some(Box::new(ApiRequest {
        token: token.or_else(|| api.token.clone()),
        caller: None,
        fields: Fields::from(others),
        ..api.clone()
    }))
}

/// The mount table that a request is decided on.
pub(super) struct Resolved {
    mounts: Arc<MountTable>,
    /// The request, if its path was trimmed, its token is in a field, or it belongs to the namespace of a token or lease.
    moved: Option<Box<ApiRequest>>,
    on_secondary: bool,
}

/// The table that serves a request.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) mount: &'a Mount,
    pub(super) table: Table,
    /// The path inside the mount.
    pub(super) inside: &'a str,
    /// `None`: the table has no such endpoint, and says so itself.
    pub(super) row: Option<&'static Row>,
}

/// A request whose namespace and endpoint are known.
pub(super) struct Routed<'a> {
    pub(super) node: &'a Arc<dyn LocalNode>,
    pub(super) core: &'a Arc<Core>,
    pub(super) api: &'a ApiRequest,
    pub(super) mode: Mode<'a>,
    pub(super) now_ms: u64,
    pub(super) mounts: &'a MountTable,
    pub(super) namespace: &'a Namespace,
    pub(super) target: Option<Target<'a>>,
    /// The cluster is a DR secondary.
    pub(super) on_secondary: bool,
    /// Also one that this version cannot serve.
    mount: Option<&'a Mount>,
}

/// Reads the mount table, and finds the namespace that the request belongs to.
pub(super) async fn resolve(
    core: &Core,
    api: &ApiRequest,
    on_secondary: bool,
) -> Result<Resolved, ApiError> {
    let mounts = core.mounts().current(core.storage()).await?;
    core.audit().follow(mounts.audit.0, &mounts.audit.1);
    if on_secondary {
        let moved = with_token_from_field(api);
        return Ok(Resolved {
            mounts,
            moved,
            on_secondary,
        });
    }
    let trimmed = trimmed_request(&mounts, api);
    let api = trimmed.as_deref().unwrap_or(api);
    let mut moved = None;
    if !mounts.namespaces.is_empty()
        && let Some((mount, inside)) = mounts.route(&api.path)
        && boundary::may_move(&mounts, mount)
    {
        moved = Box::pin(boundary::moved(core, &mounts, api, (mount, inside))).await?;
    }
    let moved = moved.or(trimmed);
    Ok(Resolved {
        mounts,
        moved,
        on_secondary,
    })
}

impl Resolved {
    /// Finds the endpoint.
    ///
    /// # Errors
    /// `NotLeader` if a follower cannot prepare its command.
    pub(super) fn route<'a>(
        &'a self,
        node: &'a Arc<dyn LocalNode>,
        core: &'a Arc<Core>,
        api: &'a ApiRequest,
        mode: Mode<'a>,
    ) -> Result<Routed<'a>, ApiError> {
        let (mounts, api) = (&*self.mounts, self.moved.as_deref().unwrap_or(api));
        let found = mounts.route(&api.path);
        let namespace = found.map_or_else(
            || mounts.namespace_of(&api.path),
            |(mount, _)| &mount.namespace,
        );
        let found = found.filter(|(mount, _)| !mount.tainted);
        let target = found.and_then(|(mount, inside)| {
            let table = Table::of(mount)?;
            Some(Target {
                mount,
                table,
                inside,
                row: table.row(api.operation, inside).ok(),
            })
        });
        let level = core.storage().feature_level();
        if matches!(mode, Mode::Prepare) && !target.is_some_and(|it| it.runs_on_follower(level)) {
            return Err(ApiError::NotLeader);
        }
        Ok(Routed {
            node,
            core,
            api,
            mode,
            now_ms: node.now_ms(),
            mounts,
            namespace,
            target,
            on_secondary: self.on_secondary,
            mount: found.map(|(mount, _)| &**mount),
        })
    }
}

impl Target<'_> {
    /// Whether everything that its handler reads can be made a condition of the command.
    fn runs_on_follower(self, feature_level: u32) -> bool {
        let Some(row) = self.row.filter(|row| row.runs == Where::Anywhere) else {
            return false;
        };
        match self.table {
            // These handlers read storage outside their transaction. A read has waited for the leader's index before it comes here.
            Table::System(_) => row.only_reads,
            // Every login lists the MFA enforcements.
            Table::Engine(_) if self.mount.is_auth() && row.who == Who::Anybody => {
                feature_level >= Feature::FolderVersions.level()
            }
            Table::Engine(_) => true,
        }
    }
}

impl Routed<'_> {
    /// Who may call the endpoint. A missing one needs the same rights as any other, so that nobody learns which exist.
    pub(super) fn who(&self) -> Who {
        let row = self.target.and_then(|target| target.row);
        row.map_or(Who::Capable, |row| row.who)
    }

    /// Why there is no target.
    pub(super) fn no_target(&self) -> ApiError {
        // Not 404, which clients take for a secret that does not exist.
        let unsupported = self.mount.and_then(|mount| mount.check_supported().err());
        unsupported.unwrap_or_else(|| sys::no_handler(self.namespace.local(&self.api.path)))
    }
}
