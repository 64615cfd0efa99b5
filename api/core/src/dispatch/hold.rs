//! Takes the place of the handle stage for a request that needs the approval of a control group:
//! stores the request under a new wrapping token.

use serde_json::{Map, Value};
use strongroom_kit::{
    Feature, Response,
    response::{object_to_json_bytes, to_json_bytes},
    time::UnixMillis,
};
use strongroom_responses::phrases::REQUEST_HELD;

use super::{
    authorize::AuthorizedRequest,
    context::NamespaceIdentities,
    handle::{Execution, HandlerOutput},
};
use crate::{
    audit,
    message::error::ApiError,
    state::{
        control_groups::{
            ControlGroupConfig, HeldRequestRecord, HeldRequestSecrets,
            visible_fields::visible_fields,
        },
        policy::unknown_groups_warning,
        response_wrapping::ResponseOrigin,
        token::{self, TokenEntry},
    },
    storage::{Batch, Layer},
    sys::HandlerEffects,
};

/// How long a request is held if no policy sets a TTL, in seconds.
const DEFAULT_TTL: u64 = 24 * 3600;
/// Keeps one requester from flooding the approvers. Concurrent requests can exceed it slightly.
const MAX_HELD_PER_ENTITY: usize = 100;
/// The size limit of a [`HeldRequestRecord`].
const MAX_RECORD_BYTES: usize = 64 << 10;

impl Execution<'_> {
    pub(super) async fn hold(
        &self,
        authorized: &AuthorizedRequest<'_>,
    ) -> Result<HandlerOutput, ApiError> {
        let requester = &self.caller.ok_or(ApiError::Denied)?.cached_token.entry;
        self.admit_held_request(requester).await?;
        let record = to_json_bytes(&self.held_record(authorized))?;
        if record.len() > MAX_RECORD_BYTES {
            return Err(ApiError::BadRequest(format!(
                "the fields that a control group shows its approvers exceed {MAX_RECORD_BYTES} bytes"
            )));
        }

        let request = self.routed.request;
        let factors = authorized.unmet_factors.to_vec();
        let policy_ttl = factors.iter().filter_map(|factor| factor.ttl).min();
        let ttl = policy_ttl
            .unwrap_or(DEFAULT_TTL)
            .min(request.wrap_ttl.unwrap_or(u64::MAX));
        let ttl = ControlGroupConfig::cap_ttl(self.storage, &requester.namespace, ttl).await?;

        let origin = self.held_origin();
        let mut entry = token::wrapping_token_entry(
            &requester.namespace,
            &request.path,
            &origin.mount_uuid,
            ttl,
            UnixMillis(self.routed.now_ms),
        );
        entry.set_requester_id(&requester.entity_id);
        if requester.creator_ids().next().is_some() {
            entry.record_creator(requester);
        }
        let mut batch = Batch::default();
        let secrets = to_json_bytes(&self.held_secrets()?)?;
        let wrap_info = self.store_in_cubbyhole(entry, secrets, &origin, &mut batch)?;
        let folder = token::held_requests_folder(&requester.namespace, &requester.entity_id);
        let record_path = format!("{folder}/{}", wrap_info.accessor);
        batch.put(record_path, record.to_vec(), Layer::Barrier);

        // Some commands print the warnings, but not the wrapping token.
        let warning = format!(
            "This request is {REQUEST_HELD} and has not been executed. Unwrap the token after \
             approval."
        );
        let mut response = Response::default().with_warning(warning).with_warning(format!(
            "Without the token, the requester can write accessor={} to sys/control-group/complete \
             or sys/control-group/withdraw.",
            wrap_info.accessor
        ));
        let identities = NamespaceIdentities {
            storage: self.storage,
            mounts: self.routed.mounts,
            namespace: &requester.namespace,
        };
        response
            .warnings
            .extend(unknown_groups_warning(&factors, &identities).await?);

        Ok(HandlerOutput {
            response,
            batch: Batch::default(),
            effects: HandlerEffects {
                batch,
                response_origin: Some(origin),
                wrap_info: Some(Box::new(wrap_info)),
                ..HandlerEffects::default()
            },
            wrote_without_reading: false,
        })
    }

    async fn admit_held_request(&self, requester: &TokenEntry) -> Result<(), ApiError> {
        Feature::ControlGroups.require(self.storage.feature_level())?;
        let folder = token::held_requests_folder(&requester.namespace, &requester.entity_id);
        if self.storage.count(&folder, MAX_HELD_PER_ENTITY).await? >= MAX_HELD_PER_ENTITY {
            return Err(ApiError::RateLimited(format!(
                "control groups already hold {MAX_HELD_PER_ENTITY} requests of this entity; list \
                 sys/control-group/requests, and complete or withdraw some"
            )));
        }
        let mounts = self.routed.mounts;
        let path = &self.routed.request.path;
        let quotas = mounts.quotas();
        quotas
            .admit_lease(self.storage, mounts, self.target.mount, path)
            .await
    }

    /// The stored request contains a token, so it gets the seal wrap of `sys/` if its own mount has
    /// none.
    fn held_origin(&self) -> ResponseOrigin {
        match self.routed.mounts.route("sys/") {
            Some((system_mount, _)) if self.target.mount.data_layer() == Layer::Barrier => {
                ResponseOrigin::from_mount(system_mount)
            }
            Some(_) | None => ResponseOrigin::from_mount(self.target.mount),
        }
    }

    fn held_record(&self, authorized: &AuthorizedRequest<'_>) -> HeldRequestRecord {
        let request = self.routed.request;
        let mount = self.target.mount;
        let factors = authorized.unmet_factors.to_vec();
        HeldRequestRecord {
            operation: audit::operation(request.operation, authorized.creates).to_owned(),
            mount_uuid: mount.uuid.clone(),
            timeline: self.routed.node.snapshots().timeline(),
            field_names: request.fields.keys().cloned().collect(),
            plain_fields: self.plain_fields(),
            factors: factors.into_iter().map(Into::into).collect(),
            approver_ids: Vec::new(),
        }
    }

    /// The fields that the mount exempts from hashing in audit records. Only in KV, which cannot
    /// know what is secret, does that reveal more than approvers see anyway.
    fn plain_fields(&self) -> Map<String, Value> {
        let mount = self.target.mount;
        let plain_keys = &mount.config.audit_non_hmac_request_keys;
        let fields = &self.routed.request.fields;
        let plain: Map<_, _> = plain_keys
            .iter()
            .filter_map(|name| Some((name.clone(), fields.get(name)?.clone())))
            .collect();
        match self.target.row {
            Some(row) if !matches!(mount.kind.as_str(), "kv" | "generic") => {
                visible_fields(row, &plain.into())
            }
            Some(_) | None => plain,
        }
    }

    fn held_secrets(&self) -> Result<HeldRequestSecrets, ApiError> {
        let request = self.routed.request;
        let fields = object_to_json_bytes(&request.fields)?;
        Ok(HeldRequestSecrets {
            requester_token: request.token.clone().ok_or(ApiError::Denied)?.into(),
            fields: String::from_utf8_lossy(&fields).into_owned().into(),
            client_address: request.client.ip().to_string(),
            wrap_ttl: request.wrap_ttl,
        })
    }
}
