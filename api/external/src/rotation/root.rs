//! The fields of a configuration endpoint that schedule the rotation of the mount's own credential.
//! They are stored with its timing, not in the configuration record.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Cx, Failure, Feature, Params, RequestFields, Response, Seconds, UnsupportedField,
    duration::parse_rounding_up,
    fields::{RawField, to_object},
    response::to_json_bytes,
    time::{checked_rfc3339, rfc3339},
};

use super::{
    credential::RotatedCredential, records::can_store_records, schedule::ScheduleUpdate,
    stale_check,
};

/// Vault's longest duration.
const MAX_PERIOD: Seconds = Seconds(292 * 365 * 24 * 3600);

/// For the row of every endpoint that takes [`WithRootRotation`].
pub const UNSUPPORTED_ROOT_FIELDS: &[UnsupportedField] = &[UnsupportedField::refused(
    "rotation_policy",
    "a failed rotation is retried until it succeeds",
)];

/// The rotation fields that a request has sent.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(description = "")]
pub struct RootRotationUpdate {
    /// Interval between automatic rotations of the configured password or key: at least 5 seconds,
    /// or 0 for none. Cannot be combined with `rotation_schedule`.
    rotation_period: Option<Seconds>,
    /// Cron schedule of automatic rotations of the configured password or key, with five fields, in
    /// UTC unless it starts with `CRON_TZ=ZONE`.
    rotation_schedule: Option<String>,
    /// How long after its scheduled time a rotation may still run: at least one hour, or 0 for no
    /// limit. Requires `rotation_schedule`.
    rotation_window: Option<Seconds>,
    /// Suspends automatic rotation, and keeps its schedule.
    pub disable_automated_rotation: Option<bool>,
}

impl RootRotationUpdate {
    /// Picks the rotation fields from `fields`.
    pub fn from_fields(fields: &RequestFields) -> Result<Self, Failure> {
        let raw_fields = fields
            .iter()
            .map(|(name, value)| RawField::from_json(name, value));
        <Self as Params>::take(&raw_fields.collect::<Vec<_>>(), &mut Vec::new())
    }

    /// Checks and buffers the update. Call it for every write of the configuration, which
    /// `has_own_secret` if it has a credential that can be rotated.
    pub async fn store(
        self,
        cx: Cx<'_>,
        credential: RotatedCredential<'_>,
        has_own_secret: bool,
    ) -> Result<(), Failure> {
        stale_check::resume(cx).await?;
        // A fraction of a second is decoded as 0, which would remove the schedule.
        let text = cx
            .request
            .fields
            .get("rotation_period")
            .and_then(Value::as_str);
        let is_fraction =
            self.rotation_period == Some(Seconds(0)) && text.and_then(parse_rounding_up) == Some(1);
        if is_fraction || self.rotation_period > Some(MAX_PERIOD) {
            return Err(Failure::bad_request(
                "rotation_period must be 0, or from 5 seconds to 292 years",
            ));
        }
        let old = credential.timing(cx).await?.schedule;
        let mut schedule = old.updated(ScheduleUpdate {
            period: self.rotation_period,
            cron: self.rotation_schedule,
            window: self.rotation_window,
        })?;
        // Even a suspended schedule must be valid.
        schedule.is_disabled = false;
        schedule.next_after(cx.now())?;
        schedule.is_disabled = self.disable_automated_rotation.unwrap_or(old.is_disabled);

        let field = if schedule.cron.is_empty() {
            "rotation_period"
        } else {
            "rotation_schedule"
        };
        Feature::RootRotation.require_for(field, schedule.is_set(), cx.store.feature_level())?;
        if schedule.is_active() && !has_own_secret {
            return Err(Failure::BadRequest(format!(
                "{field} is set, but the configuration has no password or key that can be rotated"
            )));
        }
        if schedule == old || !can_store_records(cx) {
            return Ok(());
        }
        credential.set_schedule(cx, schedule).await
    }
}

/// A handler's parameters `P`, and the rotation fields.
pub struct WithRootRotation<P> {
    /// The handler's own parameters.
    pub params: P,
    /// The rotation fields.
    pub rotation: RootRotationUpdate,
}

/// Documents the fields of both types.
#[derive(JsonSchema)]
#[schemars(description = "")]
pub struct CombinedFields<A, B> {
    #[schemars(flatten)]
    _first: A,
    #[schemars(flatten)]
    _second: B,
}

/// The response schema of a configuration `T` that is read [with its status](with_root_status).
pub type WithRootStatus<T> = CombinedFields<T, RootRotationStatus>;

impl<P: Params> Params for WithRootRotation<P> {
    type Fields = CombinedFields<P::Fields, RootRotationUpdate>;

    fn take(
        raw_fields: &[RawField<'_>],
        unknown_fields: &mut Vec<String>,
    ) -> Result<Self, Failure> {
        let mut other_fields = Vec::new();
        let rotation = <RootRotationUpdate as Params>::take(raw_fields, &mut other_fields)?;
        let params = P::take(raw_fields, unknown_fields)?;
        let other_fields = BTreeSet::from_iter(other_fields);
        unknown_fields.retain(|name| other_fields.contains(name));
        Ok(Self { params, rotation })
    }
}

/// The rotation fields of a configuration that is read.
#[derive(Serialize, JsonSchema)]
#[schemars(description = "")]
pub struct RootRotationStatus {
    /// Interval between automatic rotations of the configured password or key, in seconds, or 0.
    rotation_period: Seconds,
    /// Cron schedule of automatic rotations, or empty.
    rotation_schedule: String,
    /// How long after its scheduled time a rotation may still run, in seconds. 0 means no limit.
    rotation_window: Seconds,
    /// Always empty: rotation policies are not supported.
    rotation_policy: String,
    /// Whether automatic rotation is suspended.
    disable_automated_rotation: bool,
    /// Time of the last rotation, in RFC 3339 format. Only with a period or schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_vault_rotation: Option<String>,
    /// Time of the next rotation or retry, in RFC 3339 format. Omitted if none is planned.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_vault_rotation: Option<String>,
}

/// Adds the rotation fields, and any failure warning, to a configuration without its secrets.
pub async fn with_root_status(
    cx: Cx<'_>,
    credential: RotatedCredential<'_>,
    mut response: Response,
) -> Result<Response, Failure> {
    let Some(data) = &response.data else {
        return Ok(response);
    };
    let mut fields: Map<String, Value> = serde_json::from_slice(data)
        .map_err(|_| Failure::Internal("a configuration is not a JSON object".to_owned()))?;
    let timing = credential.timing(cx).await?;
    let schedule = timing.schedule;
    let was_rotated = schedule.is_set() && timing.rotated_ms > 0;
    // A database connection from before feature level 3 has the setting only in its own record.
    let is_disabled_in_record =
        fields.get("disable_automated_rotation") == Some(&Value::Bool(true));
    fields.extend(to_object(&RootRotationStatus {
        rotation_period: schedule.period,
        rotation_schedule: schedule.cron,
        rotation_window: schedule.window,
        rotation_policy: String::new(),
        disable_automated_rotation: schedule.is_disabled || is_disabled_in_record,
        last_vault_rotation: was_rotated.then(|| rfc3339(timing.rotated_ms)),
        next_vault_rotation: timing
            .due
            .and_then(|due| checked_rfc3339(due.saturating_mul(1000))),
    })?);
    response.data = Some(to_json_bytes(&fields)?);
    response
        .warnings
        .extend(credential.failure_warning(cx).await?);
    Ok(response)
}
