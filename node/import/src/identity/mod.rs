//! Converts the identity mount of a namespace, and the namespace's login MFA.
//!
//! Invariant: no entity, group or login enforcement is left out while its users can still log in.
//! Their logins would create new entities, without the denials and the MFA of the old ones. So any
//! such record that cannot be converted stops the import.

mod buckets;
mod entities;
mod groups;
mod messages;
mod mfa;
mod oidc;
pub(crate) mod shared_buckets;
#[cfg(test)]
mod tests;

use std::collections::HashSet;

use strongroom_identity::import;
use strongroom_kit::{Cx, Failure, Transaction, case::Case as _};

use self::{entities::EntityConverter, groups::GroupConverter};
use crate::{
    ImportError,
    error::ConversionError,
    job::{MountJob, SourceNamespace},
    source::time::Timestamp,
};

pub(crate) fn convert(
    job: &MountJob<'_, '_>,
    namespaces: &[SourceNamespace],
) -> Result<(), ImportError> {
    // This record says how the source compared names when it last started.
    job.source.mark_unneeded(&["casesensitivity"]);
    let mfa = mfa::convert(job, namespaces)?;
    let restrictive_policies = RestrictivePolicies::load(job)?;
    let entities = EntityConverter::scan(job, namespaces)?;
    let groups = GroupConverter::scan(job, namespaces, &entities)?;
    groups.convert(&entities, &restrictive_policies, &mfa)?;
    entities.convert(
        |entity_index| groups.group_ids_of_entity(entity_index),
        &restrictive_policies,
        &mfa,
    )?;
    mfa.mark_remaining_secrets_unneeded();
    oidc::convert(job)
}

/// The ACL policies of the namespace that may restrict access. The check is a text search that errs
/// toward including a policy.
#[derive(Default)]
struct RestrictivePolicies {
    /// Their names, case-folded.
    names: HashSet<String>,
    /// Whether one of them uses an entity's name in a template.
    use_entity_names: bool,
    /// Whether one of them uses `identity.groups`, and so perhaps a group's name, in a template.
    use_group_names: bool,
}

impl RestrictivePolicies {
    fn load(job: &MountJob<'_, '_>) -> Result<Self, ImportError> {
        let folder = job.context.source.folder(&job.namespace.folder);
        let folder = folder.subfolder("sys/policy/");
        let mut restrictive = Self::default();
        for name in folder.relative_paths("") {
            let stored = folder.get(name)?.unwrap_or_default();
            let text = String::from_utf8_lossy(&stored);
            let keywords = ["deny", "_parameters", "_wrapping_ttl"];
            if keywords.iter().any(|keyword| text.contains(*keyword)) {
                restrictive.names.insert(name.fold_case());
                restrictive.use_entity_names |= text.contains("identity.entity.name");
                restrictive.use_group_names |= text.contains("identity.groups.");
            }
        }
        Ok(restrictive)
    }
}

/// In an [atomic conversion](MountJob::convert_atomically): runs a function of [`import`]. Later
/// transactions cannot read its writes.
fn run_in_transaction(
    job: &MountJob<'_, '_>,
    work: impl FnOnce(&Transaction<'_>) -> Result<(), Failure>,
) -> Result<(), ConversionError> {
    job.run_in_engine_without_readback(async move |cx: Cx<'_>| work(cx.store))
}

/// Runs an atomic conversion that stops the import if it fails.
fn convert_or_abort_import(
    job: &MountJob<'_, '_>,
    subject: &str,
    work: impl FnOnce() -> Result<(), ConversionError>,
) -> Result<(), ImportError> {
    let outcome = job.convert_atomically(subject, || {
        work().map_err(|problem| match problem {
            ConversionError::Skipped(reason) => {
                let message = format!(
                    "{}: {subject} cannot be imported, and logins would lose restrictions without \
                     it: {reason}",
                    job.mount.target.path
                );
                ConversionError::Fatal(ImportError::Unsupported(message))
            }
            ConversionError::Fatal(error) => ConversionError::Fatal(error),
        })
    });
    outcome.map(|_| ())
}

/// Returns the ID of a record's namespace. Records that predate namespaces store none.
fn namespace_id_or_root(stored: &str) -> &str {
    if stored.is_empty() { "root" } else { stored }
}

fn unix_ms_or_zero(time: Option<Timestamp>) -> u64 {
    time.map_or(0, Timestamp::to_millis)
}

fn convert_alias(alias: messages::AliasProto) -> import::ImportedAlias {
    import::ImportedAlias {
        id: alias.id,
        name: alias.name,
        mount_accessor: alias.mount_accessor,
        metadata: alias.metadata,
        custom_metadata: alias.custom_metadata,
        external_id: alias.external_id,
        issuer: alias.issuer,
        merged_from: alias.merged_from,
        created: unix_ms_or_zero(alias.created),
        updated: unix_ms_or_zero(alias.updated),
    }
}

/// Returns the key by which Strongroom looks up an alias: the mount's accessor, and the name
/// lowercased as Strongroom's stored names are (`legacy_lowercase`, which differs from Vault's case
/// folding).
fn alias_key(alias: &messages::AliasProto) -> String {
    format!("{}/{}", alias.mount_accessor, alias.name.legacy_lowercase())
}

/// Whether the mount of `alias` is imported, so that a client can log in with the alias.
fn is_alias_mount_imported(job: &MountJob<'_, '_>, alias: &messages::AliasProto) -> bool {
    let mut mounts = job.namespace.mounts.iter();
    mounts.any(|mount| mount.target.accessor == alias.mount_accessor)
}

/// In an atomic conversion: returns `names` without the root policy, which only a token can have.
fn without_root_policy(
    job: &MountJob<'_, '_>,
    subject: &str,
    mut names: Vec<String>,
) -> Vec<String> {
    let count = names.len();
    names.retain(|name| name.trim().fold_case() != "root");
    if names.len() < count {
        job.report_difference(subject, "the root policy was removed from its policies");
    }
    names
}

/// Adds `name` to `used_names`. If it is already there, ignoring case, appends `id` to `name`
/// first. Returns whether it was renamed.
fn make_unique(used_names: &mut HashSet<String>, name: &mut String, id: &str) -> bool {
    let mut renamed = false;
    while !used_names.insert(name.legacy_lowercase()) {
        *name = format!("{name}-{id}");
        renamed = true;
    }
    renamed
}
