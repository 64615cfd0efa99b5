//! Control groups: the inbox, and the forms that request, approve, complete and withdraw.
//!
//! Invariants
//! - Only the "Request approval" button stores a request. Any other call that needs approval fails,
//!   so no page mistakes a waiting request for its result.
//! - An approver sees neither the wrapping token nor the result.

mod actions;
mod inbox;
mod wrapping_tokens;

pub(crate) use self::{actions::submit_action, inbox::show_inbox};
