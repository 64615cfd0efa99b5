//! CORS and the headers of the UI.

use std::collections::BTreeMap;

use strongroom_api::import::settings::STANDARD_CORS_HEADERS;

use crate::{Error, job::Job, source::object::Object};

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    job.record("config/cors", |value| {
        let mut cors = Object::parse(value)?;
        if cors.take::<u32>("enabled")? == 0 {
            return Ok(());
        }
        let mut headers: Vec<String> = cors.take("allowed_headers")?;
        headers.retain(|name| {
            !STANDARD_CORS_HEADERS
                .iter()
                .any(|it| it.eq_ignore_ascii_case(name))
        });
        cors.set("allowed_headers", headers);
        cors.copy_set(&["allowed_origins", "allow_credentials"]);
        job.write("config/cors", &cors.finish()?).map(drop)
    })?;
    // A copy outside the barrier, for a sealed server.
    job.source.unneeded(&["uiconfig_plaintext"]);
    job.record("uiconfig", |value| {
        let mut config = Object::parse(value)?;
        let headers: BTreeMap<String, Vec<String>> = config.take("headers")?;
        config.finish()?;
        for (name, values) in headers {
            if name.eq_ignore_ascii_case("content-security-policy") {
                job.changed(&name, "this UI header was written for the source's UI; check that the console works with it");
            }
            let mut header = Object::default();
            header.set("values", values);
            job.write(&format!("config/ui/headers/{name}"), &header.finish()?)?;
        }
        Ok(())
    })?;
    Ok(())
}
