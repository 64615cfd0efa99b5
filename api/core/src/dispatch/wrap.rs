//! Response wrapping.

use serde::Deserialize;
use strongroom_kit::{Answer, Envelope};

use super::handle::Execution;
use crate::{
    message::{
        error::ApiError,
        response::{self, Wrapped},
    },
    state::{
        token,
        wrapped::{self, Origin},
    },
    storage::Batch,
    sys::{self, Made},
};

impl Execution<'_> {
    /// Wraps the answer, if that is wanted and there is something in it.
    pub(super) fn wrap_answer(
        &self,
        answer: &Answer,
        origin: &Origin,
        made: &mut Made,
        batch: &mut Batch,
    ) -> Result<Option<Wrapped>, ApiError> {
        if let Some(wrap_info) = made.wrap_info.take() {
            return Ok(Some(*wrap_info));
        }
        if let Some(again) = made.rewrapped.take() {
            let wrapped = self.wrap(&again.answer, origin, &again.path, again.ttl, "", batch)?;
            return Ok(Some(wrapped));
        }
        let Some(ttl) = self
            .routed
            .api
            .wrap_ttl
            .filter(|_| answer.data.is_some() || answer.auth.is_some())
        else {
            return Ok(None);
        };
        if matches!(answer.envelope, Envelope::Raw(_)) {
            return Err(ApiError::bad("this response cannot be wrapped"));
        }
        let inside = response::Answer::of(answer, &self.routed.api.request_id.to_string())?;
        let accessor = match (&made.issued, &answer.data) {
            (Some(issued), _) => issued.entry.accessor.clone(),
            (None, Some(data)) if self.target.mount.kind == "approle" => secret_id_accessor(data),
            (None, _) => String::new(),
        };
        self.wrap(
            &inside.body,
            origin,
            &self.routed.api.path,
            ttl,
            &accessor,
            batch,
        )
        .map(Some)
    }

    /// Puts an answer into the cubbyhole of a new token.
    fn wrap(
        &self,
        answer: &[u8],
        origin: &Origin,
        path: &str,
        ttl: u64,
        accessor: &str,
        batch: &mut Batch,
    ) -> Result<Wrapped, ApiError> {
        let issued = token::wrapping(
            self.storage,
            &self.target.mount.namespace,
            path,
            &origin.mount,
            ttl,
            self.routed.now_ms,
            batch,
        )?;
        let found = self
            .routed
            .mounts
            .of(&self.target.mount.namespace)
            .get("cubbyhole/");
        let cubbyhole = found.ok_or(ApiError::Internal(
            "the cubbyhole mount is missing".to_owned(),
        ))?;
        let at = wrapped::path(self.storage, cubbyhole, &issued.entry);
        let mut value = sys::access::wrapping::wrapped(answer)?;
        let layer = wrapped::layer(self.storage, origin.layer);
        batch.put(at, std::mem::take(&mut *value), layer);
        // A conversion after a change of the mount's layer would miss it. A follower's guard has this condition already.
        if let Some(mount) = self.routed.mounts.with_uuid(&origin.mount)
            && mount.may_change_seal_wrap()
            && !self.storage.is_guarded()
        {
            batch.check_layer(mount.layer_source());
        }
        let sent_to = self.routed.api.moved_from.as_ref();
        Ok(Wrapped {
            token: issued.token.into(),
            accessor: issued.entry.accessor,
            ttl,
            creation_time: token::time(self.routed.now_ms).unwrap_or_default(),
            creation_path: sent_to.unwrap_or(&self.target.mount.namespace).shown(path),
            wrapped_accessor: accessor.to_owned(),
        })
    }
}

/// The accessor in an AppRole response about a secret ID; empty for other responses.
fn secret_id_accessor(data: &[u8]) -> String {
    #[derive(Deserialize)]
    struct SecretId {
        secret_id_accessor: String,
    }
    let found = serde_json::from_slice::<SecretId>(data);
    found
        .map(|found| found.secret_id_accessor)
        .unwrap_or_default()
}
