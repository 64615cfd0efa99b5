//! The `database` secrets engine: dynamic database users that last as long as a lease, and password rotation for existing users.
//!
//! Each part uses only those below it.
//!
//! | file | |
//! |---|---|
//! | `table.rs` | the endpoints and the periodic task |
//! | `import.rs` | the records of another server, for `strongroom operator import` |
//! | `static_roles.rs` | static roles, which manage the passwords of existing users |
//! | `rotation.rs` | password rotation for static roles |
//! | `roles.rs` | dynamic roles and their leased users |
//! | `connections.rs` | database connections and root password rotation |
//! | `details.rs` | the `connection_details` of a response |
//! | `locks.rs` | locks for users and static roles |
//! | `drivers/` | the list of drivers and their open connections; a module for each driver; `pool.rs` and `tls.rs`, which they share |
//! | `server.rs` | the trait that a driver implements |
//! | `records/` | the stored records |
//! | `schedule.rs` | cron schedules |
//! | `statements.rs` | splits SQL statements and fills in their placeholders; `statements/scanner.rs` tracks their quotes and comments |
//!
//! Invariants
//! - The intent to change a database is stored before the change is made. After a crash the leader undoes the change, or finishes it.
//! - Revoking a user succeeds only once the user no longer exists. A failed creation never revokes a user that is known to have existed.
//! - Passwords are seal-wrapped regardless of the mount's options, and appear in no error message or log.
//! - No call waits for a database for longer than [`EXTERNAL_CALL_TIMEOUT`](strongroom_kit::lease::EXTERNAL_CALL_TIMEOUT), and the number of open connections stays within the configured limit.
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
