//! What operators do with a cluster, in one folder for each feature.
//!
//! Invariant: the rest of the crate uses nothing here. Requests arrive through the pipeline, which
//! knows only the [`Operations`] trait, and the server calls what `lib.rs` re-exports.

pub(crate) mod backup;
mod check;
pub(crate) mod diagnostics;
pub(crate) mod import;
mod keys;
mod members;
mod replication;
pub(crate) mod restore;
mod who_can;

use strongroom_kit::{Endpoint, Failure, RequestFields, Response};

use crate::{
    message::upload::UploadBody,
    sys::{Operations, Sys, node::NodeSnapshots},
};

impl Operations for Sys {
    fn namespace_endpoints() -> Vec<Endpoint<Sys>> {
        let parts = [
            import::migration_journal::endpoints(),
            diagnostics::counters::counter_endpoints(),
            who_can::endpoints(),
        ];
        parts.into_iter().flatten().collect()
    }

    fn root_endpoints() -> Vec<Endpoint<Sys>> {
        let parts = [
            members::status::endpoints(),
            check::endpoints(),
            members::membership::endpoints(),
            members::feature_level::endpoints(),
            import::endpoints::endpoints(),
            members::verify::endpoints(),
            members::nodes::endpoints(),
            members::seal_member::endpoints(),
            replication::endpoints(),
            backup::snapshot_auto::endpoints(),
            backup::snapshot_runs::endpoints(),
            backup::snapshot_location_endpoints::endpoints(),
            backup::continuous::endpoints(),
            diagnostics::counters::endpoints(),
            diagnostics::host::endpoints(),
            diagnostics::loggers::endpoints(),
            diagnostics::stubs::endpoints(),
            diagnostics::configuration::endpoints(),
            keys::report::endpoints(),
            keys::rotate::endpoints(),
            keys::seal_keys::endpoints(),
            restore::snapshot::endpoints(),
            restore::snapshot_load::endpoints(),
            restore::mount_recovery::endpoints(),
        ];
        parts.into_iter().flatten().collect()
    }

    async fn create_cluster(
        node: &dyn NodeSnapshots,
        path: &str,
        query: &RequestFields,
        upload: &UploadBody,
    ) -> Result<Response, Failure> {
        restore::snapshot::create_cluster(node, path, query, upload).await
    }
}
