//! The server's own records: namespaces, mount tables, policies, quotas, settings and audit devices.

mod audit;
mod leftovers;
mod lockout;
mod mount_entry;
mod namespaces;
mod policies;
mod quotas;
mod tables;
#[cfg(test)]
mod tests;
mod web;

use crate::{
    Effect, Error, Item,
    error::Problem,
    job::{Context, Job, SourceNamespace},
    source::Fate,
};

/// Reads the namespaces (parents first) and their mount tables, and sends the mounts.
pub(crate) fn mounts(
    context: &Context<'_>,
    seal_wrap: bool,
) -> Result<Vec<SourceNamespace>, Error> {
    let mut namespaces = namespaces::read(context)?;
    for namespace in &namespaces {
        policies::refuse_endpoint_policies(context, namespace)?;
    }
    tables::read(context, &mut namespaces, seal_wrap)?;
    for mount in namespaces.iter().flat_map(|namespace| &namespace.mounts) {
        context.send(Item::Mount(Box::new(mount.target.clone())))?;
    }
    Ok(namespaces)
}

/// Converts what a namespace keeps under `sys/`, but tokens and leases.
pub(crate) fn settings(job: &Job<'_, '_>, namespaces: &[SourceNamespace]) -> Result<(), Error> {
    policies::convert(job)?;
    lockout::convert(job)?;
    leftovers::account(job);
    if !job.namespace.path.is_empty() {
        return Ok(());
    }
    quotas::convert(job, namespaces)?;
    web::convert(job)?;
    audit::convert(job)?;
    job.note(
        Effect::Changed,
        "server configuration",
        "the server-wide default_lease_ttl, max_lease_ttl and user_lockout are in the source's configuration file, not in the snapshot; \
         copy the TTLs to the configuration of every node, and the lockout settings to each auth method's user_lockout_config",
    );
    Ok(())
}

/// An [attempt](Job::attempt) on the record at a full `path`, which lies outside the job's mount.
fn outside(
    job: &Job<'_, '_>,
    path: &str,
    subject: &str,
    work: impl FnOnce(&[u8]) -> Result<(), Problem>,
) -> Result<(), Error> {
    let all = job.context.source.folder("");
    if let Some(value) = all.get(path)? {
        let done = job.attempt(subject, || work(&value))?;
        all.mark(path, done.map_or(Fate::Reported, |()| Fate::Converted));
    }
    Ok(())
}

/// Stops the import for a record that nothing can be imported without.
fn essential(path: &str, problem: Problem) -> Error {
    match problem {
        Problem::Record(reason) => Error::Unsupported(format!("cannot import {path}: {reason}")),
        Problem::Fatal(error) => error,
    }
}

/// Marks the records in each folder directly below `prefix` whose name is not `is_known`.
fn mark_orphans(context: &Context<'_>, prefix: &str, is_known: impl Fn(&str) -> bool, fate: Fate) {
    for record in context.source.records(prefix) {
        let rest = record.path.strip_prefix(prefix).unwrap_or_default();
        if rest
            .split_once('/')
            .is_some_and(|(name, _)| !is_known(name))
        {
            context.source.mark(record, fate);
        }
    }
}
