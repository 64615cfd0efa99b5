//! Dispatches a secrets engine's mount to the converter for its type.

pub(crate) mod aws;
mod database;
pub(crate) mod kubernetes;
mod kv;
pub(crate) mod ldap;
mod pki;
mod rabbitmq;
mod rotations;
mod ssh;
mod totp;
mod transit;
pub(crate) mod unfinished_creations;

use crate::{FindingEffect, ImportError, job::MountJob};

/// Converts the records of a secrets engine.
pub(crate) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    match job.mount.target.kind.as_str() {
        "aws" => aws::convert(job),
        "database" => database::convert(job),
        "kubernetes" => kubernetes::convert(job),
        "kv" | "generic" => kv::convert(job),
        "ldap" | "openldap" => ldap::convert(job),
        "pki" => pki::convert(job),
        "rabbitmq" => rabbitmq::convert(job),
        "ssh" => ssh::convert(job),
        "totp" => totp::convert(job),
        "transit" => transit::convert(job),
        _ => {
            job.report_unhandled_records(
                "",
                FindingEffect::NotImported,
                "its engine is not supported",
            );
            Ok(())
        }
    }
}
