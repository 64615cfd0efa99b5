//! Maps a mount to the table of endpoints that serves it.

use strongroom_kit::{Endpoints, Operation, RequestFields, Row, equivalent::AddedEndpointRequest};

use super::Sys;
use crate::{message::error::ApiError, state::mounts::Mount};

/// What answers for a mount.
#[derive(Clone, Copy)]
pub(crate) enum MountEndpoints {
    /// It works on the server itself.
    System(&'static Endpoints<Sys>),
    /// It works on its own data.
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

    /// What there is to know about an endpoint.
    pub(crate) fn row(self, operation: Operation, path: &str) -> Result<&'static Row, ApiError> {
        match self {
            Self::System(table) => table.row(operation, path),
            Self::Engine(table) => table.row(operation, path),
        }
    }

    /// See [`Endpoints::added`].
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

    /// All of its rows.
    pub(crate) fn rows(self) -> Box<dyn Iterator<Item = &'static Row>> {
        match self {
            Self::System(table) => Box::new(table.rows()),
            Self::Engine(table) => Box::new(table.rows()),
        }
    }

    /// The type's name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::System(table) => table.name,
            Self::Engine(table) => table.name,
        }
    }
}
