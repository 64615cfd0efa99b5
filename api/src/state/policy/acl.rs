//! All policies of a token, compiled: looked into for every request.
//!
//! Rules are kept by their head, the text before the first wildcard, in order. The longest head that a path begins with is near the
//! path's own place in that order, and every head knows the next shorter one that it begins with itself. Since a longer head goes
//! first, the first rule that matches on this way is the one that counts.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use serde_json::{Map, Value, json};
use strongroom_kit::{Fields, Operation, Rights};

use super::{
    Policy, Subject,
    conditions::Conditions,
    pattern::{LeftOut, Pattern},
    rules::{NAMES, Rule},
};

/// What a token may do. Does not change: another policy makes another one.
#[derive(Debug, Default)]
pub struct Acl {
    is_root: bool,
    /// In order of their text.
    heads: Vec<Head>,
    pub(super) left_out: Vec<(Source, LeftOut)>,
}

#[derive(Debug)]
struct Head {
    text: String,
    /// Place of the longest other head that this begins with.
    shorter: Option<usize>,
    /// For the path that is the head itself.
    exact: Option<Grant>,
    /// Who comes first goes first.
    others: Vec<(Pattern, Grant)>,
}

/// What all rules of one path say together.
#[derive(Debug)]
pub(super) struct Grant {
    pub(super) rights: Rights,
    pub(super) conditions: Option<Box<Conditions>>,
    pub(super) sources: Vec<Source>,
}

/// A rule: its policy, and its place there.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) policy: Arc<Policy>,
    at: usize,
}

impl Source {
    pub(super) fn rule(&self) -> Option<&Rule> {
        self.policy.rules.get(self.at)
    }
}

impl Grant {
    fn add(&mut self, rule: &Rule, source: Source) {
        self.sources.push(source);
        self.rights = self.rights.and(rule.rights);
        if self.rights.has(Rights::DENY) {
            (self.rights, self.conditions) = (Rights::DENY, None);
            return;
        }
        match (&mut self.conditions, &rule.conditions) {
            (_, None) => {}
            (Some(mine), Some(more)) => mine.merge(more),
            (mine @ None, Some(more)) => *mine = Some(more.clone()),
        }
    }

    /// Whether it allows anything at all.
    fn gives(&self) -> bool {
        self.rights != Rights::DENY && self.rights != Rights::default()
    }
}

/// Names of capabilities, sorted; `deny` if there are none.
pub(super) fn names(rights: Rights) -> Vec<&'static str> {
    let mut names: Vec<_> = NAMES
        .iter()
        .filter(|(_, right)| *right != Rights::default() && rights.has(*right))
        .map(|(name, _)| *name)
        .collect();
    if names.is_empty() {
        names.push("deny");
    }
    names
}

impl Acl {
    /// Of all policies of a token. One with the name `root` allows everything.
    #[must_use]
    pub fn new(policies: &[Arc<Policy>], subject: &Subject) -> Self {
        if policies.iter().any(|policy| policy.name() == "root") {
            return Self::root();
        }
        let mut left_out = Vec::new();
        let mut grants = BTreeMap::<Pattern, Grant>::new();
        for policy in policies {
            for (at, rule) in policy.rules.iter().enumerate() {
                let source = Source {
                    policy: Arc::clone(policy),
                    at,
                };
                // Nobody escapes what is denied to them by a name with a slash.
                let slashes = policy.slashes || rule.rights == Rights::DENY;
                match rule.target.fill(subject, slashes) {
                    Ok(pattern) => {
                        let grant = grants.entry(pattern).or_insert_with(|| Grant {
                            rights: Rights::default(),
                            conditions: None,
                            sources: Vec::new(),
                        });
                        grant.add(rule, source);
                    }
                    Err(why) => left_out.push((source, why)),
                }
            }
        }
        Self {
            is_root: false,
            heads: heads(grants),
            left_out,
        }
    }

