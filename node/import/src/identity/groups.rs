//! Converts groups. The source stores a group's members in the group; Strongroom stores an entity's
//! groups in the entity.
//!
//! A *restrictive* policy is an ACL policy that may deny or limit access. A *bucket* is a record
//! into which the source packs many groups.

use std::collections::{BTreeSet, HashMap, HashSet};

use prost::Message as _;
use strongroom_identity::import;
use strongroom_kit::case::Case as _;

use super::{
    RestrictivePolicies, alias_key, buckets, convert_alias, entities::EntityConverter,
    is_alias_mount_imported, make_unique, messages::GroupProto, mfa::MfaConverter,
    run_in_transaction, unix_ms_or_zero, without_root_policy,
};
use crate::{
    FindingEffect, ImportError,
    error::ConversionError,
    job::{MountJob, SourceNamespace},
    source::SourceOrigin,
};

/// The result of the first pass over all groups, which is needed to convert a group or an entity.
pub(super) struct GroupConverter<'j, 'a> {
    job: &'j MountJob<'j, 'a>,
    namespaces: &'j [SourceNamespace],
    ids: Vec<String>,
    id_set: HashSet<String>,
    /// The IDs of the groups that are the parent of another group.
    parent_ids: HashSet<String>,
    /// The groups of each entity, by the entity's index, as positions in `ids`.
    memberships: Vec<Vec<usize>>,
}

impl<'j, 'a> GroupConverter<'j, 'a> {
    pub(super) fn scan(
        job: &'j MountJob<'j, 'a>,
        namespaces: &'j [SourceNamespace],
        entities: &EntityConverter<'_, '_>,
    ) -> Result<Self, ImportError> {
        let mut converter = Self {
            job,
            namespaces,
            ids: Vec::new(),
            id_set: HashSet::new(),
            parent_ids: HashSet::new(),
            memberships: vec![Vec::new(); entities.count()],
        };

        buckets::for_each_item(job, &buckets::GROUPS, |_, message| {
            let group = GroupProto::decode(message.as_slice())?;
            if !buckets::belongs_to_namespace(job, namespaces, &group.namespace_id)? {
                job.add_finding(
                    FindingEffect::NotImported,
                    &report_subject(&group),
                    buckets::NO_NAMESPACE_REASON,
                );
                return Ok(());
            }
            if !converter.id_set.insert(group.id.clone()) {
                return Err(ConversionError::skipped("two groups have the same ID"));
            }

            // The source's member lists still contain the IDs of some deleted entities.
            for entity_index in group.members.iter().filter_map(|id| entities.index_of(id)) {
                if let Some(groups) = converter.memberships.get_mut(entity_index) {
                    groups.push(converter.ids.len());
                }
            }
            converter.ids.push(group.id);
            converter.parent_ids.extend(group.parents);
            Ok(())
        })?;
        Ok(converter)
    }

    /// Returns the IDs of the groups that an entity is a direct member of.
    pub(super) fn group_ids_of_entity(&self, entity_index: usize) -> BTreeSet<String> {
        let positions = self.memberships.get(entity_index).into_iter().flatten();
        positions
            .filter_map(|position| self.ids.get(*position).cloned())
            .collect()
    }

    pub(super) fn convert(
        &self,
        entities: &EntityConverter<'_, '_>,
        restrictive_policies: &RestrictivePolicies,
        mfa: &MfaConverter<'_, '_>,
    ) -> Result<(), ImportError> {
        let job = self.job;
        let mut names = HashSet::new();
        let mut aliases = HashMap::new();
        buckets::for_each_item(job, &buckets::GROUPS, |_, message| {
            let mut group = GroupProto::decode(message.as_slice())?;
            if !self.id_set.contains(&group.id) {
                return Ok(());
            }

            let subject = report_subject(&group);
            self.check_cross_namespace_memberships(&group, entities, restrictive_policies, mfa)?;
            self.deduplicate_alias(&mut group, &mut aliases)?;
            if make_unique(&mut names, &mut group.name, &group.id) {
                let cause = "another group has the same name apart from case";
                if restrictive_policies.use_group_names {
                    return Err(ConversionError::Skipped(format!(
                        "{subject}: {cause}, and a restrictive policy uses identity.groups; \
                         rename the group and take a new snapshot"
                    )));
                }
                job.report_difference(
                    &subject,
                    format!("renamed to {:?}, because {cause}", group.name),
                );
            }

            group.parents.retain(|id| self.id_set.contains(id));
            let group = import::ImportedGroup {
                has_subgroups: self.parent_ids.contains(&group.id),
                id: group.id,
                name: group.name,
                external: group.kind == "external",
                metadata: group.metadata,
                policies: without_root_policy(job, &subject, group.policies),
                alias: group.alias.map(convert_alias),
                parents: group.parents.into_iter().collect(),
                created: unix_ms_or_zero(group.created),
                updated: unix_ms_or_zero(group.updated),
                modify_index: group.modify_index,
            };
            run_in_transaction(job, |store| import::group(store, group))
        })
    }

