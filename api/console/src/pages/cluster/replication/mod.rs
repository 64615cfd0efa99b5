//! Disaster recovery: the status of DR replication, and the operations that change it.

mod action;
mod primary;
mod secondary;
mod status;

pub(super) use self::primary::render_live_region;
pub(crate) use self::{
    primary::{show_primary, submit_primary},
    secondary::{show_secondary, submit_secondary},
};

pub(super) const TITLE: &str = "Disaster recovery";
/// The heading and text that replace the status on a listener with
/// `disable_replication_status_endpoints`.
const STATUS_DISABLED_TITLE: &str = "This listener does not show the replication status";
const STATUS_DISABLED_TEXT: &str = "It has the setting disable_replication_status_endpoints. Open \
    the console on another listener, or use the CLI to change replication.";
/// The URL of the page for users who are logged in.
pub(super) const PRIMARY_PAGE_URL: &str = "/ui/cluster/replication";
/// The URL of the page of a secondary, which needs no login.
pub(crate) const SECONDARY_PAGE_URL: &str = "/ui/replication";
