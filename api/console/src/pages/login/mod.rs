//! Everything before and around a session: setup, unsealing, login and logout.

mod complete;
mod form;
pub(crate) mod handlers;
pub(crate) mod logout;
mod mfa;
pub(crate) mod oidc;
mod sealed;
pub(crate) mod setup;
pub(crate) mod unseal;
