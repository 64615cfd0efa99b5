//! Examines each entity together with its groups, and with the logins that it can use.

use std::collections::HashMap;

use strongroom_identity::{
    ENTITY_FOLDER,
    directory::{self, DirectoryEntity},
};
use strongroom_kit::Transaction;
use strongroom_responses::who_can::{AccessCondition, AccessHolderKind};
use tokio::task::{coop::consume_budget, yield_now};

use super::{
    groups::{Groups, Membership},
    logins::{MAX_NAMED_LOGINS, MountLogins},
    policies::{PolicySet, preference},
    scan::Scan,
};
use crate::{
    operations::check::inspector::NotChecked,
    state::policy::{AccessDecision, PolicySubject},
};

const FOLDER: &str = "identity/entity/id/";

/// Reports the entities, and then the personal logins. `methods` are by mount accessor.
pub(super) async fn examine_entities(
    scan: &mut Scan<'_>,
    groups: &Groups,
    methods: &mut HashMap<String, MountLogins<'_>>,
) -> Result<(), NotChecked> {
    let storage = scan.identity_storage()?;
    let store = Transaction::new(&storage);
    for id in scan.list_identities(&store, FOLDER, ENTITY_FOLDER).await {
        yield_now().await;
        if !scan.may_read(FOLDER, &id) {
            continue;
        }
        let entity = directory::read_entity(&store.independent(), &id).await;
        if let Some(entity) = scan.checked(FOLDER, entity.map_err(Into::into)).flatten() {
            let identity = Identity::new(scan, groups, &entity);
            let decision = identity.decide_with_logins(scan, methods).await;
            if decision.is_granted {
                report_alias_roles(scan, methods, &entity, &decision)?;
            }
            scan.report(AccessHolderKind::Entity, &entity.attributes.name, decision)?;
        }
    }
    for method in methods.values_mut() {
        report_personal_logins(scan, method).await?;
    }
    Ok(())
}

/// Reports the token roles that can issue a token for `entity`, which has access.
fn report_alias_roles(
    scan: &mut Scan<'_>,
    methods: &mut HashMap<String, MountLogins<'_>>,
    entity: &DirectoryEntity,
    decision: &AccessDecision,
) -> Result<(), NotChecked> {
    for (accessor, alias) in &entity.aliases {
        let Some(MountLogins { alias_roles, .. }) = methods.get_mut(accessor) else {
            continue;
        };
        for (path, _) in alias_roles.extract_if(.., |(_, role)| role.allows_alias(&alias.name)) {
            let mut decision = decision.clone();
            decision.entry.id.clear();
            decision.entry.only_with = vec![format!("entity_alias={}", alias.name)];
            decision
                .entry
                .conditions
                .insert(AccessCondition::EntityAlias);
            scan.report(AccessHolderKind::TokenRole, &path, decision)?;
        }
    }
    Ok(())
}

async fn report_personal_logins(
    scan: &mut Scan<'_>,
    method: &mut MountLogins<'_>,
) -> Result<(), NotChecked> {
    let lacks_entities = scan.has_failure_in(FOLDER);
    for mut login in std::mem::take(&mut method.personal).into_values() {
        yield_now().await;
        login.policies.is_partial |= lacks_entities && login.with_entity.is_none();
        let mut decision = scan.policies.decide(&login.policies);
        // The directory can put an LDAP or GitHub user in any group that has a mapping.
        for mapped in method.shared.keys() {
            consume_budget().await;
            let mut policies = login.policies.clone();
            policies.add(mapped);
            if scan.policies.decide(&policies).is_granted != decision.is_granted {
                decision
                    .entry
                    .conditions
                    .insert(AccessCondition::ExternalGroup);
            }
        }
        match login.with_entity {
            // Only there is it certain that every login of the user gets this entity.
            Some(together) if method.mount.kind == "userpass" => decision = together,
            Some(together) if together.is_granted != decision.is_granted => {
                if together.is_granted {
                    decision = together;
                }
                decision.entry.conditions.insert(AccessCondition::Entity);
            }
            Some(_) | None => {}
        }
        decision.entry.id.clear();
        method.add_conditions(scan, &mut decision);
        scan.report(login.kind, &login.path, decision)?;
    }
    Ok(())
}

/// An entity with its groups.
struct Identity<'e> {
    entity: &'e DirectoryEntity,
    membership: Membership<'e>,
    /// The membership without external groups, if the entity has any.
    internal_membership: Option<Membership<'e>>,
}

