//! The leader's background work. What is left to do is stored, so the next leader continues it.

mod backoff;
mod import_reminder;
mod namespace_removal;
mod poll;
pub(crate) mod rewrap;
pub mod seal_wrap;
mod step;
pub(crate) mod sweep;
mod token_cleanup;
mod ttl_extension;
mod workers;
mod wrapped_responses;
