//! Determines which mount has produced a response, and so which encryption layer its stored copies
//! get.
//!
//! `effects` are what the handler passes to the commit stage, such as an issued token.

use super::handle::Execution;
use crate::{
    message::error::ApiError,
    state::response_wrapping::{self, ResponseOrigin},
    storage::Layer,
    sys::HandlerEffects,
};

impl Execution<'_> {
    /// The origin of the response: the request's mount, unless that only returns another mount's
    /// response, as in an unwrap.
    pub(super) async fn response_origin(
        &self,
        effects: &mut HandlerEffects,
    ) -> Result<ResponseOrigin, ApiError> {
        let mount = self.target.mount;
        let mounts = self.routed.mounts;
        if let Some(origin) = effects.response_origin.take() {
            return Ok(origin);
        }
        if mount.kind == "cubbyhole"
            && let Some(caller) = self.caller
            && response_wrapping::is_wrapping_token(&caller.cached_token.entry)
        {
            let entry = &caller.cached_token.entry;
            let path = response_wrapping::response_path(self.storage, mount, entry);
            return Ok(Box::pin(ResponseOrigin::for_wrapped_response(
                self.storage,
                mounts,
                entry,
                &path,
            ))
            .await?);
        }

        let origin_mount = match effects.issued_token.as_ref().map(|issued| &issued.entry) {
            // The token store has no seal wrap, but a root token needs it, so its response counts
            // as one of `sys/`, which is seal-wrapped.
            Some(entry) if entry.is_root() => mounts.route("sys/"),
            // A login that is completed at `sys/mfa/validate` originates from its auth method.
            Some(entry) if mount.kind == "system" => mounts.route(&entry.path),
            Some(_) | None => None,
        };
        Ok(match origin_mount {
            Some((origin_mount, _)) => ResponseOrigin::from_mount(origin_mount),
            None => ResponseOrigin::from_mount(mount),
        })
    }

    /// The layer of the response that is stored for a retry. The frequent writes that return only
    /// metadata need no HSM call for it, because that metadata is itself stored without seal wrap.
    /// `is_response_wrapped` means that the response holds a wrapping token.
    pub(super) fn replay_layer(&self, origin: &ResponseOrigin, is_response_wrapped: bool) -> Layer {
        let is_metadata = match self.target.mount.kind.as_str() {
            "kv" | "generic" => self.routed.request.operation.is_write(),
            // The renewal of a plugin's secret has that plugin's mount as its origin.
            "system" => {
                self.target.relative_path.starts_with("leases/")
                    && origin.mount_uuid == self.target.mount.uuid
            }
            _ => false,
        };
        if is_metadata && !is_response_wrapped {
            Layer::Barrier
        } else {
            origin.layer
        }
    }
}
