//! Identity: entities, groups, their aliases, login MFA, and the user's own account.
//!
//! A URL names an entity or a group by its ID or its name, because policies may grant only one of
//! the two API paths.

mod account;
mod aliases;
mod details;
mod directory;
mod editor;
mod entities;
mod groups;
mod merge;
mod mfa;
mod mfa_enforcements;
mod mfa_enrollment;
mod mfa_methods;
mod record;

use super::task::TaskRequest;
use crate::request::page_result::PageResult;

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    match task.section.as_str() {
        "entities" => Box::pin(entities::serve(task)).await,
        "groups" => Box::pin(groups::serve(task)).await,
        "mfa" => Box::pin(mfa::serve(task)).await,
        "mfa-methods" => Box::pin(mfa_methods::serve(task)).await,
        "mfa-enforcements" => Box::pin(mfa_enforcements::serve(task)).await,
        "account" => Box::pin(account::serve(task)).await,
        _ => Err(task.not_found()),
    }
}
