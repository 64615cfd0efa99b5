//! Converts the service account library: `library/<set>`, `checkout/<account>` and
//! `password/<account>`. It runs after the leases, because only they name the borrowers' tokens.
//!
//! A lease outlives a check-in, so an account can have several. Only the newest one belongs to the
//! current check-out.

use std::collections::HashMap;

use serde_json::{Map, Value, json};
use strongroom_api::import::ImportedLease;
use strongroom_credentials::ldap::import::{
    self, ImportedCheckOut, ImportedLibraryAccount, ImportedLibrarySet,
};

use crate::{
    FindingEffect, ImportError, error::ConversionError, job::MountJob,
    source::json_record::JsonRecord,
};

/// The newest lease of each service account, by the UUID of its mount and its name.
#[derive(Default)]
pub(crate) struct CheckOutLeases(HashMap<(String, String), NewestCheckOutLease>);

#[derive(Clone, Default)]
struct NewestCheckOutLease {
    issued_ms: u64,
    check_out_id: String,
    token_accessor: String,
}

impl CheckOutLeases {
    /// Records `lease` if it is that of a check-out.
    pub(crate) fn add(&mut self, lease: &ImportedLease, token_accessor: &str) {
        let field = |name: &str| lease.internal.get("check_out")?.get(name)?.as_str();
        let Some((account, id)) = field("service_account_name").zip(field("id")) else {
            return;
        };
        let newest = self
            .0
            .entry((lease.mount.clone(), account.to_owned()))
            .or_default();
        if newest.issued_ms <= lease.issued_ms {
            *newest = NewestCheckOutLease {
                issued_ms: lease.issued_ms,
                check_out_id: id.to_owned(),
                token_accessor: token_accessor.to_owned(),
            };
        }
    }
}

pub(super) fn lease_data(
    lease_id: &str,
    mut data: JsonRecord,
) -> Result<Map<String, Value>, ConversionError> {
    let check_out = json!({
        "set_name": data.take_required("set_name")?,
        "service_account_name": data.take_required("service_account_name")?,
        "id": lease_id.rsplit('/').next(),
    });
    Ok(Map::from_iter([("check_out".to_owned(), check_out)]))
}

pub(crate) fn convert(job: &MountJob<'_, '_>, leases: &CheckOutLeases) -> Result<(), ImportError> {
    job.convert_each("library/", |name, json| {
        let mut stored = JsonRecord::parse(json)?;
        let names: Vec<String> = stored.take("service_account_names")?;
        let accounts = names
            .into_iter()
            .map(|name| read_account(job, name, leases));
        let set = ImportedLibrarySet {
            accounts: accounts.collect::<Result<_, _>>()?,
            ttl: stored.take_seconds("ttl")?,
            max_ttl: stored.take_seconds("max_ttl")?,
            disable_check_in_enforcement: stored.take("disable_check_in_enforcement")?,
        };
        stored.reject_unhandled_fields()?;
        job.run_in_engine_without_readback(async |cx| import::library_set(cx, name, set).await)
    })?;
    let reason = "the source changed this account's password, but it is in no imported set; add \
                  it to one, or reset its password in the directory";
    job.report_unhandled_records("password/", FindingEffect::NotImported, reason);
    job.source.mark_unneeded(&["checkout/"]);
    Ok(())
}

fn read_account(
    job: &MountJob<'_, '_>,
    name: String,
    leases: &CheckOutLeases,
) -> Result<ImportedLibraryAccount, ConversionError> {
    let read = |path: &str| {
        let record = job.consume_record(path)?;
        record.ok_or_else(|| ConversionError::Skipped(format!("its record {path} is missing")))
    };
    let password = serde_json::from_slice(&read(&format!("password/{name}"))?)?;
    let path = format!("checkout/{name}");
    let mut state = JsonRecord::parse(&read(&path)?)?;
    let mut check_out = None;
    if !state.take::<bool>("is_available")? {
        let lease = leases.0.get(&(job.mount.target.uuid.clone(), name.clone()));
        if lease.is_none() {
            let reason = "it has no lease, so it stays checked out until you check it in at \
                          library/manage/SET/check-in";
            job.report_difference(&path, reason);
        }
        let lease = lease.cloned().unwrap_or_default();
        check_out = Some(ImportedCheckOut {
            id: lease.check_out_id,
            entity_id: state.take("borrower_entity_id")?,
            token_accessor: lease.token_accessor,
        });
    }
    Ok(ImportedLibraryAccount {
        name,
        password,
        check_out,
    })
}
