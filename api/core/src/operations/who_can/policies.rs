//! The policies of one namespace, and what any combination of them decides.
//!
//! Only the *relevant* policies are kept: those with a rule that could match the path. Most holders
//! have the same few of them, so decisions are remembered by combination.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use strongroom_kit::{
    Failure, Operation, Page, Transaction, case::Case as _, cpu_pool::run_on_cpu_pool_if,
};
use strongroom_responses::who_can::AccessCondition;
use tokio::task::{coop::consume_budget, yield_now};

use super::{findings::Findings, target::Target};
use crate::{
    operations::check::inspector::{Inspector, NotChecked},
    state::{
        mount_storage::MountStorage,
        namespaces::Namespace,
        policy::{AccessDecision, AccessQuestion, Acl, AclPolicy, PolicySubject, StoredPolicy},
        token::DEFAULT_POLICY,
    },
};

/// A longer policy is parsed in the CPU pool.
const MAX_INLINE_POLICY_BYTES: usize = 4 << 10;
/// The limit on the total text of the relevant policies.
const MAX_RELEVANT_MIB: usize = 64;
const MAX_REMEMBERED_DECISIONS: usize = 10_000;

/// The relevant policies of a holder.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct PolicySet {
    /// Positions in [`Policies::relevant`].
    positions: BTreeSet<usize>,
    /// Whether the holder may have others, which the caller could not read.
    pub(super) is_partial: bool,
}

impl PolicySet {
    pub(super) fn add(&mut self, other: &Self) {
        self.positions.extend(&other.positions);
        self.is_partial |= other.is_partial;
    }

    pub(super) fn includes(&self, other: &Self) -> bool {
        other.positions.is_subset(&self.positions)
    }
}

struct RelevantPolicy {
    policy: Arc<AclPolicy>,
    /// See [`AclPolicy::with_favorable_identity`]. `None` if the policy has no template.
    favorable: Option<Arc<AclPolicy>>,
    /// Whether it grants the capability by itself, without a template.
    grants: bool,
    /// See [`Acl::has_any_required`].
    contributes: Option<bool>,
}

pub(super) struct Policies<'t> {
    question: AccessQuestion<'t>,
    relevant: Vec<RelevantPolicy>,
    /// Has every policy, by its stored name and by its case-insensitive key.
    by_name: HashMap<String, PolicySet>,
    decisions: HashMap<PolicySet, AccessDecision>,
}

impl<'t> Policies<'t> {
    pub(super) async fn read(
        inspector: &Inspector<'_>,
        namespace: &Namespace,
        target: &'t Target<'_>,
        findings: &mut Findings,
    ) -> Result<Self, NotChecked> {
        inspector.require(namespace, Operation::List, "sys/policies/acl/")?;
        let mount = inspector.mounts()?.in_namespace(namespace).get("sys/");
        let storage = inspector.sys()?.core()?.storage();
        let storage = MountStorage::new(storage, mount.ok_or(Failure::NotFound)?);
        let store = Transaction::new(&storage);
        let names = store
            .tree_page::<StoredPolicy>("", &Page::default())
            .await?;
        let mut names = BTreeSet::from_iter(names);
        names.insert(DEFAULT_POLICY.to_owned());

        let mut policies = Self {
            question: target.question(namespace),
            relevant: Vec::new(),
            by_name: HashMap::new(),
            decisions: HashMap::new(),
        };
        // The rules for the equivalents of an added endpoint have other paths.
        let is_added_endpoint = policies.question.added_endpoint.is_some();
        let only_path = (!is_added_endpoint).then(|| target.path_in(namespace));
        let folder = namespace.full_path("sys/policies/acl/");
        let mut relevant_bytes = 0;
        for name in names {
            yield_now().await;
            let policy = read_policy(inspector, namespace, &store, &name, only_path).await;
            let mut set = PolicySet::default();
            match findings.checked(&folder, policy) {
                None => set.is_partial = true,
                Some(None) => {}
                Some(Some((policy, bytes))) => {
                    relevant_bytes += bytes;
                    set.positions.insert(policies.relevant.len());
                    policies.add_relevant(policy);
                }
            }
            if relevant_bytes > MAX_RELEVANT_MIB << 20 {
                return Err(NotChecked::Other(format!(
                    "the policies with a rule for this path exceed {MAX_RELEVANT_MIB} MiB"
                )));
            }
            let by_key = policies.by_name.entry(name.case_insensitive_key());
            by_key.or_insert_with(|| set.clone());
            policies.by_name.insert(name, set);
        }
        Ok(policies)
    }

    fn add_relevant(&mut self, policy: AclPolicy) {
        let policy = Arc::new(policy);
        let acl = Acl::new(&[Arc::clone(&policy)], &PolicySubject::default());
        let favorable = || Arc::new(policy.with_favorable_identity(&self.question));
        self.relevant.push(RelevantPolicy {
            favorable: policy.is_templated().then(favorable),
            grants: acl.decide_access(&self.question).is_granted,
            contributes: acl.has_any_required(&self.question),
            policy,
        });
    }

    pub(super) fn relevant_names(&self) -> Vec<String> {
        let names = self.relevant.iter().map(|it| it.policy.name().to_owned());
        names.collect()
    }

