//! `database`: users of databases that live as long as a lease, and passwords of others that change by themselves.
//!
//! Each part uses only those below it.
//!
//! | file | |
//! |---|---|
//! | `static_roles.rs` | passwords of users that are there anyway |
//! | `roles.rs` | users for a time |
//! | `connections.rs` | databases, as operators configure them; their own user's password |
//! | `drivers/` | the list of drivers and their open connections; a file for each driver; `pool.rs` and `tls.rs`, which they share |
//! | `server.rs` | the trait that a driver implements |
//! | `records/` | what is stored |
//! | `statements.rs` | operators' statements |
//!
//! Invariants
//! - Before something is changed in a database, what will be changed is stored. After a crash the leader undoes the change, or finishes it.
//! - Revoking a user succeeds when there is none, and not before.
//! - Passwords lie behind the HSM's layer, whatever the mount was made with, and stand in no error text and no log.
//! - No call waits for a database for longer than [`ELSEWHERE`](strongroom_kit::lease::ELSEWHERE), and no more connections are open than was
//!   allowed.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic
    )
)]

mod connections;
mod drivers;
mod records;
mod roles;
mod server;
mod statements;
mod static_roles;
pub mod testing;
#[cfg(test)]
mod tests;

use std::{sync::LazyLock, time::Duration};

use strongroom_kit::{
    Cx, Endpoints, Failure, Where, delete, exists, list, names, read, remove, write,
};

use records::{connection::Connection, kind::Kind, role::Role, static_role::StaticRole};

/// How often it is looked whether a password is to be changed.
const ROUND: Duration = Duration::from_secs(5);

static TABLE: LazyLock<Endpoints> = LazyLock::new(endpoints);

/// The table for a mount of type `kind`, if it is this one.
#[must_use]
pub fn table(kind: &str) -> Option<&'static Endpoints> {
    (kind == "database").then_some(&*TABLE)
}

/// Names of the kinds of databases, as operators write them.
#[must_use]
pub fn plugins() -> Vec<&'static str> {
    Kind::ALL.iter().map(|(name, _)| *name).collect()
}

#[rustfmt::skip]
fn endpoints() -> Endpoints {
    use Where::Leader;
    Endpoints::new("database", "Users of databases, for a time", [
        list  ("config",              names::<Connection>,  "Names of all databases"),
        read  ("config/{name}",       connections::show,    "How a database is reached"),
        write ("config/{name}",       connections::change,  "Says how a database is reached, and tries it").creates_unless(exists::<Connection>).runs(Leader),
        delete("config/{name}",       connections::forget,  "Forgets a database; what was made there stays until it is reached again"),
        write ("reset/{name}",        connections::reset,   "Closes all connections to a database, and opens new ones").runs(Leader),
        write ("rotate-root/{name}",  connections::rotate,  "Changes the password that the server itself uses there; nobody knows it from then on").runs(Leader),
        list  ("roles",               names::<Role>,        "Names of all roles"),
        read  ("roles/{name}",        roles::show,          "A role"),
        write ("roles/{name}",        roles::change,        "Makes or changes a role: what users are like").creates_unless(exists::<Role>),
        delete("roles/{name}",        remove::<Role>,       "Deletes a role; its users live on until their leases end"),
        read  ("creds/{name}",        roles::give_out,      "Makes a user").makes(),
        list  ("static-roles",        names::<StaticRole>,  "Names of all static roles"),
        read  ("static-roles/{name}", static_roles::show,   "A static role"),
        write ("static-roles/{name}", static_roles::change, "Takes over the password of a user, or changes how that is done").creates_unless(exists::<StaticRole>).runs(Leader),
        delete("static-roles/{name}", static_roles::forget, "Leaves a user alone from now on"),
        read  ("static-creds/{name}", static_roles::creds,  "The password of a user"),
        write ("rotate-role/{name}",  static_roles::rotate, "Changes the password of a user now").runs(Leader),
    ])
    .revokes_by(roles::revoke)
    .renews_leases_by(roles::renew)
    .regularly(ROUND, regularly)
}

/// Changes passwords whose time has come, and finishes what was cut off.
async fn regularly(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    connections::finish_rotations(cx).await?;
    static_roles::rotate_due(cx).await
}
