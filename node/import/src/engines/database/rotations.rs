//! Password rotations that were in flight: the entries of the source's write-ahead log.

use std::collections::BTreeMap;

use strongroom_kit::Secret;

use crate::{
    FindingEffect, ImportError, error::ConversionError, job::MountJob,
    source::json_record::JsonRecord,
};

/// The newest password of each connection and static role, which the database may have already.
#[derive(Default)]
pub(super) struct InFlightRotations {
    /// With the time at which the entry was written.
    root_passwords: BTreeMap<String, (u64, Secret)>,
    /// With the time of the rotation before it, and the time at which the entry was written.
    static_role_passwords: BTreeMap<String, ((u64, u64), Secret)>,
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
                    let reason = "several rotations of its password were unfinished, and only the last one is imported; check that it can log in";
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
                let order = (data.take_unix_ms("last_vault_rotation")?, created);
                let (name, password) = (data.take("role_name")?, data.take("new_password")?);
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
            .map(|(_, password)| password)
    }

    /// An entry is stale if the role has been rotated since, or if it is that of a failed creation.
    pub(super) fn static_role_password(&self, name: &str, rotated_ms: u64) -> Option<Secret> {
        let ((previous_ms, _), password) = self.static_role_passwords.get(name)?;
        (*previous_ms != 0 && *previous_ms >= rotated_ms).then(|| password.clone())
    }
}

fn keep_newest<T: Ord>(
    passwords: &mut BTreeMap<String, (T, Secret)>,
    name: String,
    order: T,
    password: Secret,
) {
    if !password.reveal().is_empty()
        && passwords
            .get(&name)
            .is_none_or(|(existing_order, _)| *existing_order < order)
    {
        passwords.insert(name, (order, password));
    }
}