    /// Ensures that each alias is on one group. `owners` maps each alias seen so far to its group's
    /// ID.
    fn deduplicate_alias(
        &self,
        group: &mut GroupProto,
        owners: &mut HashMap<String, String>,
    ) -> Result<(), ConversionError> {
        let Some(alias) = &group.alias else {
            return Ok(());
        };
        let Some(other_group_id) = owners.insert(alias_key(alias), group.id.clone()) else {
            return Ok(());
        };
        if is_alias_mount_imported(self.job, alias) {
            return Err(ConversionError::Skipped(format!(
                "the groups {other_group_id} and {} both have the alias {:?} of {}, apart from \
                 case; delete one alias and take a new snapshot",
                group.id, alias.name, alias.mount_accessor
            )));
        }
        group.alias = None;
        let reason = "its alias is a duplicate, and was removed";
        self.job.report_difference(&report_subject(group), reason);
        Ok(())
    }

    /// Whether an ID that is unknown in this namespace belongs to another imported namespace. In
    /// OpenBao it then ends with `.` and that namespace's ID, unless that is the root namespace.
    fn is_in_other_namespace(&self, id: &str) -> bool {
        let owner = match &self.job.context.source.origin {
            SourceOrigin::EnterpriseServer {
                namespace_by_identity_id,
            } => namespace_by_identity_id.get(id).map_or("", String::as_str),
            SourceOrigin::Archive | SourceOrigin::Directory | SourceOrigin::Server => {
                id.split_once('.').map_or("root", |(_, suffix)| suffix)
            }
        };
        owner != self.job.namespace.id
            && self
                .namespaces
                .iter()
                .any(|namespace| namespace.id == owner)
    }

    /// Checks for memberships across namespaces, which Strongroom does not support. A membership
    /// that only grants capabilities is dropped; any other is an error.
    fn check_cross_namespace_memberships(
        &self,
        group: &GroupProto,
        entities: &EntityConverter<'_, '_>,
        restrictive_policies: &RestrictivePolicies,
        mfa: &MfaConverter<'_, '_>,
    ) -> Result<(), ConversionError> {
        let cross_namespace_error = |other: &str| {
            ConversionError::Skipped(format!(
                "the group {} is linked to {other} of another namespace; remove that membership \
                 and take a new snapshot",
                group.id
            ))
        };
        let is_foreign_group =
            |id: &&String| !self.id_set.contains(*id) && self.is_in_other_namespace(id);
        if let Some(parent) = group.parents.iter().find(is_foreign_group) {
            return Err(cross_namespace_error(parent));
        }

        let is_foreign_entity =
            |id: &&String| entities.index_of(id).is_none() && self.is_in_other_namespace(id);
        let Some(member) = group.members.iter().find(is_foreign_entity) else {
            return Ok(());
        };

        let is_restrictive = |name: &String| {
            restrictive_policies
                .names
                .contains(&name.trim().fold_case())
        };
        if !group.parents.is_empty()
            || group.policies.iter().any(is_restrictive)
            || restrictive_policies.use_group_names
            || mfa.is_required_for_group(&group.id)
        {
            return Err(cross_namespace_error(member));
        }

        let reason = format!(
            "its members of other namespaces, such as {member}, were removed; grant them these \
             rights by a policy of their own namespace"
        );
        self.job
            .add_finding(FindingEffect::NotImported, &report_subject(group), reason);
        Ok(())
    }
}

fn report_subject(group: &GroupProto) -> String {
    format!("group/id/{}", group.id)
}
