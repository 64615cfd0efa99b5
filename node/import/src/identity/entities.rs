//! Converts entities and their aliases. The buckets are read twice, so that only IDs and names stay
//! in memory.
//!
//! The source tolerates duplicates that Strongroom cannot distinguish. If several entities have the
//! same alias of an imported mount, all of them are disabled: a login could otherwise reach another
//! user's entity.
//!
//! A *restrictive* policy is an ACL policy that may deny or limit access. A *bucket* is a record
//! into which the source packs many entities.

use std::collections::{BTreeSet, HashMap, HashSet};

use prost::Message as _;
use strongroom_identity::import;

use super::{
    RestrictivePolicies, alias_key, buckets, convert_alias, is_alias_mount_imported, make_unique,
    messages::{AliasProto, EntityProto, LocalAliasesProto},
    mfa::MfaConverter,
    run_in_transaction, unix_ms_or_zero, without_root_policy,
};
use crate::{
    FindingEffect, ImportError,
    error::ConversionError,
    job::{MountJob, SourceNamespace},
};

/// The result of the first pass over all entities, without which no entity can be converted.
pub(super) struct EntityConverter<'j, 'a> {
    job: &'j MountJob<'j, 'a>,
    /// The index of each entity, counted from 0.
    index_by_id: HashMap<String, usize>,
    /// The protobuf-encoded aliases of local (not replicated) mounts, by the entity's ID.
    local_aliases: HashMap<String, Vec<u8>>,
    /// The lookup keys ([`alias_key`]) of the aliases that several entities have.
    duplicate_alias_keys: HashSet<String>,
}

/// The identifiers that the entities converted so far use.
#[derive(Default)]
struct UsedEntityIdentifiers {
    names: HashSet<String>,
    external_ids: HashSet<String>,
    /// Lookup keys ([`alias_key`]), but only of the aliases that several entities have.
    aliases: HashSet<String>,
}

impl<'j, 'a> EntityConverter<'j, 'a> {
    pub(super) fn scan(
        job: &'j MountJob<'j, 'a>,
        namespaces: &[SourceNamespace],
    ) -> Result<Self, ImportError> {
        let mut converter = Self {
            job,
            index_by_id: HashMap::new(),
            local_aliases: HashMap::new(),
            duplicate_alias_keys: HashSet::new(),
        };
        buckets::for_each_item(job, &buckets::LOCAL_ALIASES, |id, message| {
            converter.local_aliases.insert(id, message);
            Ok(())
        })?;

        let mut entity_index_by_alias = HashMap::new();
        buckets::for_each_item(job, &buckets::ENTITIES, |_, message| {
            let entity = converter.decode_entity(&message)?;
            if !buckets::belongs_to_namespace(job, namespaces, &entity.namespace_id)? {
                job.add_finding(
                    FindingEffect::NotImported,
                    &report_subject(&entity),
                    buckets::NO_NAMESPACE_REASON,
                );
                return Ok(());
            }

            let entity_index = converter.index_by_id.len();
            for alias in &entity.aliases {
                if *entity_index_by_alias
                    .entry(alias_key(alias))
                    .or_insert(entity_index)
                    != entity_index
                {
                    converter.duplicate_alias_keys.insert(alias_key(alias));
                }
            }
            match converter.index_by_id.insert(entity.id, entity_index) {
                Some(_) => Err(ConversionError::skipped("two entities have the same ID")),
                None => Ok(()),
            }
        })?;
        Ok(converter)
    }

    pub(super) fn count(&self) -> usize {
        self.index_by_id.len()
    }

    /// Returns the index of an entity, which is below [`Self::count`], or `None` if it does not
    /// exist.
    pub(super) fn index_of(&self, id: &str) -> Option<usize> {
        self.index_by_id.get(id).copied()
    }

    /// Decodes an entity and merges in its local aliases.
    fn decode_entity(&self, message: &[u8]) -> Result<EntityProto, ConversionError> {
        let mut entity = EntityProto::decode(message)?;
        if let Some(local) = self.local_aliases.get(&entity.id) {
            let local = LocalAliasesProto::decode(local.as_slice())?.aliases;
            let is_local =
                |alias: &AliasProto| local.iter().any(|local_alias| local_alias.id == alias.id);
            entity.aliases.retain(|alias| !is_local(alias));
            entity.aliases.extend(local);
        }
        Ok(entity)
    }