    /// Everything is allowed.
    #[must_use]
    pub fn root() -> Self {
        Self {
            is_root: true,
            ..Self::default()
        }
    }

    /// Whether everything is allowed.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.is_root
    }

    fn exact(&self, path: &str) -> Option<&Grant> {
        let at = self
            .heads
            .binary_search_by(|head| head.text.as_str().cmp(path));
        self.heads.get(at.ok()?)?.exact.as_ref()
    }

    fn others<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a Grant> {
        // The longest head that the path begins with is this one, or one that this one begins with: nothing else stands between them.
        let after = self
            .heads
            .partition_point(|head| head.text.as_str() <= path);
        let nearest = after.checked_sub(1).and_then(|at| self.heads.get(at));
        std::iter::successors(nearest, |head| self.heads.get(head.shorter?))
            .filter_map(|head| Some((head, path.strip_prefix(head.text.as_str())?)))
            .flat_map(|(head, rest)| {
                let others = head.others.iter();
                others.filter(move |(pattern, _)| pattern.matches(rest))
            })
            .map(|(_, grant)| grant)
    }

    /// Grants for paths that match, the one that counts first. A folder that is listed is looked for without its
    /// slash too, after that.
    pub(super) fn matching<'a>(
        &'a self,
        path: &'a str,
        operation: Operation,
    ) -> impl Iterator<Item = &'a Grant> {
        let path = path.trim_start_matches('/');
        let folder = path
            .strip_suffix('/')
            .filter(|_| operation == Operation::List);
        let paths = [Some(path), folder].into_iter().flatten();
        let exact = paths.clone().filter_map(|path| self.exact(path));
        exact.chain(paths.flat_map(|path| self.others(path)))
    }

    /// `path`, or another way to write it if that is denied by something more specific than what counts for `path`: it means the same with a
    /// slash at its end, and where names are compared without case in capitals too. So nobody escapes what is denied to them.
    pub(super) fn as_meant<'p>(&self, path: &'p str, operation: Operation) -> Cow<'p, str> {
        self.as_meant_in("", path, operation)
    }

    /// The same for a path that begins with that of `namespace`, which lies below the token's.
    pub(crate) fn as_meant_in<'p>(
        &self,
        namespace: &str,
        path: &'p str,
        operation: Operation,
    ) -> Cow<'p, str> {
        let bare = match path.strip_suffix('/') {
            Some(bare) if operation != Operation::List => bare,
            Some(_) | None => path,
        };
        let local = bare.strip_prefix(namespace).unwrap_or_default();
        let ignores_case = ["sys/", "auth/", "identity/"]
            .iter()
            .any(|mount| local.starts_with(mount));
        let denies = |other: &str| {
            let counts = self.matching(path, operation).next();
            let mut others = self.matching(other, operation);
            let is_denied = others
                .next()
                .is_some_and(|first| first.rights == Rights::DENY);
            is_denied
                && counts.is_some_and(|counts| others.any(|other| std::ptr::eq(other, counts)))
        };
        if ignores_case && local.chars().any(char::is_uppercase) {
            let small = [namespace, &local.to_lowercase()].concat();
            if denies(&small) {
                return small.into();
            }
        }
        if bare.len() < path.len() && denies(bare) {
            return bare.into();
        }
        path.into()
    }

    /// What the token may do at `path` (all of it behind `/v1/`; with a slash at the end if it is listed), before parameters are looked
    /// at. [`Rights::DENY`], and nothing else, if a rule denies it.
    #[must_use]
    pub fn rights(&self, path: &str, operation: Operation) -> Rights {
        if self.is_root {
            return Rights::ROOT;
        }
        let path = self.as_meant(path, operation);
        let grant = self.matching(&path, operation).next();
        grant.map_or(Rights::default(), |grant| grant.rights)
    }

    /// The same if the operation is allowed with these fields, and with an answer that is wrapped for so many seconds.
    #[must_use]
    pub fn allows(
        &self,
        path: &str,
        operation: Operation,
        fields: &Fields,
        wrap_ttl: Option<u64>,
    ) -> Option<Rights> {
        if self.is_root {
            return Some(Rights::ROOT);
        }
        let path = self.as_meant(path, operation);
        let grant = self.matching(&path, operation).next()?;
        let conditions = grant.conditions.as_ref();
        let is_allowed = can(grant.rights, operation)
            && conditions.is_none_or(|conditions| conditions.hold(operation, fields, wrap_ttl));
        is_allowed.then_some(grant.rights)
    }

    /// Sorted names of what the token may do at `path`, as `sys/capabilities` says them.
    #[must_use]
    pub fn capabilities(&self, path: &str) -> Vec<&'static str> {
        if self.is_root {
            return vec!["root"];
        }
        names(self.rights(path, Operation::List))
    }

    /// Whether something in the mount at this path (which ends with a slash) may be allowed.
    #[must_use]
    pub fn sees_mount(&self, mount_path: &str) -> bool {
        let below = |head: &Head| {
            let exact = head.exact.as_ref();
            exact.is_some_and(|grant| grant.gives() && head.text.starts_with(mount_path))
                || head.others.iter().any(|(pattern, grant)| {
                    // A `*` further up counts only where nothing more specific does: that is the question before.
                    let is_below = !pattern.is_prefix() || head.text.starts_with(mount_path);
                    grant.gives() && is_below && pattern.reaches(mount_path)
                })
        };
        let itself = self.matching(mount_path, Operation::List).next();
        self.is_root || itself.is_some_and(Grant::gives) || self.heads.iter().any(below)
    }

    /// The `data` of `sys/internal/ui/resultant-acl`. Paths with `+` are not in it, as in Vault.
    #[must_use]
    pub fn resultant(&self) -> Map<String, Value> {
        let show = |grant: &Grant| {
            let mut rule = Map::new();
            rule.insert("capabilities".to_owned(), json!(names(grant.rights)));
            if let Some(conditions) = &grant.conditions {
                conditions.show(&mut rule);
            }
            Value::Object(rule)
        };
        let mut acl = Map::new();
        acl.insert("root".to_owned(), self.is_root.into());
        if !self.is_root {
            let exact = self.heads.iter().filter_map(|head| {
                let grant = head.exact.as_ref()?;
                Some((head.text.clone(), show(grant)))
            });
            acl.insert("exact_paths".to_owned(), Value::Object(exact.collect()));
            let glob = self.heads.iter().filter_map(|head| {
                let (_, grant) = head
                    .others
                    .iter()
                    .find(|(pattern, _)| pattern.is_prefix())?;
                Some((head.text.clone(), show(grant)))
            });
            acl.insert("glob_paths".to_owned(), Value::Object(glob.collect()));
        }
        acl
    }
}

/// Whether `rights` are enough for `operation`; whether a write needs `create` or `update` is known where it is carried out.
pub(super) fn can(rights: Rights, operation: Operation) -> bool {
    rights.has(Rights::for_operation(operation))
        || (operation == Operation::Write && rights.has(Rights::CREATE))
}

fn heads(grants: BTreeMap<Pattern, Grant>) -> Vec<Head> {
    let mut heads = Vec::<Head>::new();
    for (pattern, grant) in grants {
        if heads.last().is_none_or(|head| head.text != pattern.head) {
            let mut shorter = heads.len().checked_sub(1);
            while let Some(head) = shorter.and_then(|at| heads.get(at)) {
                if pattern.head.starts_with(&head.text) {
                    break;
                }
                shorter = head.shorter;
            }
            heads.push(Head {
                text: pattern.head.clone(),
                shorter,
                exact: None,
                others: Vec::new(),
            });
        }
        if let Some(head) = heads.last_mut() {
            if pattern.is_exact() {
                head.exact = Some(grant);
            } else {
                head.others.push((pattern, grant));
            }
        }
    }
    heads
}
