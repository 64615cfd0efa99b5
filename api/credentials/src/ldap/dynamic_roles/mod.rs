//! Dynamic roles: LDIF templates that create a user for each request, and delete it with its lease.
//!
//! Invariants
//! - A provisional lease is committed before the first change, to undo an interrupted creation.
//! - An entry or value that exists is never added again: undoing that attempt would delete it.
//! - The password is not stored, not even in the lease.
//! - A name cannot add a line to the LDIF, or a component to a DN (`template.rs`).

mod creation;
mod ldif;
mod revocation;
mod role;
mod rollback;
mod template;
#[cfg(test)]
mod tests;

use strongroom_kit::{Endpoint, delete, list, read, write};

pub(super) use self::{
    creation::renew,
    revocation::{cleanup_changes, revoke},
    role::LdapDynamicRole,
};
use super::names;

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        list  ("role/{*name}",  names::list::<LdapDynamicRole>, "Lists dynamic roles"),
        read  ("role/{*name}",  role::read_role,                "Reads a dynamic role"),
        write ("role/{*name}",  role::write_role,               "Creates or updates a dynamic role").existence_check(names::exists::<LdapDynamicRole>),
        delete("role/{*name}",  role::delete_role,              "Deletes a dynamic role; its users remain until their leases expire or are revoked"),
        read  ("creds/{+name}", creation::issue_credentials,    "Generates dynamic credentials by applying the role's `creation_ldif`").issues_credentials().changes_external_system().response_schema::<creation::LdapUserResponse>(),
    ]
}
