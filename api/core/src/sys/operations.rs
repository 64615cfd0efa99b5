//! All that the core knows of the features in `operations/`.

use strongroom_kit::{Endpoint, Failure, RequestFields, Response};

use super::{Sys, node::NodeSnapshots};
use crate::message::upload::UploadBody;

/// The entry points of backup, restore, import and the other operations. `operations/` implements
/// this for [`Sys`], so the core can route requests there without using any of its items.
pub(crate) trait Operations {
    /// The endpoints that every namespace has.
    fn namespace_endpoints() -> Vec<Endpoint<Sys>>;

    /// The endpoints that only the root namespace has.
    fn root_endpoints() -> Vec<Endpoint<Sys>>;

    /// Restores a snapshot on a node that belongs to no cluster.
    async fn create_cluster(
        node: &dyn NodeSnapshots,
        path: &str,
        query: &RequestFields,
        upload: &UploadBody,
    ) -> Result<Response, Failure>;
}
