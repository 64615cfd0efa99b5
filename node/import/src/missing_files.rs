//! Looks for signs that a storage directory is an incomplete copy. Unlike a snapshot, it has no
//! checksums, so a record that belongs to a missing one is not assumed to be left from a crash.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{
    FindingEffect, ImportError, SourceSnapshot,
    job::{ConversionContext, MountJob, SourceNamespace},
    source::{SourceFolder, json_record::JsonRecord},
};

/// The records that every server has once it is initialized.
const ESSENTIAL_RECORDS: [&str; 5] = [
    "core/audit",
    "core/auth",
    "core/mounts",
    "sys/policy/default",
    "sys/token/salt",
];

pub(crate) fn require_essential_records(source: &SourceSnapshot) -> Result<(), ImportError> {
    let root = source.folder("");
    for path in ESSENTIAL_RECORDS {
        // OpenBao may store a table as a folder.
        if !root.contains(path) && !has_records(&root, &format!("{path}/")) {
            return Err(ImportError::Damaged(if source.is_directory() {
                format!("the directory is incomplete: it has no record {path}; copy it again")
            } else {
                format!("the copy of the source is incomplete: it has no record {path}")
            }));
        }
    }
    Ok(())
}

/// Runs after the converters.
pub(crate) fn report(
    context: &ConversionContext<'_>,
    namespaces: &[SourceNamespace],
) -> Result<(), ImportError> {
    let reason = "a directory has no checksums, so not every missing file is noticed; if it is a \
                  copy, compare this report's SHA-256 with that of a dry run on the original, or \
                  use -verify-against";
    context.add_finding(FindingEffect::Changed, "sys/", "storage directory", reason);
    for namespace in namespaces {
        for mount in &namespace.mounts {
            let job = MountJob::new(context, namespace, mount);
            for path in find_missing(&job)? {
                let reason = "it is missing, but other records need it; check that the directory \
                              is complete";
                job.add_finding(FindingEffect::NotImported, &path, reason);
            }
        }
    }
    Ok(())
}

fn has_records(records: &SourceFolder<'_>, folder: &str) -> bool {
    records.relative_paths(folder).next().is_some()
}

fn find_missing(job: &MountJob<'_, '_>) -> Result<BTreeSet<String>, ImportError> {
    let records = &job.source;
    let mut needed = BTreeSet::new();
    match job.mount.target.kind.as_str() {
        "approle" if has_records(records, "role_id/") => {
            needed.insert("salt".to_owned());
        }
        "transit" => {
            let names = records.relative_paths("archive/");
            needed.extend(names.map(|name| format!("policy/{name}")));
        }
        "pki" => {
            let issuer = read_id(records, "config/issuers", "default")?;
            needed.extend(issuer.map(|id| format!("config/issuer/{id}")));
            for id in records.relative_paths("config/issuer/") {
                let key = read_id(records, &format!("config/issuer/{id}"), "key_id")?;
                needed.extend(key.map(|id| format!("config/key/{id}")));
            }
        }
        _ => {}
    }
    needed.retain(|path| !records.contains(path));
    Ok(needed)
}

/// The text of a field of the JSON record at `path`, unless it is empty.
fn read_id(
    records: &SourceFolder<'_>,
    path: &str,
    field: &str,
) -> Result<Option<String>, ImportError> {
    let json = records.get(path)?.unwrap_or_default();
    let record = JsonRecord::parse(&json).ok();
    let value = record.as_ref().and_then(|record| record.peek(field));
    let id = value.and_then(Value::as_str).filter(|id| !id.is_empty());
    Ok(id.map(str::to_owned))
}
