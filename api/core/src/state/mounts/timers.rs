//! A mount's request timers, `vault.route.OPERATION.MOUNT`.
//!
//! Invariants
//! - Only the mount holds the timers' `Histogram` handles, and the node's metrics recorder drops a
//!   `vault.route` series once no handle refers to it. So the series disappear with the mount.
//! - A timer is registered at its first use. After that, recording neither locks nor allocates.

use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

use metrics::{Histogram, histogram};
use strongroom_kit::Operation;

use super::Mount;

/// The prefix of the names of route timers. The operation and the mount's path follow, separated by
/// a dot.
pub const ROUTE_METRICS: &str = "vault.route.";

/// One timer for each of Vault's operations, shared by all clones of a [`Mount`].
#[derive(Clone, Default)]
pub(super) struct RouteTimers(Arc<[OnceLock<Histogram>; 6]>);

/// Timers do not take part in the comparison of mounts.
impl PartialEq for RouteTimers {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for RouteTimers {}

impl fmt::Debug for RouteTimers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RouteTimers")
    }
}

impl Mount {
    /// Records the duration of a request. `creates` is true for a write that is known to create its
    /// target.
    pub(crate) fn record_request(&self, operation: Operation, creates: bool, duration: Duration) {
        let [create, read, update, patch, delete, list] = &*self.timers.0;
        let (timer, operation) = match operation {
            Operation::Write if creates => (create, "create"),
            Operation::Write => (update, "update"),
            Operation::Read => (read, "read"),
            Operation::Patch => (patch, "patch"),
            Operation::Delete => (delete, "delete"),
            Operation::List => (list, "list"),
        };
        let register = || {
            let mount = self.path.replace('/', "-");
            histogram!(format!("{ROUTE_METRICS}{operation}.{mount}"))
        };
        timer.get_or_init(register).record(duration.as_secs_f64());
    }

    /// Takes over the timers of this mount's `previous` entry, unless the mount's path has changed.
    pub(super) fn inherit_timers(&mut self, previous: &Self) {
        if previous.path == self.path {
            self.timers = previous.timers.clone();
        }
    }
}