    /// Converts all entities. `groups_of` returns the IDs of an entity's groups, given its index.
    pub(super) fn convert(
        &self,
        groups_of: impl Fn(usize) -> BTreeSet<String>,
        restrictive_policies: &RestrictivePolicies,
        mfa: &MfaConverter<'_, '_>,
    ) -> Result<(), ImportError> {
        let job = self.job;
        let mut used = UsedEntityIdentifiers::default();
        buckets::for_each_item(job, &buckets::ENTITIES, |_, message| {
            let mut entity = self.decode_entity(&message)?;
            let Some(entity_index) = self.index_of(&entity.id) else {
                return Ok(());
            };
            let subject = report_subject(&entity);
            self.deduplicate_name_and_external_id(&mut entity, &mut used, restrictive_policies);
            self.deduplicate_aliases(&mut entity, &mut used);
            mfa.convert_secrets(&entity)?;

            let entity = import::ImportedEntity {
                id: entity.id,
                name: entity.name,
                metadata: entity.metadata,
                policies: without_root_policy(job, &subject, entity.policies),
                disabled: entity.disabled,
                external_id: entity.external_id,
                aliases: entity.aliases.into_iter().map(convert_alias).collect(),
                groups: groups_of(entity_index),
                merged: entity.merged,
                created: unix_ms_or_zero(entity.created),
                updated: unix_ms_or_zero(entity.updated),
            };
            run_in_transaction(job, |store| import::entity(store, entity))
        })
    }

    /// Makes the entity's name and external ID unique.
    fn deduplicate_name_and_external_id(
        &self,
        entity: &mut EntityProto,
        used: &mut UsedEntityIdentifiers,
        restrictive_policies: &RestrictivePolicies,
    ) {
        let job = self.job;
        let subject = report_subject(entity);

        if make_unique(&mut used.names, &mut entity.name, &entity.id) {
            let renamed = format!(
                "renamed to {:?}, because another entity has the same name apart from case",
                entity.name
            );
            if restrictive_policies.use_entity_names {
                entity.disabled = true;
                let reason = format!(
                    "{renamed}, and disabled, because a restrictive policy uses \
                     identity.entity.name; check its rights, then enable it"
                );
                job.add_finding(FindingEffect::Disabled, &subject, reason);
            } else {
                job.report_difference(&subject, renamed);
            }
        }

        if !entity.external_id.is_empty() && !used.external_ids.insert(entity.external_id.clone()) {
            entity.external_id.clear();
            job.report_difference(
                &subject,
                "its external_id was removed, because another entity has the same",
            );
        }
    }

    /// Removes duplicate aliases, so that each alias is on one entity, once. Disables the entity if
    /// it shares an alias of an imported mount.
    fn deduplicate_aliases(&self, entity: &mut EntityProto, used: &mut UsedEntityIdentifiers) {
        let job = self.job;
        let subject = report_subject(entity);
        let mut seen_keys = HashSet::new();
        for alias in std::mem::take(&mut entity.aliases) {
            let key = alias_key(&alias);
            let description = format!("the alias {:?} of {}", alias.name, alias.mount_accessor);
            let is_shared = self.duplicate_alias_keys.contains(&key);
            let keeps_alias =
                seen_keys.insert(key.clone()) && (!is_shared || used.aliases.insert(key));

            if is_shared && is_alias_mount_imported(job, &alias) {
                entity.disabled = true;
                let owner = if keeps_alias { "this" } else { "the other" };
                let reason = format!(
                    "another entity also has {description}, apart from case, so both are disabled \
                     and {owner} entity keeps it; merge them or correct the alias, then enable \
                     them"
                );
                job.add_finding(FindingEffect::Disabled, &subject, reason);
            } else if !keeps_alias {
                job.report_difference(
                    &subject,
                    format!("{description} is a duplicate, and was removed"),
                );
            }
            if keeps_alias {
                entity.aliases.push(alias);
            }
        }
    }
}

fn report_subject(entity: &EntityProto) -> String {
    format!("entity/id/{}", entity.id)
}
