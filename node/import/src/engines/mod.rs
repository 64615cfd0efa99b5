//! The secrets engines.

mod database;
mod kv;
mod pki;
mod rabbitmq;
mod ssh;
mod totp;
mod transit;

use crate::{Effect, Error, job::Job};

/// Converts the records of a secrets engine.
pub(crate) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    match job.mount.target.kind.as_str() {
        "database" => database::convert(job),
        "kv" | "generic" => kv::convert(job),
        "pki" => pki::convert(job),
        "rabbitmq" => rabbitmq::convert(job),
        "ssh" => ssh::convert(job),
        "totp" => totp::convert(job),
        "transit" => transit::convert(job),
        _ => {
            job.leave_out("", Effect::NotImported, "its engine is not supported");
            Ok(())
        }
    }
}
