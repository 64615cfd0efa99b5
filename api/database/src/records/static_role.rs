//! The stored settings and password of a static role.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Seconds, Secret, StoredRecord, fields::StringMap};

use crate::schedule::CronSchedule;

/// A static role: an existing database user whose password is rotated.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct StaticRole {
    /// Name of the database connection.
    pub(crate) db_name: String,
    /// Existing database user whose password is rotated. Cannot be changed later.
    pub(crate) username: String,
    /// Interval between password rotations: at least 5 seconds. Cannot be combined with
    /// `rotation_schedule`.
    pub(crate) rotation_period: Seconds,
    /// Cron schedule of rotations, with five fields, in UTC unless it starts with `CRON_TZ=ZONE`.
    /// Cannot be combined with `rotation_period`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) rotation_schedule: String,
    /// How long after its scheduled time a rotation may still run: at least one hour, or 0 for no
    /// limit. Requires `rotation_schedule`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) rotation_window: Seconds,
    /// SQL statements that set the user's password, with `{{name}}` and `{{password}}`
    /// placeholders. Empty uses the plugin's default.
    #[serde(deserialize_with = "crate::statements::one_or_many")]
    pub(crate) rotation_statements: Vec<String>,
    /// Type of credential. The built-in plugins support only `password`.
    #[schemars(extend("default" = "password"))]
    pub(crate) credential_type: String,
    /// Options for generated credentials. Its `password_policy` overrides that of the connection.
    pub(crate) credential_config: StringMap,
    /// The current password and the state of its rotation.
    #[schemars(skip)]
    pub(crate) account: StaticAccountState,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StaticAccountState {
    pub(crate) password: Secret,
    /// The time of the last rotation, in milliseconds since the Unix epoch.
    pub(crate) changed_ms: u64,
    /// The pending password: that of an unfinished rotation, which the database may have already.
    #[serde(rename = "next")]
    pub(crate) pending_password: Option<Secret>,
    /// When the next rotation or retry is due, in seconds since the Unix epoch.
    pub(crate) due: u64,
}

impl StoredRecord for StaticRole {
    const FOLDER: &str = "static-role";
    // Seal-wrapped: it holds the password.
    const WRAPPED: bool = true;
}

pub(crate) fn is_zero(seconds: &Seconds) -> bool {
    seconds.0 == 0
}

impl StaticRole {
    /// When the rotation after one at `time` is due. Times are seconds since the Unix epoch.
    pub(crate) fn next_rotation(&self, time: u64) -> Result<u64, Failure> {
        match self.rotation_schedule.as_str() {
            "" => Ok(time.saturating_add(self.rotation_period.0)),
            schedule => CronSchedule::parse(schedule)?.next_after(time),
        }
    }

    /// Whether `rotation_window` allows an automatic rotation at `time`.
    pub(crate) fn is_in_window(&self, time: u64) -> Result<bool, Failure> {
        let window = self.rotation_window.0;
        Ok(window == 0 || self.next_rotation(time.saturating_sub(window))? <= time)
    }
}
