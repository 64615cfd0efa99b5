//! Functions with which `strongroom operator import` builds its [`ImportItem`]s. Nothing here needs
//! a cluster, and no request uses it.

pub mod layout;
pub mod settings;

use strongroom_kit::Endpoints;

pub use crate::operations::import::steps::{
    credentials::*,
    item::{AuditDevice, ImportItem, ImportedRow},
};
use crate::state::mounts::Mount;

/// The secrets engine or auth method of `mount`; `None` for `auth/token/` and types that do not
/// exist here. For `sys/`, the endpoints that need only its storage.
#[must_use]
pub fn engine(mount: &Mount) -> Option<&'static Endpoints> {
    if mount.kind == "system" {
        return Some(&*settings::ENDPOINTS);
    }
    mount.engine()
}

/// `mount` as its engine sees it.
#[must_use]
pub fn facts(mount: &Mount) -> strongroom_kit::RequestMount<'_> {
    mount.to_engine_view()
}

mod token_roles;
pub use self::token_roles::token_role;
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::import::*;
