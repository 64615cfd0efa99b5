//! Everything before and around a session: setup, unsealing, login and logout.

pub(crate) mod elsewhere;
mod enter;
mod factor;
mod form;
pub(crate) mod logout;
mod sealed;
pub(crate) mod setup;
pub(crate) mod unseal;
pub(crate) mod welcome;
