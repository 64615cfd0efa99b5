//! Converts ACME settings, accounts with their certificates, and external account bindings.
//!
//! In a list of fields to copy, `a=b` copies the stored field `a` to the request field `b`.

use std::collections::HashMap;

use strongroom_pki::import::{self, AcmeAccount};

use super::take_base64_bytes;
use crate::{
    ImportError,
    error::ConversionError,
    job::MountJob,
    source::{ConversionStatus, json_record::JsonRecord},
};

const ACCOUNTS_PREFIX: &str = "acme/accounts/";

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    job.convert_record("config/acme", |json| {
        convert_settings(job, JsonRecord::parse(json)?)
    })?;

    let last_expiries = convert_certificates(job)?;
    for id in job
        .source
        .relative_paths(ACCOUNTS_PREFIX)
        .filter(|id| !id.contains('/'))
    {
        job.convert_record(&[ACCOUNTS_PREFIX, id].concat(), |json| {
            let new_account =
                parse_account(JsonRecord::parse(json)?, last_expiries.get(id).copied())?;
            job.run_in_engine_without_readback(async |cx| import::acme_account(cx, id, new_account))
        })?;
    }

    job.convert_each("acme/eab/", |id, json| {
        let mut binding = JsonRecord::parse(json)?;
        let key = take_base64_bytes(&mut binding, "private-bytes")?;
        let directory: String = binding.take("acme-directory")?;
        let created_ms = binding.take_unix_ms("created-on")?;
        binding.ignore(&["key-id", "key-type"]);
        binding.reject_unhandled_fields()?;
        job.run_in_engine_without_readback(async |cx| {
            import::acme_binding(cx, id, &key, &directory, created_ms)
        })
    })?;

    // An index of the accounts, and the queue of challenges to validate.
    job.source
        .mark_unneeded(&["acme/account-thumbprints/", "acme/validations/"]);
    Ok(())
}

fn convert_settings(job: &MountJob<'_, '_>, mut config: JsonRecord) -> Result<(), ConversionError> {
    config.copy_nonzero(&[
        "allow_role_ext_key_usage",
        "challenge_excluded_ip_ranges",
        "challenge_permitted_ip_ranges",
        "dns_resolver",
        "eab_policy_name=eab_policy",
        "enabled",
    ]);
    // The stored name really ends with `=`. Both lists are always sent: an empty list allows
    // nothing, unlike the default.
    for name in ["allowed_issuers=", "allowed_roles"] {
        let allowed: Vec<String> = config.take(name)?;
        config.set(name.trim_end_matches('='), allowed);
    }
    config.set("default_directory_policy", "forbid");
    config.copy_nonzero(&["default_directory_policy"]);
    config.copy_durations(&["max_ttl"])?;
    let fields = config.into_request()?;
    job.run_in_engine(async |cx| import::acme_settings(cx, &fields).await)
}

/// Converts the records in each account's folder that name the certificates issued to it. Returns
/// the latest certificate expiry of each account, in seconds since the Unix epoch.
fn convert_certificates<'a>(job: &MountJob<'_, 'a>) -> Result<HashMap<&'a str, i64>, ImportError> {
    let mut last_expiries = HashMap::<&str, i64>::new();
    for name in job.source.relative_paths(ACCOUNTS_PREFIX) {
        let path = [ACCOUNTS_PREFIX, name].concat();
        let Some((account, rest)) = name.split_once('/') else {
            continue;
        };
        if rest.starts_with("orders/") || rest.starts_with("authorizations/") {
            // Orders are not imported: the client starts a new one.
            job.source.mark(&path, ConversionStatus::Unneeded);
        } else if rest.starts_with("certs/") {
            // `rest` is also the storage path of the certificate, unless tidy has removed it.
            let Some(der) = job.source.get(rest)? else {
                job.source.mark(&path, ConversionStatus::Unneeded);
                continue;
            };
            let expiry = job.convert_record(&path, |_| {
                job.run_in_engine_without_readback(async |cx| {
                    import::acme_certificate(cx, account, &der)
                })
            })?;
            if let Some(expiry) = expiry {
                let latest_expiry = last_expiries.entry(account).or_insert(expiry);
                *latest_expiry = expiry.max(*latest_expiry);
            }
        }
    }
    Ok(last_expiries)
}

fn parse_account(
    mut stored: JsonRecord,
    last_expiry: Option<i64>,
) -> Result<AcmeAccount, ConversionError> {
    let binding = match stored.peek("eab") {
        Some(_) => {
            let mut binding = stored.take_object("eab")?;
            Some((binding.take("key-id")?, binding.take_unix_ms("created-on")?))
        }
        None => None,
    };

    let recorded_expiry =
        i64::try_from(stored.take_unix_ms("account-max-cert-expiry")? / 1000).ok();
    let new_account = AcmeAccount {
        key: take_base64_bytes(&mut stored, "jwk")?.to_vec(),
        status: stored.take("status")?,
        contact: stored.take("contact")?,
        directory: stored.take("acme-directory")?,
        created_ms: stored.take_unix_ms("account-created-date")?,
        revoked_ms: Some(stored.take_unix_ms("account-revoked-date")?).filter(|ms| *ms != 0),
        binding,
        last_expiry: last_expiry.max(recorded_expiry.filter(|seconds| *seconds != 0)),
    };

    stored.ignore(&["terms-of-service-agreed"]);
    stored.reject_unhandled_fields()?;
    Ok(new_account)
}
