//! Converts the server's own records: namespaces, mount tables, policies, quotas, settings and
//! audit devices.

mod audit;
mod http_settings;
mod lockout;
mod mount_entry;
mod mount_tables;
mod namespaces;
mod policies;
mod quotas;
#[cfg(test)]
mod tests;
mod unconverted;

use crate::{
    FindingEffect, ImportError, ImportItem, SourceProduct, SourceSnapshot,
    error::ConversionError,
    job::{ConversionContext, MountJob, SourceNamespace},
    plugin_records,
    snapshot::USE_RUNNING_SERVER,
    source::ConversionStatus,
};

/// Reads the namespaces (parents first) and their mount tables, and sends the mounts.
pub(crate) fn convert_mounts(
    context: &ConversionContext<'_>,
    seal_wrap: bool,
) -> Result<Vec<SourceNamespace>, ImportError> {
    let mut namespaces = namespaces::read(context)?;
    for namespace in &namespaces {
        policies::reject_sentinel_endpoint_policies(context, namespace)?;
    }
    mount_tables::read(context, &mut namespaces, seal_wrap)?;
    for mount in namespaces.iter().flat_map(|namespace| &namespace.mounts) {
        context.send(ImportItem::Mount(Box::new(mount.target.clone())))?;
    }
    Ok(namespaces)
}

/// Converts a namespace's records under `sys/`, except tokens and leases.
pub(crate) fn convert_settings(
    job: &MountJob<'_, '_>,
    namespaces: &[SourceNamespace],
) -> Result<(), ImportError> {
    policies::convert(job)?;
    lockout::convert(job)?;
    unconverted::mark_and_report(job);
    plugin_records::convert_catalog(job)?;
    if !job.namespace.path.is_empty() {
        return Ok(());
    }
    quotas::convert(job, namespaces)?;
    http_settings::convert(job)?;
    audit::convert(job)?;
    job.add_finding(
        FindingEffect::Changed,
        "server configuration",
        "the server-wide default_lease_ttl, max_lease_ttl and user_lockout are in the source's \
         configuration file, not in the snapshot; copy them to the configuration of every \
         node",
    );
    Ok(())
}

/// Runs an atomic [conversion](MountJob::convert_atomically) to convert the record at the full
/// `path`, which lies outside the job's mount.
fn convert_record_outside_mount(
    job: &MountJob<'_, '_>,
    path: &str,
    subject: &str,
    work: impl FnOnce(&[u8]) -> Result<(), ConversionError>,
) -> Result<(), ImportError> {
    let records = job.context.source.folder("");
    if let Some(value) = records.get(path)? {
        let converted = job.convert_atomically(subject, || work(&value))?;
        records.mark(
            path,
            converted.map_or(ConversionStatus::Reported, |()| ConversionStatus::Converted),
        );
    }
    Ok(())
}

/// For a source with namespaces: fails if it is a snapshot or directory of Vault Enterprise.
fn require_known_layout(source: &SourceSnapshot) -> Result<(), ImportError> {
    if source.product == SourceProduct::OpenBao || source.is_enterprise() {
        return Ok(());
    }
    Err(ImportError::Unsupported(format!(
        "the snapshot has Vault Enterprise namespaces: {USE_RUNNING_SERVER}"
    )))
}

/// Turns the error of a record that the import cannot do without into one that stops the import.
fn into_fatal_error(path: &str, cause: ConversionError) -> ImportError {
    match cause {
        ConversionError::Skipped(reason) => {
            ImportError::Unsupported(format!("cannot import {path}: {reason}"))
        }
        ConversionError::Fatal(error) => error,
    }
}

/// Marks the records in each folder directly below `prefix` for whose name `is_known` is false.
fn mark_unknown_folders(
    context: &ConversionContext<'_>,
    prefix: &str,
    is_known: impl Fn(&str) -> bool,
    status: ConversionStatus,
) {
    for record in context.source.records(prefix) {
        let rest = record.path.strip_prefix(prefix).unwrap_or_default();
        if rest
            .split_once('/')
            .is_some_and(|(name, _)| !is_known(name))
        {
            context.source.mark(record, status);
        }
    }
}
