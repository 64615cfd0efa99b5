//! Response wrapping.
//!
//! A response's origin is the mount that produced it, which decides the encryption layer of the
//! stored copy.

use serde::Deserialize;
use strongroom_kit::{Envelope, Response, ZeroizingVec, time::UnixMillis};
use strongroom_responses::envelope::WrapInfo;

use super::handle::Execution;
use crate::{
    message::{error::ApiError, response},
    state::{
        response_wrapping::{self, ResponseOrigin},
        token::{self, TokenEntry},
    },
    storage::Batch,
    sys::HandlerEffects,
};

impl Execution<'_> {
    /// The shorter of the wrapping TTLs that the client and a plugin have asked for.
    pub(super) fn wrap_ttl(&self, effects: &HandlerEffects) -> Option<u64> {
        let ttls = [self.routed.request.wrap_ttl, effects.forced_wrap_ttl];
        ttls.into_iter().flatten().min()
    }

    /// Wraps the response, if that was asked for and the response has data or a token.
    pub(super) fn wrap_response(
        &self,
        handler_response: &Response,
        origin: &ResponseOrigin,
        effects: &mut HandlerEffects,
        batch: &mut Batch,
    ) -> Result<Option<WrapInfo>, ApiError> {
        if let Some(wrap_info) = effects.wrap_info.take() {
            return Ok(Some(*wrap_info));
        }
        if let Some(rewrapped) = effects.rewrapped.take() {
            let wrapped = self.wrap_body(
                &rewrapped.response,
                origin,
                &rewrapped.path,
                rewrapped.ttl,
                "",
                batch,
            )?;
            return Ok(Some(wrapped));
        }

        let Some(ttl) = self.wrap_ttl(effects) else {
            return Ok(None);
        };
        let has_content = handler_response.data.is_some() || handler_response.auth.is_some();
        if !has_content || handler_response.refusal.is_some() {
            return Ok(None);
        }
        if matches!(handler_response.envelope, Envelope::Raw(_)) {
            return Err(ApiError::bad_request("this response cannot be wrapped"));
        }

        let rendered = response::HttpResponse::from_mount_response(
            handler_response,
            &self.routed.request.request_id.to_string(),
            Some(self.target.mount.type_name()),
        )?;
        let accessor = match (&effects.issued_token, &handler_response.data) {
            (Some(issued), _) => issued.entry.accessor.clone(),
            (None, Some(data)) if self.target.mount.kind == "approle" => secret_id_accessor(data),
            (None, _) => String::new(),
        };
        self.wrap_body(
            &rendered.body,
            origin,
            &self.routed.request.path,
            ttl,
            &accessor,
            batch,
        )
        .map(Some)
    }

    /// Stores a response under a new wrapping token. `accessor` is that of the credential in it.
    fn wrap_body(
        &self,
        response_body: &[u8],
        origin: &ResponseOrigin,
        path: &str,
        ttl: u64,
        accessor: &str,
        batch: &mut Batch,
    ) -> Result<WrapInfo, ApiError> {
        let entry = token::wrapping_token_entry(
            &self.target.mount.namespace,
            path,
            &origin.mount_uuid,
            ttl,
            UnixMillis(self.routed.now_ms),
        );
        let value = response_wrapping::encode_wrapped_response(response_body)?;
        let mut wrap_info = self.store_in_cubbyhole(entry, value, origin, batch)?;
        accessor.clone_into(&mut wrap_info.wrapped_accessor);
        Ok(wrap_info)
    }

    /// Issues the wrapping token `entry`, and stores `value` in its cubbyhole.
    pub(super) fn store_in_cubbyhole(
        &self,
        entry: TokenEntry,
        value: ZeroizingVec,
        origin: &ResponseOrigin,
        batch: &mut Batch,
    ) -> Result<WrapInfo, ApiError> {
        let tables = (self.storage, self.routed.mounts);
        let issued = response_wrapping::store(tables, entry, value, origin, batch)?;
        let original_namespace = self.routed.request.moved_from.as_ref();
        Ok(WrapInfo {
            token: issued.token.into(),
            accessor: issued.entry.accessor,
            ttl: issued.entry.creation_ttl,
            creation_time: token::format_timestamp(self.routed.now_ms).unwrap_or_default(),
            creation_path: original_namespace
                .unwrap_or(&self.target.mount.namespace)
                .display_path(&issued.entry.path),
            wrapped_accessor: String::new(),
        })
    }
}

/// The accessor in an AppRole response about a secret ID; empty for other responses.
fn secret_id_accessor(data: &[u8]) -> String {
    #[derive(Deserialize)]
    struct SecretIdAccessorField {
        secret_id_accessor: String,
    }
    let parsed = serde_json::from_slice::<SecretIdAccessorField>(data);
    parsed
        .map(|parsed| parsed.secret_id_accessor)
        .unwrap_or_default()
}
