//! ACME settings, accounts with their certificates, and external account bindings.

use std::collections::HashMap;

use strongroom_pki::import::{self, AcmeAccount};

use super::bytes;
use crate::{
    Error,
    error::Problem,
    job::Job,
    source::{Fate, object::Object},
};

const ACCOUNTS: &str = "acme/accounts/";

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    job.record("config/acme", |json| settings(job, Object::parse(json)?))?;
    let last_expiries = certificates(job)?;
    for id in job.source.names(ACCOUNTS).filter(|id| !id.contains('/')) {
        job.record(&[ACCOUNTS, id].concat(), |json| {
            let new = account(Object::parse(json)?, last_expiries.get(id).copied())?;
            job.run_once(async |cx| import::acme_account(cx, id, new))
        })?;
    }
    job.each("acme/eab/", |id, json| {
        let mut binding = Object::parse(json)?;
        let key = bytes(&mut binding, "private-bytes")?;
        let directory: String = binding.take("acme-directory")?;
        let created_ms = binding.ms("created-on")?;
        binding.ignore(&["key-id", "key-type"]);
        binding.finish()?;
        job.run_once(async |cx| import::acme_binding(cx, id, &key, &directory, created_ms))
    })?;
    // An index of the accounts, and the queue of challenges.
    job.source
        .unneeded(&["acme/account-thumbprints/", "acme/validations/"]);
    Ok(())
}

fn settings(job: &Job<'_, '_>, mut config: Object) -> Result<(), Problem> {
    config.copy_set(&[
        "allow_role_ext_key_usage",
        "challenge_excluded_ip_ranges",
        "challenge_permitted_ip_ranges",
        "dns_resolver",
        "eab_policy_name=eab_policy",
        "enabled",
    ]);
    // The stored name does end with `=`. An empty list allows nothing, unlike the default.
    for name in ["allowed_issuers=", "allowed_roles"] {
        let allowed: Vec<String> = config.take(name)?;
        config.set(name.trim_end_matches('='), allowed);
    }
    config.set("default_directory_policy", "forbid");
    config.copy_set(&["default_directory_policy"]);
    config.copy_durations(&["max_ttl"])?;
    let fields = config.finish()?;
    job.run(async |cx| import::acme_settings(cx, &fields).await)
}

/// Converts the records below the accounts. Returns when the last certificate of each account expires.
fn certificates<'a>(job: &Job<'_, 'a>) -> Result<HashMap<&'a str, i64>, Error> {
    let mut last_expiries = HashMap::<&str, i64>::new();
    for name in job.source.names(ACCOUNTS) {
        let path = [ACCOUNTS, name].concat();
        let Some((account, rest)) = name.split_once('/') else {
            continue;
        };
        if rest.starts_with("orders/") || rest.starts_with("authorizations/") {
            // A client starts a new order.
            job.source.mark(&path, Fate::Unneeded);
        } else if rest.starts_with("certs/") {
            // `rest` is also the path of the certificate, unless tidy has removed that.
            let Some(der) = job.source.get(rest)? else {
                job.source.mark(&path, Fate::Unneeded);
                continue;
            };
            let expiry = job.record(&path, |_| {
                job.run_once(async |cx| import::acme_certificate(cx, account, &der))
            })?;
            if let Some(expiry) = expiry {
                let last = last_expiries.entry(account).or_insert(expiry);
                *last = expiry.max(*last);
            }
        }
    }
    Ok(last_expiries)
}

fn account(mut stored: Object, last_expiry: Option<i64>) -> Result<AcmeAccount, Problem> {
    let binding = match stored.peek("eab") {
        Some(_) => {
            let mut binding = stored.object("eab")?;
            Some((binding.take("key-id")?, binding.ms("created-on")?))
        }
        None => None,
    };
    let recorded = i64::try_from(stored.ms("account-max-cert-expiry")? / 1000).ok();
    let new = AcmeAccount {
        key: bytes(&mut stored, "jwk")?.to_vec(),
        status: stored.take("status")?,
        contact: stored.take("contact")?,
        directory: stored.take("acme-directory")?,
        created_ms: stored.ms("account-created-date")?,
        revoked_ms: Some(stored.ms("account-revoked-date")?).filter(|ms| *ms != 0),
        binding,
        last_expiry: last_expiry.max(recorded.filter(|seconds| *seconds != 0)),
    };
    stored.ignore(&["terms-of-service-agreed"]);
    stored.finish()?;
    Ok(new)
}
