//! Maps a mount to the table of endpoints that serves it.

use strongroom_kit::{Endpoints, Operation, RequestFields, Row, equivalent::AddedEndpointRequest};

use super::Sys;
use crate::{message::error::ApiError, state::mounts::Mount};

/// The endpoint table that serves a mount.
#[derive(Clone, Copy)]
pub(crate) enum MountEndpoints {
    /// Endpoints that operate on the server itself.
    System(&'static Endpoints<Sys>),
    /// Endpoints that operate on the mount's own data.
    Engine(&'static Endpoints),
}

impl MountEndpoints {
    /// The table of `mount`; `None` if this version does not support it.
    pub(crate) fn for_mount(mount: &Mount) -> Option<Self> {
        let system = match mount.kind.as_str() {
            "system" if mount.namespace.is_root() => &super::TABLE,
            "system" => &super::NAMESPACE_TABLE,
            "token" => &super::token::TABLE,
            _ => return mount.engine().map(Self::Engine),
        };
        mount.is_supported().then(|| Self::System(system))
    }

    /// Like [`MountEndpoints::for_mount`]. For an external plugin, the table depends on what the
    /// plugin requires for `path`.
    pub(crate) fn for_path(mount: &Mount, path: &str) -> Option<Self> {
        let Some(plugin) = mount.plugin() else {
            return Self::for_mount(mount);
        };
        let table = strongroom_plugins::backend::endpoints(plugin.auth_requirement(path));
        Some(Self::Engine(table))
    }

    /// The declaration of the endpoint for an operation on a path.
    pub(crate) fn row(self, operation: Operation, path: &str) -> Result<&'static Row, ApiError> {
        match self {
            Self::System(table) => table.row(operation, path),
            Self::Engine(table) => table.row(operation, path),
        }
    }

    /// For an *added* endpoint, one that Vault lacks: the equivalent Vault requests, for the policy
    /// check. See [`Endpoints::resolve_equivalents`].
    pub(crate) fn vault_equivalents(
        self,
        operation: Operation,
        path: &str,
        fields: Option<&RequestFields>,
    ) -> Option<AddedEndpointRequest> {
        match self {
            Self::System(table) => table.resolve_equivalents(operation, path, fields),
            Self::Engine(table) => table.resolve_equivalents(operation, path, fields),
        }
    }

    /// The declarations of all endpoints.
    pub(crate) fn rows(self) -> Box<dyn Iterator<Item = &'static Row>> {
        match self {
            Self::System(table) => Box::new(table.rows()),
            Self::Engine(table) => Box::new(table.rows()),
        }
    }

    /// The name of the mount type.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::System(table) => table.name,
            Self::Engine(table) => table.name,
        }
    }
}
