//! The console as a client of the API: the trait `ConsoleApi`, functions that call it, and the
//! session cookie. Nothing here renders HTML.

pub(crate) mod api;
pub(crate) mod calls;
pub(crate) mod controlled_call;
pub(crate) mod known_error;
pub(crate) mod replication;
pub(crate) mod session;
pub(crate) mod session_lifecycle;
