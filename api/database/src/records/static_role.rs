//! The stored settings and password of a static role.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_external::rotation::{RotationSchedule, RotationTiming};
use strongroom_kit::{Seconds, Secret, StoredRecord, fields::StringMap};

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
    /// Type of credential: `password`, or `rsa_private_key` if an external plugin supports it.
    /// Cannot be changed later.
    #[schemars(extend("default" = "password"))]
    pub(crate) credential_type: String,
    /// Options for generated credentials. Its `password_policy` overrides that of the connection.
    /// `key_bits` is the size of an RSA key: 2048 (the default), 3072 or 4096.
    pub(crate) credential_config: StringMap,
    /// The current password and the state of its rotation.
    #[schemars(skip)]
    pub(crate) account: StaticAccountState,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StaticAccountState {
    /// Like the pending one, a private key in PEM format if that is the role's type of credential.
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
    pub(crate) fn timing(&self) -> RotationTiming {
        RotationTiming {
            schedule: RotationSchedule {
                period: self.rotation_period,
                cron: self.rotation_schedule.clone(),
                window: self.rotation_window,
                is_disabled: false,
            },
            rotated_ms: self.account.changed_ms,
            due: Some(self.account.due),
        }
    }

    pub(crate) fn set_timing(&mut self, timing: &RotationTiming) {
        self.rotation_period = timing.schedule.period;
        self.rotation_schedule.clone_from(&timing.schedule.cron);
        self.rotation_window = timing.schedule.window;
        self.account.changed_ms = timing.rotated_ms;
        self.account.due = timing.due.unwrap_or_default();
    }

    /// Whether the role's first rotation is unfinished.
    pub(crate) fn awaits_first_password(&self) -> bool {
        self.account.pending_password.is_some() && self.account.password.reveal().is_empty()
    }
}