    /// The policies that grant only a part of what the request requires.
    pub(super) fn partial_names(&self) -> Vec<&str> {
        let is_partial = |it: &&RelevantPolicy| !it.grants && it.contributes == Some(true);
        let partial = self.relevant.iter().filter(is_partial);
        partial.map(|it| it.policy.name()).collect()
    }

    /// The policies with these names, which are looked up as for a token.
    pub(super) fn named(&self, names: &[String]) -> PolicySet {
        let mut set = PolicySet::default();
        for name in names {
            let exact = self.by_name.get(name);
            let found = exact
                .or_else(|| self.by_name.get(&name.trim().fold_case()))
                .or_else(|| self.by_name.get(&name.trim().case_insensitive_key()));
            if let Some(found) = found {
                set.add(found);
            }
        }
        set
    }

    pub(super) fn is_templated(&self, set: &PolicySet) -> bool {
        self.members(set).any(|it| it.favorable.is_some())
    }

    /// Decides for a token whose entity is not known.
    pub(super) fn decide(&mut self, set: &PolicySet) -> AccessDecision {
        if let Some(decision) = self.decisions.get(set) {
            return decision.clone();
        }
        let nobody = PolicySubject::default();
        let mut decision = self.decide_for(set, &nobody);
        let mut depends_on_template = false;
        if decision.is_granted {
            let mut members = self.members(set);
            depends_on_template =
                members.any(|it| it.policy.has_restricting_template(&self.question));
        } else if self.is_templated(set) {
            let favorable = self.evaluate(set, &nobody, |it| {
                it.favorable.as_ref().unwrap_or(&it.policy)
            });
            if favorable.is_granted {
                (decision, depends_on_template) = (favorable, true);
            }
        }
        if depends_on_template {
            decision.entry.conditions.insert(AccessCondition::Template);
        }
        if self.decisions.len() < MAX_REMEMBERED_DECISIONS {
            self.decisions.insert(set.clone(), decision.clone());
        }
        decision
    }

    /// Decides for a token of this entity.
    pub(super) fn decide_for(&self, set: &PolicySet, subject: &PolicySubject) -> AccessDecision {
        self.evaluate(set, subject, |it| &it.policy)
    }

    /// Decides for a token that may leave out policies, and so avoid those that restrict it.
    pub(super) async fn decide_with_choice(&mut self, set: &PolicySet) -> AccessDecision {
        let mut best = self.decide(set);
        let mut unrestricted = set.positions.clone();
        unrestricted.retain(|at| {
            let policy = self.relevant.get(*at);
            policy.is_some_and(|it| it.contributes != Some(false) && !it.policy.is_disabled())
        });
        let single = set.positions.iter().map(|at| BTreeSet::from([*at]));
        let choices: Vec<_> = single.chain([unrestricted]).collect();
        for positions in choices {
            consume_budget().await;
            let chosen = self.decide(&PolicySet {
                positions,
                is_partial: false,
            });
            if preference(&chosen) < preference(&best) {
                best = chosen;
            }
        }
        best
    }

    fn evaluate(
        &self,
        set: &PolicySet,
        subject: &PolicySubject,
        variant: fn(&RelevantPolicy) -> &Arc<AclPolicy>,
    ) -> AccessDecision {
        let policies: Vec<_> = self.members(set).map(variant).cloned().collect();
        let mut decision = Acl::new(&policies, subject).decide_access(&self.question);
        if !decision.is_granted && self.members(set).any(|it| it.grants) {
            decision.entry.reason = match policies.iter().find(|it| it.is_disabled()) {
                Some(policy) => format!("the policy {} is disabled", policy.name()),
                None => "a deny or a more specific rule overrides the grant".to_owned(),
            };
        }
        if set.is_partial {
            decision
                .entry
                .conditions
                .insert(AccessCondition::Incomplete);
        }
        decision
    }

    fn members<'p>(&'p self, set: &'p PolicySet) -> impl Iterator<Item = &'p RelevantPolicy> {
        let positions = set.positions.iter();
        positions.filter_map(|&position| self.relevant.get(position))
    }
}

/// Orders a holder's alternatives: the least is the one that grants with the fewest conditions.
pub(super) fn preference(decision: &AccessDecision) -> (bool, usize) {
    (!decision.is_granted, decision.entry.conditions.len())
}

/// The policy and the length of its text, if it is relevant for `only_path`.
async fn read_policy(
    inspector: &Inspector<'_>,
    namespace: &Namespace,
    store: &Transaction<'_>,
    name: &str,
    only_path: Option<&str>,
) -> Result<Option<(AclPolicy, usize)>, NotChecked> {
    let path = format!("sys/policies/acl/{name}");
    inspector.require(namespace, Operation::Read, &path)?;
    let Some(stored) = StoredPolicy::load(&store.independent(), name).await? else {
        return Ok(None);
    };
    let bytes = stored.policy.len();
    let (name, only_path) = (name.to_owned(), only_path.map(str::to_owned));
    let parse = move || {
        let malformed = |_| NotChecked::Other(format!("the policy {name:?} is malformed"));
        let mut policy = stored.parse(&name).map_err(malformed)?;
        if let Some(path) = only_path {
            policy.narrow_to(&path);
        }
        Ok(policy.has_effect().then_some((policy, bytes)))
    };
    run_on_cpu_pool_if(bytes > MAX_INLINE_POLICY_BYTES, parse).await?
}
