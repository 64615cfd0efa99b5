//! The settings, destinations and status of scheduled snapshots and of continuous backup. The
//! leader writes them, in `node/server/src/backup/`.

mod backup_series;
pub mod continuous;
pub mod destination;
mod locations;
pub mod snapshot_auto;
pub(super) mod snapshot_location_endpoints;
pub mod snapshot_locations;
pub mod snapshot_runs;
