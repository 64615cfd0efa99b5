//! Converts `config/urls`, `config/cluster`, `config/crl` and `config/auto-tidy`.

use std::time::Duration;

use strongroom_kit::{RequestFields, duration};
use strongroom_pki::import;

use crate::{
    FindingEffect, ImportError, error::ConversionError, job::MountJob,
    source::json_record::JsonRecord,
};

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    job.convert_record("urls", |json| {
        let fields = url_fields(JsonRecord::parse(json)?)?;
        job.run_in_engine(async |cx| import::urls(cx, &fields))
    })?;
    job.convert_record("config/cluster", |json| {
        let mut config = JsonRecord::parse(json)?;
        config.copy_nonzero(&["aia_path", "path"]);
        job.write_endpoint("config/cluster", &config.into_request()?)
    })?;
    job.convert_record("config/crl", |json| {
        job.write_endpoint("config/crl", &crl_fields(job, JsonRecord::parse(json)?)?)
    })?;
    job.convert_record("config/auto-tidy", |json| {
        job.write_endpoint(
            "config/auto-tidy",
            &auto_tidy_fields(JsonRecord::parse(json)?)?,
        )
    })?;
    Ok(())
}

/// Returns the request fields for the URLs of a mount or of an issuer.
pub(super) fn url_fields(mut urls: JsonRecord) -> Result<RequestFields, ConversionError> {
    urls.copy_nonzero(&[
        "crl_distribution_points",
        "delta_crl_distribution_points",
        "enable_templating",
        "issuing_certificates",
        "ocsp_servers",
    ]);
    urls.into_request()
}

fn crl_fields(
    job: &MountJob<'_, '_>,
    mut config: JsonRecord,
) -> Result<RequestFields, ConversionError> {
    config.copy_nonzero(&[
        "allow_expired_cert_revocation",
        "auto_rebuild",
        "auto_rebuild_grace_period",
        "delta_rebuild_interval",
        "disable",
        "enable_delta",
        "expiry",
        "max_crl_entries",
        "ocsp_disable",
        "ocsp_expiry",
    ]);

    for field in [
        "cross_cluster_revocation",
        "unified_crl",
        "unified_crl_on_existing_paths",
    ] {
        if config.take::<bool>(field)? {
            let reason = format!("{field} is not supported: CRLs list this cluster's revocations");
            job.add_finding(FindingEffect::NotImported, "config/crl", reason);
        }
    }
    config.ignore(&["version"]);
    config.into_request()
}

fn auto_tidy_fields(mut config: JsonRecord) -> Result<RequestFields, ConversionError> {
    config.copy_nonzero(&[
        "enabled",
        "maintain_stored_certificate_counts",
        "page_size",
        "publish_stored_certificate_count_metrics",
        "tidy_acme",
        "tidy_cert_store",
        "tidy_cross_cluster_revoked_certs",
        "tidy_expired_issuers",
        "tidy_invalid_certs",
        "tidy_move_legacy_ca_bundle",
        "tidy_revocation_queue",
        "tidy_revoked_cert_issuer_associations",
        "tidy_revoked_certs",
    ]);
    config.copy_durations(&[
        "acme_account_safety_buffer",
        "interval_duration",
        "issuer_safety_buffer",
        "max_startup_backoff_duration",
        "min_startup_backoff_duration",
        "revocation_queue_safety_buffer",
        "revoked_safety_buffer",
        "safety_buffer",
    ])?;

    let pause = Duration::from_nanos(config.take("pause_duration")?);
    config.set("pause_duration", duration::format_go(pause));
    // Strongroom has no such records to tidy.
    config.ignore(&["tidy_cert_metadata", "tidy_cmpv2_nonce_store"]);
    config.into_request()
}
