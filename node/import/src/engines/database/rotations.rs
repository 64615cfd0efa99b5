//! Password rotations that were in flight: the entries of the source's write-ahead log.

use std::collections::BTreeMap;

use strongroom_kit::Secret;

use crate::{Effect, Error, error::Problem, job::Job, source::object::Object};

/// The newest password of each connection and static role, which the database may have already.
#[derive(Default)]
pub(super) struct Rotations {
    /// With the time at which the entry was written.
    roots: BTreeMap<String, (u64, Secret)>,
    /// With the time of the rotation before it, and the time at which the entry was written.
    static_roles: BTreeMap<String, ((u64, u64), Secret)>,
}

impl Rotations {
    pub(super) fn read(job: &Job<'_, '_>) -> Result<Self, Error> {
        let mut all = Self::default();
        job.each("wal/", |_, json| all.add(job, json))?;
        Ok(all)
    }

    fn add(&mut self, job: &Job<'_, '_>, json: &[u8]) -> Result<(), Problem> {
        let mut entry = Object::parse(json)?;
        let created: u64 = entry.take("created_at")?;
        let mut data = entry.object("data")?;
        match entry.take::<String>("type")?.as_str() {
            "rotateRootWALKey" => {
                let name: String = data.take("ConnectionName")?;
                if self.roots.contains_key(&name) {
                    let reason = "several rotations of its password were unfinished, and only the last one is imported; check that it can log in";
                    job.note(Effect::NotImported, &format!("config/{name}"), reason);
                }
                keep_newest(&mut self.roots, name, created, data.take("NewPassword")?);
            }
            "staticRotationKey" => {
                let order = (data.ms("last_vault_rotation")?, created);
                let (name, password) = (data.take("role_name")?, data.take("new_password")?);
                keep_newest(&mut self.static_roles, name, order, password);
            }
            _ => return Err(Problem::new("the unfinished operation is not known")),
        }
        Ok(())
    }

    pub(super) fn take_root(&mut self, name: &str) -> Option<Secret> {
        self.roots.remove(name).map(|(_, password)| password)
    }

    /// An entry is stale if the role has been rotated since, or if it is that of a failed creation.
    pub(super) fn of_static_role(&self, name: &str, rotated_ms: u64) -> Option<Secret> {
        let ((previous_ms, _), password) = self.static_roles.get(name)?;
        (*previous_ms != 0 && *previous_ms >= rotated_ms).then(|| password.clone())
    }
}

fn keep_newest<T: Ord>(
    all: &mut BTreeMap<String, (T, Secret)>,
    name: String,
    order: T,
    password: Secret,
) {
    if !password.reveal().is_empty() && all.get(&name).is_none_or(|(known, _)| *known < order) {
        all.insert(name, (order, password));
    }
}
