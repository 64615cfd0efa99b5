//! Lets `strongroom operator import` store what no endpoint can, without calling AWS.

use strongroom_external::import::parse_fields;
use strongroom_kit::{Cx, Failure, RequestFields};

pub use super::static_roles::{ImportedStaticRole, import_static_role as static_role};
use super::{
    origin::ImportedAwsOrigin,
    roles::{self, AwsEngineRole},
};

/// Stores the fields of `roles/{name}`. A legacy role issues users only at `creds/`, and sessions
/// only at `sts/`.
pub fn role(
    cx: Cx<'_>,
    name: &str,
    fields: &RequestFields,
    is_legacy: bool,
) -> Result<(), Failure> {
    let mut role: AwsEngineRole = parse_fields(fields)?;
    role.is_legacy = is_legacy;
    roles::store(cx, name, role)
}

/// Records that the imported leases and static roles belong to the stored configuration.
pub fn origin(cx: Cx<'_>) -> Result<(), Failure> {
    cx.store.put("", &ImportedAwsOrigin::default())
}
