//! Reads the password rotations that were in flight from the source's write-ahead log (WAL).

use std::collections::BTreeMap;

use strongroom_kit::{Secret, encoding};

use crate::{
    FindingEffect, ImportError, error::ConversionError, job::MountJob,
    source::json_record::JsonRecord,
};

/// The newest pending password of each connection and static role: the new password of a rotation
/// that has not finished. The database may already have it.
#[derive(Default)]
pub(super) struct InFlightRotations {
    /// By connection name. Entries are ordered by the time at which they were written.
    root_passwords: BTreeMap<String, PendingPassword<u64>>,
    /// By role name.
    static_role_passwords: BTreeMap<String, PendingPassword<StaticRotationOrder>>,
}

/// The password of a WAL entry.
struct PendingPassword<Order> {
    /// Greater for a newer entry.
    order: Order,
    password: Secret,
}

/// Orders the WAL entries of a static role. Fields are compared in declaration order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct StaticRotationOrder {
    /// The time of the rotation that preceded the entry.
    previous_rotation_ms: u64,
    /// The time at which the entry was written.
    created: u64,
}

impl InFlightRotations {
    pub(super) fn read(job: &MountJob<'_, '_>) -> Result<Self, ImportError> {
        let mut rotations = Self::default();
        job.convert_each("wal/", |_, json| rotations.add_wal_entry(job, json))?;
        Ok(rotations)
    }

    fn add_wal_entry(
        &mut self,
        job: &MountJob<'_, '_>,
        json: &[u8],
    ) -> Result<(), ConversionError> {
        let mut entry = JsonRecord::parse(json)?;
        let created: u64 = entry.take("created_at")?;
        let mut data = entry.take_object("data")?;

        match entry.take::<String>("type")?.as_str() {
            "rotateRootWALKey" => {
                let name: String = data.take("ConnectionName")?;
                if self.root_passwords.contains_key(&name) {
                    let reason = "several rotations of its password were unfinished, and only the \
                                  last one is imported; check that it can log in";
                    job.add_finding(
                        FindingEffect::NotImported,
                        &format!("config/{name}"),
                        reason,
                    );
                }
                keep_newest(
                    &mut self.root_passwords,
                    name,
                    created,
                    data.take("NewPassword")?,
                );
            }
            "staticRotationKey" => {
                let order = StaticRotationOrder {
                    previous_rotation_ms: data.take_unix_ms("last_vault_rotation")?,
                    created,
                };
                let name = data.take("role_name")?;
                let private_key = take_private_key(&mut data, "new_private_key")?;
                let password = private_key.unwrap_or(data.take("new_password")?);
                keep_newest(&mut self.static_role_passwords, name, order, password);
            }
            _ => {
                return Err(ConversionError::skipped(
                    "the unfinished operation is not known",
                ));
            }
        }
        Ok(())
    }

    pub(super) fn take_root_password(&mut self, name: &str) -> Option<Secret> {
        self.root_passwords
            .remove(name)
            .map(|pending| pending.password)
    }

    /// The names of the static roles whose first password was being set.
    pub(super) fn first_rotations(&self) -> impl Iterator<Item = &str> {
        self.static_role_passwords
            .iter()
            .filter(|(_, pending)| pending.order.previous_rotation_ms == 0)
            .map(|(name, _)| name.as_str())
    }

    /// Returns the pending password of a static role, unless the role has been rotated since.
    pub(super) fn static_role_password(&self, name: &str, rotated_ms: u64) -> Option<Secret> {
        let pending = self.static_role_passwords.get(name)?;
        if pending.order.previous_rotation_ms < rotated_ms {
            return None;
        }
        Some(pending.password.clone())
    }
}

/// Takes the PEM text that a static role of the type `rsa_private_key` has in place of a password.
pub(super) fn take_private_key(
    record: &mut JsonRecord,
    field: &str,
) -> Result<Option<Secret>, ConversionError> {
    let stored: Secret = record.take(field)?;
    let pem = encoding::base64(stored.reveal())
        .map_err(|_| ConversionError::skipped("its private key is not base64"))?;
    Ok((!pem.is_empty()).then(|| String::from_utf8_lossy(&pem).into_owned().into()))
}

/// Records `password` for `name`, unless it is empty or an entry at least as new is recorded.
fn keep_newest<Order: Ord>(
    passwords: &mut BTreeMap<String, PendingPassword<Order>>,
    name: String,
    order: Order,
    password: Secret,
) {
    if !password.reveal().is_empty()
        && passwords
            .get(&name)
            .is_none_or(|existing| existing.order < order)
    {
        passwords.insert(name, PendingPassword { order, password });
    }
}
