//! Converts the CORS settings and the custom headers of the UI.

use std::collections::BTreeMap;

use strongroom_api::import::settings::STANDARD_CORS_HEADERS;

use crate::{ImportError, job::MountJob, source::json_record::JsonRecord};

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    job.convert_record("config/cors", |value| {
        let mut cors = JsonRecord::parse(value)?;
        if cors.take::<u32>("enabled")? == 0 {
            return Ok(());
        }
        let mut headers: Vec<String> = cors.take("allowed_headers")?;
        headers.retain(|name| {
            !STANDARD_CORS_HEADERS
                .iter()
                .any(|standard_header| standard_header.eq_ignore_ascii_case(name))
        });
        cors.set("allowed_headers", headers);
        cors.copy_nonzero(&["allowed_origins", "allow_credentials"]);
        job.write_endpoint("config/cors", &cors.into_request()?)
            .map(drop)
    })?;

    // An unencrypted copy of `uiconfig`, which the source reads while it is sealed.
    job.source.mark_unneeded(&["uiconfig_plaintext"]);
    job.convert_record("uiconfig", |value| {
        let mut config = JsonRecord::parse(value)?;
        let headers: BTreeMap<String, Vec<String>> = config.take("headers")?;
        config.reject_unhandled_fields()?;
        for (name, values) in headers {
            if name.eq_ignore_ascii_case("content-security-policy") {
                job.report_difference(
                    &name,
                    "this UI header was written for the source's UI; check that the console works \
                     with it",
                );
            }
            let mut header = JsonRecord::default();
            header.set("values", values);
            job.write_endpoint(
                &format!("config/ui/headers/{name}"),
                &header.into_request()?,
            )?;
        }
        Ok(())
    })?;
    Ok(())
}
