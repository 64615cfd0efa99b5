//! The library: sets of service accounts, each lent to one borrower at a time.
//!
//! Invariants
//! - A check-out changes the password only if it may not work, or if a restore or a DR promotion
//!   may have undone an earlier check-out.
//! - A password is returned only with a lease, and the account is lent again only after that
//!   password was replaced.
//! - No one depends on the password of an interrupted change, so a retry generates another.

mod accounts;
mod check_outs;
mod import;
mod lost_check_outs;
mod sets;

use strongroom_kit::{
    Endpoint,
    Placement::Leader,
    table::{delete, list, read, write},
};

pub use self::import::{ImportedCheckOut, ImportedLibraryAccount, ImportedLibrarySet, import_set};
pub(super) use self::{
    accounts::LibraryRotator,
    check_outs::{renew, revoke},
};
use self::{
    check_outs::{CheckInResponse, CheckOutResponse},
    sets::LibrarySet,
};
use super::names;

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        list  ("library/{*name}",                 names::list::<LibrarySet>,  "Lists sets of service accounts"),
        read  ("library/{*name}",                 sets::read_set,             "Reads a set of service accounts"),
        write ("library/{*name}",                 sets::write_set,            "Creates or updates a set of service accounts, and rotates the passwords of added accounts").existence_check(names::exists::<LibrarySet>).runs_on(Leader).changes_external_system(),
        delete("library/{*name}",                 sets::delete_set,           "Deletes a set whose service accounts are all checked in").runs_on(Leader).atomic(),
        read  ("library/{*name}/status",          check_outs::read_status,    "Reads which service accounts of a set are available"),
        write ("library/{*name}/check-out",       check_outs::check_out,      "Checks out an available service account").response_schema::<CheckOutResponse>().runs_on(Leader).changes_external_system(),
        write ("library/{*name}/check-in",        check_outs::check_in,       "Checks in the caller's service accounts, and rotates their passwords").response_schema::<CheckInResponse>().runs_on(Leader).changes_external_system(),
        write ("library/manage/{*name}/check-in", check_outs::force_check_in, "Checks in any borrower's service accounts; a named account is rotated even if it is available").response_schema::<CheckInResponse>().runs_on(Leader).changes_external_system(),
    ]
}

#[cfg(test)]
mod tests;
