//! Converts the keys of the TOTP engine.

use crate::{ImportError, error::ConversionError, job::MountJob, source::json_record::JsonRecord};

/// The algorithms, indexed by their stored number.
const ALGORITHMS: [&str; 3] = ["SHA1", "SHA256", "SHA512"];

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    job.convert_each("key/", |name, stored| {
        let mut key = JsonRecord::parse(stored)?;
        key.copy(&["account_name", "digits", "issuer", "key", "period", "skew"]);
        let algorithm = ALGORITHMS.get(key.take::<usize>("algorithm")?);
        let algorithm =
            algorithm.ok_or_else(|| ConversionError::skipped("its algorithm is not supported"))?;
        key.set("algorithm", *algorithm);
        job.write_endpoint_without_readback(&format!("keys/{name}"), &key.into_request()?)?;
        Ok(())
    })?;
    Ok(())
}
