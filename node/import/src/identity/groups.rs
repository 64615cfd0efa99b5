//! Groups. The source lists the members in the group; Strongroom lists the groups in the entity.

use std::collections::{BTreeSet, HashMap, HashSet};

use prost::Message as _;
use strongroom_identity::import;
use strongroom_kit::case::Case as _;

use super::{
    Restrictions, alias, alias_key, buckets, entities::Entities, is_in_use, make_unique,
    messages::Group, mfa::Mfa, ms, store, without_root,
};
use crate::{
    Effect, Error,
    error::Problem,
    job::{Job, SourceNamespace},
};

/// What has to be known about all groups before a group or an entity is converted.
pub(super) struct Groups<'j, 'a> {
    job: &'j Job<'j, 'a>,
    namespaces: &'j [SourceNamespace],
    ids: Vec<String>,
    known: HashSet<String>,
    /// The IDs that a group names as its parent.
    parents: HashSet<String>,
    /// For each entity, by its number: positions in `ids`.
    memberships: Vec<Vec<usize>>,
}

impl<'j, 'a> Groups<'j, 'a> {
    pub(super) fn survey(
        job: &'j Job<'j, 'a>,
        namespaces: &'j [SourceNamespace],
        entities: &Entities<'_, '_>,
    ) -> Result<Self, Error> {
        let mut all = Self {
            job,
            namespaces,
            ids: Vec::new(),
            known: HashSet::new(),
            parents: HashSet::new(),
            memberships: vec![Vec::new(); entities.count()],
        };
        buckets::each(job, &buckets::GROUPS, |_, message| {
            let group = Group::decode(message.as_slice())?;
            if !buckets::is_own(job, namespaces, &group.namespace_id)? {
                job.note(Effect::NotImported, &subject(&group), buckets::NO_NAMESPACE);
                return Ok(());
            }
            if !all.known.insert(group.id.clone()) {
                return Err(Problem::new("two groups have the same ID"));
            }
            // The source keeps the IDs of some deleted entities.
            for number in group.members.iter().filter_map(|id| entities.number(id)) {
                if let Some(groups) = all.memberships.get_mut(number) {
                    groups.push(all.ids.len());
                }
            }
            all.ids.push(group.id);
            all.parents.extend(group.parents);
            Ok(())
        })?;
        Ok(all)
    }

    /// The IDs of the groups that the entity with this number is a direct member of.
    pub(super) fn of_entity(&self, number: usize) -> BTreeSet<String> {
        let positions = self.memberships.get(number).into_iter().flatten();
        positions
            .filter_map(|at| self.ids.get(*at).cloned())
            .collect()
    }

    pub(super) fn convert(
        &self,
        entities: &Entities<'_, '_>,
        policies: &Restrictions,
        mfa: &Mfa<'_, '_>,
    ) -> Result<(), Error> {
        let job = self.job;
        let (mut names, mut aliases) = (HashSet::new(), HashMap::new());
        buckets::each(job, &buckets::GROUPS, |_, message| {
            let mut group = Group::decode(message.as_slice())?;
            if !self.known.contains(&group.id) {
                return Ok(());
            }
            let subject = subject(&group);
            self.check_namespaces(&group, entities, policies, mfa)?;
            self.resolve_alias(&mut group, &mut aliases)?;
            if make_unique(&mut names, &mut group.name, &group.id) {
                let cause = "another group has the same name apart from case";
                if policies.use_group_names {
                    return Err(Problem::Record(format!(
                        "{subject}: {cause}, and a restrictive policy uses identity.groups; rename the group and take a new snapshot"
                    )));
                }
                job.changed(
                    &subject,
                    format!("renamed to {:?}, because {cause}", group.name),
                );
            }
            group.parents.retain(|id| self.known.contains(id));
            let group = import::Group {
                has_subgroups: self.parents.contains(&group.id),
                id: group.id,
                name: group.name,
                external: group.kind == "external",
                metadata: group.metadata,
                policies: without_root(job, &subject, group.policies),
                alias: group.alias.map(alias),
                parents: group.parents.into_iter().collect(),
                created: ms(group.created),
                updated: ms(group.updated),
                modify_index: group.modify_index,
            };
            store(job, |rows| import::group(rows, group))
        })
    }

    /// Leaves each alias on one group. `owners` has the group of each alias so far.
    fn resolve_alias(
        &self,
        group: &mut Group,
        owners: &mut HashMap<String, String>,
    ) -> Result<(), Problem> {
        let Some(alias) = &group.alias else {
            return Ok(());
        };
        let Some(other) = owners.insert(alias_key(alias), group.id.clone()) else {
            return Ok(());
        };
        if is_in_use(self.job, alias) {
            return Err(Problem::Record(format!(
                "the groups {other} and {} both have the alias {:?} of {}, apart from case; delete one alias and take a new snapshot",
                group.id, alias.name, alias.mount_accessor
            )));
        }
        group.alias = None;
        let reason = "its alias is a duplicate, and was removed";
        self.job.changed(&subject(group), reason);
        Ok(())
    }

    /// Whether an ID that is unknown here has the suffix of another namespace.
    fn is_foreign(&self, id: &str) -> bool {
        let suffix = id.split_once('.').map_or("root", |(_, suffix)| suffix);
        suffix != self.job.namespace.id && self.namespaces.iter().any(|it| it.id == suffix)
    }

    /// A membership across namespaces has no counterpart. Dropping one is safe only if it grants rights and does nothing else.
    fn check_namespaces(
        &self,
        group: &Group,
        entities: &Entities<'_, '_>,
        policies: &Restrictions,
        mfa: &Mfa<'_, '_>,
    ) -> Result<(), Problem> {
        let refusal = |other: &str| {
            Problem::Record(format!(
                "the group {} is linked to {other} of another namespace; remove that membership and take a new snapshot",
                group.id
            ))
        };
        let is_foreign_group = |id: &&String| !self.known.contains(*id) && self.is_foreign(id);
        if let Some(parent) = group.parents.iter().find(is_foreign_group) {
            return Err(refusal(parent));
        }
        let is_foreign_entity = |id: &&String| entities.number(id).is_none() && self.is_foreign(id);
        let Some(member) = group.members.iter().find(is_foreign_entity) else {
            return Ok(());
        };
        let restricts = |name: &String| policies.policies.contains(&name.trim().fold_case());
        if !group.parents.is_empty()
            || group.policies.iter().any(restricts)
            || policies.use_group_names
            || mfa.selects_group(&group.id)
        {
            return Err(refusal(member));
        }
        let reason = format!(
            "its members of other namespaces, such as {member}, were removed; grant them these rights by a policy of their own namespace"
        );
        self.job.note(Effect::NotImported, &subject(group), reason);
        Ok(())
    }
}

fn subject(group: &Group) -> String {
    format!("group/id/{}", group.id)
}
