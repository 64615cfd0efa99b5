//! TOTP keys.

use crate::{Error, error::Problem, job::Job, source::object::Object};

/// By their stored number.
const ALGORITHMS: [&str; 3] = ["SHA1", "SHA256", "SHA512"];

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    job.each("key/", |name, stored| {
        let mut key = Object::parse(stored)?;
        key.copy(&["account_name", "digits", "issuer", "key", "period", "skew"]);
        let algorithm = ALGORITHMS.get(key.take::<usize>("algorithm")?);
        let algorithm = algorithm.ok_or_else(|| Problem::new("its algorithm is not supported"))?;
        key.set("algorithm", *algorithm);
        job.write_once(&format!("keys/{name}"), &key.finish()?)?;
        Ok(())
    })?;
    Ok(())
}
