//! Which mount has produced a response, and so which layer its stored copies get.

use super::handle::Execution;
use crate::{
    message::error::ApiError,
    state::wrapped::{self, Origin},
    storage::Layer,
    sys::Made,
};

impl Execution<'_> {
    /// The request's mount, unless that only passes on the response of another.
    pub(super) async fn origin(&self, made: &mut Made) -> Result<Origin, ApiError> {
        let (mount, mounts) = (self.target.mount, self.routed.mounts);
        if let Some(origin) = made.origin.take() {
            return Ok(origin);
        }
        if mount.kind == "cubbyhole"
            && let Some(caller) = self.caller
            && wrapped::is_wrapping_token(&caller.known.entry)
        {
            let entry = &caller.known.entry;
            let path = wrapped::path(self.storage, mount, entry);
            return Ok(Box::pin(Origin::of_wrapped(self.storage, mounts, entry, &path)).await?);
        }
        let other = match made.issued.as_ref().map(|issued| &issued.entry) {
            // The token store has no seal wrap, but root tokens always do.
            Some(entry) if entry.is_root() => mounts.route("sys/"),
            // The login that has waited for MFA.
            Some(entry) if mount.kind == "system" => mounts.route(&entry.path),
            Some(_) | None => None,
        };
        Ok(match other {
            Some((other, _)) => Origin::of(other),
            None => Origin::of(mount),
        })
    }

    /// The layer of the response that is stored for a retry. The frequent writes that return only metadata, which is itself stored
    /// under the barrier alone, need no HSM call for it.
    pub(super) fn replay_layer(&self, origin: &Origin, is_wrapped: bool) -> Layer {
        let is_metadata = match self.target.mount.kind.as_str() {
            "kv" | "generic" => self.routed.api.operation.is_write(),
            "system" => self.target.inside.starts_with("leases/"),
            _ => false,
        };
        if is_metadata && !is_wrapped {
            Layer::Barrier
        } else {
            origin.layer
        }
    }
}
