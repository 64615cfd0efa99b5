//! `database`: users of databases that live as long as a lease, and passwords of others that change by themselves.
//!
//! Each part uses only those below it.
//!
//! | file | |
//! |---|---|
//! | `table.rs` | the endpoints and the periodic job |
//! | `import.rs` | the records of another server, for `strongroom operator import` |
//! | `static_roles.rs` | passwords of users that are there anyway |
//! | `rotation.rs` | rotates them |
//! | `roles.rs` | users for a time |
//! | `connections.rs` | databases, as operators configure them; their own user's password |
//! | `details.rs` | the `connection_details` of a response |
//! | `locks.rs` | locks for users and static roles |
//! | `drivers/` | the list of drivers and their open connections; a module for each driver; `pool.rs` and `tls.rs`, which they share |
//! | `server.rs` | the trait that a driver implements |
//! | `records/` | what is stored |
//! | `schedule.rs` | cron schedules |
//! | `statements.rs` | operators' statements |
//!
//! Invariants
//! - Before something is changed in a database, what will be changed is stored. After a crash the leader undoes the change, or finishes it.
//! - Revoking a user succeeds when there is none, and not before. A failed creation never revokes a user that is known to have existed.
//! - Passwords lie behind the HSM's layer, whatever the mount was made with, and stand in no error text and no log.
//! - No call waits for a database for longer than [`EXTERNAL_CALL_TIMEOUT`](strongroom_kit::lease::EXTERNAL_CALL_TIMEOUT), and no more connections are open than was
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

mod compat;
mod connections;
mod details;
mod drivers;
pub mod import;
mod locks;
mod records;
mod roles;
mod rotation;
mod schedule;
mod server;
mod statements;
mod static_roles;
mod table;
pub mod testing;
#[cfg(test)]
mod tests;

pub use self::table::{plugins, table};
