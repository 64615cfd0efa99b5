//! The SSH engine: its CA, its roles, and the certificates and one-time passwords that they issue.

mod ca;
mod roles;
mod sign;

use super::task::TaskRequest;
use crate::request::page_result::PageResult;

pub(super) async fn serve(task: &TaskRequest) -> PageResult {
    match (task.section.as_str(), task.item_action()) {
        ("ca", None) => ca::serve(task).await,
        ("roles", Some("sign")) => sign::serve(task).await,
        ("roles", _) => roles::serve(task).await,
        _ => Err(task.not_found()),
    }
}
