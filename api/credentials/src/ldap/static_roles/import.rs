//! Stores a static role of another server, without calling the directory.

use strongroom_external::rotation::{RotationSchedule, RotationTiming, ScheduleUpdate};
use strongroom_kit::{Cx, Failure, Seconds, Secret};

use super::{record::LdapStaticRole, rotation::credential};

/// A static role of another server. Times are milliseconds since the Unix epoch, or 0 if unknown.
pub struct ImportedStaticRole {
    /// The account's name.
    pub username: String,
    /// The account's DN, or empty.
    pub dn: String,
    /// Seconds between rotations.
    pub rotation_period: u64,
    /// The current password. Empty if it has never been rotated.
    pub password: Secret,
    /// The password before it.
    pub last_password: Secret,
    /// The password of an unfinished rotation, which is then due at once.
    pub pending: Option<Secret>,
    /// The time of the last rotation.
    pub rotated_ms: u64,
    /// The time of the next rotation.
    pub due_ms: u64,
}

/// Stores a static role with its passwords and its schedule.
pub async fn import_static_role(
    cx: Cx<'_>,
    name: &str,
    imported: ImportedStaticRole,
) -> Result<(), Failure> {
    let mut timing = RotationTiming {
        schedule: RotationSchedule::default().updated_for_role(ScheduleUpdate {
            period: Some(Seconds(imported.rotation_period)),
            ..ScheduleUpdate::default()
        })?,
        rotated_ms: imported.rotated_ms,
        due: Some(imported.due_ms / 1000),
    };
    if imported.due_ms == 0 {
        timing.due = timing.scheduled_due(cx.now())?;
    }
    let role = LdapStaticRole {
        username: imported.username,
        dn: imported.dn,
        password: imported.password,
        last_password: imported.last_password,
        pending_password: imported.pending,
        awaits_first_password: false,
    };
    match role.claim(cx, name, &role.dn).await {
        // The source allows two roles for one entry, and this one may have its current password.
        Err(Failure::BadRequest(_)) => {}
        result => result?,
    }
    credential(name).set_timing(cx, &timing).await?;
    if role.pending_password.is_some() {
        credential(name).resume_soon(cx).await?;
    }
    cx.store.put(name, &role)
}
