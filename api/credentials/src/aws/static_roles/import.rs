//! Stores a static role of another server, without calling AWS.

use strongroom_external::rotation::{RotationSchedule, RotationTiming};
use strongroom_kit::{Cx, Failure, Seconds, Secret};

use super::{record::AwsStaticRole, rotation::credential};

/// A static role of another server.
pub struct ImportedStaticRole {
    /// The IAM user's name.
    pub username: String,
    /// The IAM user's unique ID.
    pub user_id: String,
    /// The ID of the current access key. If it is empty, a rotation is due at once.
    pub access_key: String,
    /// Its secret.
    pub secret_key: Secret,
    /// Seconds between rotations.
    pub rotation_period: u64,
    /// The time of the next rotation in milliseconds since the Unix epoch, or 0 if it is unknown.
    pub due_ms: u64,
}

/// Stores a static role with its key and its due time.
pub async fn import_static_role(
    cx: Cx<'_>,
    name: &str,
    imported: ImportedStaticRole,
) -> Result<(), Failure> {
    let due = match imported.due_ms {
        _ if imported.access_key.is_empty() => cx.now(),
        0 => cx.now().saturating_add(imported.rotation_period),
        due_ms => due_ms / 1000,
    };
    let timing = RotationTiming {
        schedule: RotationSchedule::every(Seconds(imported.rotation_period)),
        rotated_ms: imported
            .due_ms
            .saturating_sub(imported.rotation_period.saturating_mul(1000)),
        due: Some(due),
    };
    credential(name).set_timing(cx, &timing).await?;
    let role = AwsStaticRole {
        username: imported.username,
        user_id: imported.user_id,
        access_key: imported.access_key,
        secret_key: imported.secret_key,
        ..AwsStaticRole::default()
    };
    role.store_new(cx, name)
}
