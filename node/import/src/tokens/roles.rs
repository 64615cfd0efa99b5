//! Converts token roles.

use strongroom_api::import;
use strongroom_kit::addresses;

use super::entry::{nonzero_or, take_bound_cidrs};
use crate::{ImportError, job::MountJob, source::json_record::JsonRecord};

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    job.convert_each("roles/", |name, value| {
        let mut role = JsonRecord::parse(value)?;
        // Each of these settings is stored under two names, and the newer one takes precedence.
        for (old, new) in [
            ("period", "token_period"),
            ("explicit_max_ttl", "token_explicit_max_ttl"),
        ] {
            let seconds = nonzero_or(role.take_seconds(new)?, role.take_seconds(old)?);
            role.set(new, seconds);
        }
        let old = take_bound_cidrs(&mut role, "bound_cidrs")?;
        let new = take_bound_cidrs(&mut role, "token_bound_cidrs")?;
        let bound_cidrs = if new.is_empty() { old } else { new };
        let bound_cidrs: Vec<_> = bound_cidrs.iter().map(addresses::format_cidr).collect();
        role.set("token_bound_cidrs", bound_cidrs);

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
        job.put(import::token_role(name, &role.into_request()?)?);
        Ok(())
    })?;
    Ok(())
}
