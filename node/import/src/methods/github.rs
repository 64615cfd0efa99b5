//! github: `config`, and `struct/map/{teams,users}/<name>`. Without `config` no login succeeds.

use strongroom_kit::{Cx, case::Case as _};
use strongroom_methods::import;

use super::{disable, each_named, settings::with_token_settings};
use crate::{Error, job::Job, source::object::Object};

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    let mut has_mappings = true;
    for kind in ["teams", "users"] {
        has_mappings &= each_named(job, &format!("struct/map/{kind}/"), |name, json| {
            let mut mapping = Object::parse(json)?;
            let key: String = mapping.take("key")?;
            let name = if key.fold_case() == name {
                key.as_str()
            } else {
                name
            };
            // The source stores whatever a request contains, and uses only `value`.
            let mut request = Object::default();
            request.set("value", mapping.take::<String>("value")?);
            job.write_once(&format!("map/{kind}/{name}"), &request.finish()?)
                .map(drop)
        })?;
    }
    // A missing mapping may have had a policy that denies.
    if !has_mappings {
        disable(job, "config");
        return Ok(());
    }
    job.record("config", |json| {
        let mut config = with_token_settings(job, "config", json, &["max_ttl", "ttl"])?;
        config.copy_set(&["base_url", "organization", "organization_id"]);
        let fields = config.finish()?;
        job.run(async |cx: Cx<'_>| import::github_config(cx, &fields))
    })?;
    Ok(())
}
