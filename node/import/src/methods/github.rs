//! Converts the GitHub auth method: `config`, and `struct/map/{teams,users}/<name>`. Without
//! `config`, every login fails.

use strongroom_kit::{Cx, case::Case as _};
use strongroom_methods::import;

use super::{
    convert_each_lowercase_name, settings::parse_with_token_settings, skip_records_to_block_logins,
};
use crate::{ImportError, job::MountJob, source::json_record::JsonRecord};

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let mut all_mappings_imported = true;
    for kind in ["teams", "users"] {
        all_mappings_imported &=
            convert_each_lowercase_name(job, &format!("struct/map/{kind}/"), |name, json| {
                let mut mapping = JsonRecord::parse(json)?;
                let key: String = mapping.take("key")?;
                let name = if key.fold_case() == name {
                    key.as_str()
                } else {
                    name
                };
                // The source stores whatever a request contains, and uses only `value`.
                let mut request = JsonRecord::default();
                request.set("value", mapping.take::<String>("value")?);
                job.write_endpoint_without_readback(
                    &format!("map/{kind}/{name}"),
                    &request.into_request()?,
                )
                .map(drop)
            })?;
    }

    // A mapping that was not imported may have had a policy that denies access.
    if !all_mappings_imported {
        skip_records_to_block_logins(job, "config");
        return Ok(());
    }
    job.convert_record("config", |json| {
        let mut config = parse_with_token_settings(job, "config", json, &["max_ttl", "ttl"])?;
        config.copy_nonzero(&["base_url", "organization", "organization_id"]);
        let fields = config.into_request()?;
        job.run_in_engine(async |cx: Cx<'_>| import::github_config(cx, &fields))
    })?;
    Ok(())
}
