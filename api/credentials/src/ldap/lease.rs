//! What the engine stores with a lease.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Lease};

use super::{check_out_lease::LdapCheckOutLease, user_lease::LdapUserLease};

/// Exactly one field is set. It is not an enum, because a handler's parameters must be a struct.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(super) struct LdapLease {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) user: Option<LdapUserLease>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) check_out: Option<LdapCheckOutLease>,
}

pub(super) fn for_user(user: LdapUserLease) -> Result<Lease, Failure> {
    Lease::new(&LdapLease {
        user: Some(user),
        check_out: None,
    })
}

pub(super) fn for_check_out(check_out: LdapCheckOutLease) -> Result<Lease, Failure> {
    Lease::new(&LdapLease {
        user: None,
        check_out: Some(check_out),
    })
}

pub(super) fn malformed() -> Failure {
    Failure::Internal("an LDAP lease must name either a user or a check-out".to_owned())
}