impl<'e> Identity<'e> {
    fn new(scan: &Scan<'_>, groups: &'e Groups, entity: &'e DirectoryEntity) -> Self {
        let policies = scan.policies.named(&entity.policies);
        let mut internal_ids = entity.group_ids.clone();
        internal_ids.retain(|id| !groups.is_external(id));
        Self {
            entity,
            internal_membership: (internal_ids.len() < entity.group_ids.len())
                .then(|| Membership::new(groups, policies.clone(), &internal_ids)),
            membership: Membership::new(groups, policies, &entity.group_ids),
        }
    }

    /// The best result among the entity's logins. A shared login that grants the capability to all
    /// its users is not counted, because nothing shows that this entity may use it.
    async fn decide_with_logins(
        &self,
        scan: &mut Scan<'_>,
        methods: &mut HashMap<String, MountLogins<'_>>,
    ) -> AccessDecision {
        let alone = self.decide(scan, &PolicySet::default());
        let is_listed = alone.is_granted || !alone.entry.reason.is_empty();
        let mut results = Vec::new();
        for (accessor, alias) in &self.entity.aliases {
            let Some(method) = methods.get_mut(accessor) else {
                results.push((Vec::new(), alone.clone()));
                continue;
            };
            let first = results.len();
            let name = method.personal_name(alias);
            if let Some(login) = name.and_then(|name| method.personal.get_mut(&name)) {
                let together = self.decide(scan, &login.policies);
                login.with_entity = Some(together.clone());
                results.push((vec![login.path.clone()], together));
            } else if method.shared.is_empty() {
                results.push((Vec::new(), alone.clone()));
            }
            for (policies, paths) in &method.shared {
                consume_budget().await;
                let for_anyone = scan.policies.decide(policies);
                let is_templated = for_anyone
                    .entry
                    .conditions
                    .contains(&AccessCondition::Template);
                if is_listed || !for_anyone.is_granted || is_templated {
                    results.push((paths.clone(), self.decide(scan, policies)));
                }
            }
            for (_, decision) in results.iter_mut().skip(first) {
                method.add_conditions(scan, decision);
            }
        }

        let best = results
            .iter()
            .map(|(_, it)| it)
            .min_by_key(|it| preference(it));
        let mut decision = match best {
            Some(best) if best.is_granted || alone.is_granted => best.clone(),
            Some(_) | None => return alone,
        };
        results.retain(|(_, result)| result.is_granted != alone.is_granted);
        let paths = results.into_iter().flat_map(|(paths, _)| paths);
        let paths: Vec<_> = paths.take(MAX_NAMED_LOGINS).collect();
        let entry = &mut decision.entry;
        if !decision.is_granted {
            entry.reason = "the policies of its logins override the grant".to_owned();
        } else if !paths.is_empty() {
            entry.conditions.insert(AccessCondition::Login);
        }
        if alone.is_granted {
            entry.not_with = paths;
        } else {
            entry.only_with = paths;
        }
        decision
    }

    /// Decides for a token of the entity that has these policies of its own.
    fn decide(&self, scan: &mut Scan<'_>, token_policies: &PolicySet) -> AccessDecision {
        let mut decision = self.decide_in(scan, &self.membership, token_policies);
        // The next login can end a membership in an external group.
        if let Some(membership) = &self.internal_membership {
            let internal = self.decide_in(scan, membership, token_policies);
            if internal.is_granted != decision.is_granted {
                decision
                    .entry
                    .conditions
                    .insert(AccessCondition::ExternalGroup);
            }
        }
        if decision.is_granted && self.entity.attributes.disabled {
            decision.is_granted = false;
            decision.entry.reason = "the entity is disabled".to_owned();
        }
        decision
    }

    fn decide_in(
        &self,
        scan: &mut Scan<'_>,
        membership: &Membership<'_>,
        token_policies: &PolicySet,
    ) -> AccessDecision {
        let mut policies = membership.policies.clone();
        policies.add(token_policies);
        let mut decision = if scan.policies.is_templated(&policies) {
            let subject = PolicySubject {
                entity: Some(self.entity.attributes.clone()),
                groups: membership.attributes(),
            };
            scan.policies.decide_for(&policies, &subject)
        } else {
            scan.policies.decide(&policies)
        };
        membership.explain(scan, &self.entity.attributes.id, &mut decision);
        decision
    }
}
