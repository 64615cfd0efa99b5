//! The table of endpoints for each type of mount.

use std::sync::LazyLock;

use strongroom_kit::Endpoints;

use crate::{approle, aws, azure, cert, gcp, github, jwt, kubernetes, ldap, userpass};

static TABLES: LazyLock<[Endpoints; 11]> = LazyLock::new(|| {
    [
        approle::endpoints(),
        aws::endpoints(),
        azure::endpoints(),
        cert::endpoints(),
        gcp::endpoints(),
        github::endpoints(),
        jwt::endpoints("jwt", "Authenticates applications with a signed JWT"),
        jwt::endpoints("oidc", "Authenticates users through an OIDC provider"),
        kubernetes::endpoints(),
        ldap::endpoints(),
        userpass::endpoints(),
    ]
});

/// The endpoints of the auth method with this mount type, or `None` if there is none.
#[must_use]
pub fn table(mount_type: &str) -> Option<&'static Endpoints> {
    TABLES.iter().find(|table| table.name == mount_type)
}

/// The mount types of all auth methods in this crate.
pub fn kinds() -> impl Iterator<Item = &'static str> {
    TABLES.iter().map(|table| table.name)
}
