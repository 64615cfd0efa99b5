//! Token roles.

use strongroom_api::import;
use strongroom_kit::addresses;

use super::entry::{networks, or};
use crate::{Error, job::Job, source::object::Object};

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    job.each("roles/", |name, value| {
        let mut role = Object::parse(value)?;
        // Each of these is stored under two names, and the newer one counts.
        for (old, new) in [
            ("period", "token_period"),
            ("explicit_max_ttl", "token_explicit_max_ttl"),
        ] {
            let seconds = or(role.seconds(new)?, role.seconds(old)?);
            role.set(new, seconds);
        }
        let old = networks(&mut role, "bound_cidrs")?;
        let new = networks(&mut role, "token_bound_cidrs")?;
        let bound = if new.is_empty() { old } else { new };
        let bound: Vec<_> = bound.iter().map(addresses::shown).collect();
        role.set("token_bound_cidrs", bound);
        let renewable: bool = role.take("renewable")?;
        role.set("renewable", renewable);
        role.copy(&[
            "allowed_entity_aliases",
            "allowed_policies",
            "allowed_policies_glob",
            "disallowed_policies",
            "disallowed_policies_glob",
            "orphan",
            "path_suffix",
        ]);
        // A token role has no use for alias metadata.
        role.ignore(&["name", "alias_metadata"]);
        role.copy_token_settings()?;
        job.put(import::token_role(name, &role.finish()?)?);
        Ok(())
    })?;
    Ok(())
}
