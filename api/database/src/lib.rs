//! The `database` secrets engine: dynamic database users that last as long as a lease, and password
//! rotation for existing users.
//!
//! Each file or folder uses only those below it.
//!
//! | file | |
//! |---|---|
//! | `table.rs` | the endpoints and the periodic task |
//! | `import.rs` | the records of another server, for `strongroom operator import` |
//! | `static_roles.rs` | static roles, which manage the passwords of existing users |
//! | `rotation.rs` | password rotation for static roles |
//! | `roles.rs` | dynamic roles and their leased users |
//! | `plugin_users.rs` | dynamic users of an external plugin |
//! | `connections.rs` | database connections |
//! | `plugin_connections.rs` | selects and configures a connection's external plugin |
//! | `root_rotation.rs` | rotation of the root password: that of the connection's own user |
//! | `login.rs` | keeps a wrong password from locking the connection's user |
//! | `locks.rs` | locks for the creation of users |
//! | `drivers/` | the list of drivers and their open connections; a module for each driver, and one for all external plugins; `pool.rs` and `tls.rs`, which they share |
//! | `credentials.rs` | generates passwords and RSA keys |
//! | `details.rs` | connection details, as clients and plugins see them |
//! | `driver_api.rs` | the trait that a driver implements, and its errors |
//! | `records/` | the stored records |
//! | `statements.rs` | splits SQL statements and fills in their placeholders; `statements/scanner.rs` tracks their quotes and comments |
//!
//! Invariants
//! - A provisional lease for a new user, or the pending password of a rotation, is stored before
//!   the database is changed. After a crash the leader revokes the user, or finishes the rotation.
//!   The exceptions are creation statements for a user that already exists, and a plugin's users.
//! - A driver's default revocation succeeds only once it has dropped the user or found none. A
//!   role's own `revocation_statements` succeed if the database accepts them. A failed creation
//!   never revokes a user that is known to have existed.
//! - Passwords are seal-wrapped regardless of the mount's options, unless `disable_sealwrap`
//!   suspends seal wrap. They are not logged, and the SQL drivers redact a new password that a
//!   database's error quotes verbatim.
//! - No call waits for a database for longer than
//!   [`EXTERNAL_CALL_TIMEOUT`](strongroom_kit::lease::EXTERNAL_CALL_TIMEOUT).
//!   `max_open_connections` limits the pool of each driver; verifying a configuration or a pending
//!   root password opens a connection outside that pool, and so does `login.rs`.

mod compat;
mod connections;
mod credentials;
mod details;
mod driver_api;
mod drivers;
pub mod import;
mod locks;
mod login;
mod plugin_connections;
mod plugin_users;
mod records;
mod roles;
mod root_rotation;
mod rotation;
mod statements;
mod static_roles;
mod table;
pub mod testing;
#[cfg(test)]
mod tests;

pub use self::{
    plugin_connections::count_plugin_connections,
    table::{plugins, table},
};
