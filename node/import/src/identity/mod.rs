//! The identity mount of a namespace, and the namespace's login MFA.
//!
//! Invariant: no entity, group or login enforcement is left out while its logins go on. They would create new entities, without the
//! denials and the MFA of the old ones. So a record of these that cannot be converted stops the import.

mod buckets;
mod entities;
mod groups;
mod messages;
mod mfa;
mod oidc;
#[cfg(test)]
mod tests;

use std::collections::HashSet;

use strongroom_identity::import;
use strongroom_kit::{Cx, Failure, Transaction, case::Case as _};

use self::{entities::Entities, groups::Groups};
use crate::{
    Error,
    error::Problem,
    job::{Job, SourceNamespace},
    source::time::Timestamp,
};

pub(crate) fn convert(job: &Job<'_, '_>, namespaces: &[SourceNamespace]) -> Result<(), Error> {
    // Says how the source compared names when it last started.
    job.source.unneeded(&["casesensitivity"]);
    let mfa = mfa::convert(job, namespaces)?;
    let policies = Restrictions::find(job)?;
    let entities = Entities::survey(job, namespaces)?;
    let groups = Groups::survey(job, namespaces, &entities)?;
    groups.convert(&entities, &policies, &mfa)?;
    entities.convert(|number| groups.of_entity(number), &policies, &mfa)?;
    mfa.finish();
    oidc::convert(job)
}

/// Which ACL policies of the namespace may take rights away. It errs towards yes.
#[derive(Default)]
struct Restrictions {
    /// Their names.
    policies: HashSet<String>,
    /// Whether one of them has a template with the name of an entity.
    use_entity_names: bool,
    /// Whether one of them has a template with the name of a group.
    use_group_names: bool,
}

impl Restrictions {
    fn find(job: &Job<'_, '_>) -> Result<Self, Error> {
        let folder = job.context.source.folder(&job.namespace.folder);
        let folder = folder.below("sys/policy/");
        let mut found = Self::default();
        for name in folder.names("") {
            let stored = folder.get(name)?.unwrap_or_default();
            let text = String::from_utf8_lossy(&stored);
            let words = ["deny", "_parameters", "_wrapping_ttl"];
            if words.iter().any(|word| text.contains(*word)) {
                found.policies.insert(name.fold_case());
                found.use_entity_names |= text.contains("identity.entity.name");
                found.use_group_names |= text.contains("identity.groups.");
            }
        }
        Ok(found)
    }
}

/// In an attempt: runs a function of [`import`]. What it stores does not stay in memory.
fn store(
    job: &Job<'_, '_>,
    work: impl FnOnce(&Transaction<'_>) -> Result<(), Failure>,
) -> Result<(), Problem> {
    job.run_once(async move |cx: Cx<'_>| work(cx.store))
}

/// An attempt that stops the import if it fails.
fn required(
    job: &Job<'_, '_>,
    subject: &str,
    work: impl FnOnce() -> Result<(), Problem>,
) -> Result<(), Error> {
    let outcome = job.attempt(subject, || {
        work().map_err(|problem| match problem {
            Problem::Record(reason) => Problem::Fatal(Error::Unsupported(format!(
                "{}: {subject} cannot be imported, and logins would lose restrictions without it: {reason}",
                job.mount.target.path
            ))),
            Problem::Fatal(error) => Problem::Fatal(error),
        })
    });
    outcome.map(|_| ())
}

/// The ID of a record's namespace. Records that are older than namespaces have none.
fn namespace_id(stored: &str) -> &str {
    if stored.is_empty() { "root" } else { stored }
}

fn ms(time: Option<Timestamp>) -> u64 {
    time.map_or(0, Timestamp::ms)
}

fn alias(alias: messages::Alias) -> import::Alias {
    import::Alias {
        id: alias.id,
        name: alias.name,
        mount_accessor: alias.mount_accessor,
        metadata: alias.metadata,
        custom_metadata: alias.custom_metadata,
        external_id: alias.external_id,
        issuer: alias.issuer,
        merged_from: alias.merged_from,
        created: ms(alias.created),
        updated: ms(alias.updated),
    }
}

/// What Strongroom finds an alias by.
fn alias_key(alias: &messages::Alias) -> String {
    format!("{}/{}", alias.mount_accessor, alias.name.legacy_case())
}

/// Whether the mount of `alias` is imported, so that somebody can log in with it.
fn is_in_use(job: &Job<'_, '_>, alias: &messages::Alias) -> bool {
    let mut mounts = job.namespace.mounts.iter();
    mounts.any(|mount| mount.target.accessor == alias.mount_accessor)
}

/// In an attempt: `names` without the root policy, which only a token can have.
fn without_root(job: &Job<'_, '_>, subject: &str, mut names: Vec<String>) -> Vec<String> {
    let count = names.len();
    names.retain(|name| name.trim().fold_case() != "root");
    if names.len() < count {
        job.changed(subject, "the root policy was removed from its policies");
    }
    names
}

/// Adds `name` to `taken`. If it is there already, without regard to case, appends `id` to it and returns true.
fn make_unique(taken: &mut HashSet<String>, name: &mut String, id: &str) -> bool {
    let mut renamed = false;
    while !taken.insert(name.legacy_case()) {
        *name = format!("{name}-{id}");
        renamed = true;
    }
    renamed
}
