//! Disaster recovery: the status of DR replication, and the operations that change it.

mod action;
mod primary;
mod secondary;
mod status;

pub(super) use self::primary::state;
pub(crate) use self::{
    primary::{change, show},
    secondary::{change as change_secondary, show as show_secondary},
};

pub(super) const TITLE: &str = "Disaster recovery";
/// The heading and text that replace the status on a listener with
/// `disable_replication_status_endpoints`.
const WITHHELD: (&str, &str) = (
    "This listener does not show the replication status",
    "It has the setting disable_replication_status_endpoints. Open the console on another \
     listener, or use the CLI to change replication.",
);
/// The URL of the page for users who are logged in.
pub(super) const ADDRESS: &str = "/ui/cluster/replication";
/// The URL of the page of a secondary, which needs no login.
pub(crate) const SECONDARY_ADDRESS: &str = "/ui/replication";
