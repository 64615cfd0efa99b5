//! Why a token may or may not do something.

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Operation, Rights};

use super::{
    RequestPath,
    acl::{Acl, can, names},
    index::{Grant, Source},
};

/// Rules that are shown besides those that decide.
const MAX_OTHERS: usize = 50;

/// The rules that decide whether an operation is allowed on a path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Explanation {
    /// Whether the operation is allowed, provided that the request meets the rules' parameter and wrapping constraints.
    pub allowed: bool,
    /// A one-sentence explanation of the decision.
    pub reason: String,
    /// The token's capabilities on the path.
    pub capabilities: Vec<&'static str>,
    /// The rules that decide. They share the most specific matching path, and their capabilities are combined.
    pub decided_by: Vec<Ruling>,
    /// The rules that also match, but are ignored because their path is less specific. The most specific comes first.
    pub passed_over: Vec<Ruling>,
    /// The templated rules that do not apply, because a template has no usable value for the token's entity.
    pub left_out: Vec<Ruling>,
}

/// A policy rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Ruling {
    /// The name of the policy that contains the rule.
    pub policy: String,
    /// The line number of the rule in the policy.
    pub line: u32,
    /// The path of the rule, as it was written.
    pub path: String,
    /// The capabilities of the rule.
    pub capabilities: Vec<&'static str>,
    /// Additional information, such as why the rule does not apply.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub note: String,
}

impl Ruling {
    fn new(source: &Source, note: String) -> Self {
        let policy = source.policy.name().to_owned();
        match source.rule() {
            Some(rule) => Self {
                policy,
                line: rule.line,
                path: rule.path.clone(),
                capabilities: names(rule.rights),
                note,
            },
            None => Self {
                policy,
                note,
                ..Self::default()
            },
        }
    }

    fn of(grant: &Grant) -> impl Iterator<Item = Self> {
        grant.sources.iter().map(|source| {
            let conditions = source.rule().and_then(|rule| rule.conditions.as_ref());
            let note = conditions.map_or("", |_| "has parameter or wrapping constraints");
            Self::new(source, note.to_owned())
        })
    }
}

impl Acl {
    /// Which rules decide about `operation` at `path`.
    #[must_use]
    pub fn explain<'p>(
        &self,
        path: impl Into<RequestPath<'p>>,
        operation: Operation,
    ) -> Explanation {
        let path = path.into();
        let mut deciding = Vec::<&Grant>::new();
        let rights = self.decide(&path, operation, |grant| deciding.push(grant));
        // Of several that must all allow the request, the one that stands in its way.
        let obstacle = deciding.iter().min_by_key(|grant| {
            let allows = can(grant.rights, operation);
            (
                grant.rights != Rights::DENY,
                allows,
                grant.conditions.is_none(),
            )
        });
        let decides = obstacle.copied().filter(|_| rights.is_some());
        let rights = rights.unwrap_or_default();
        let mut grants = Vec::<&Grant>::new();
        let matching = self
            .indexes()
            .flat_map(|index| index.matching(path.text(), operation));
        for grant in matching.take(MAX_OTHERS) {
            // A grant may match a folder with and without its slash, and be in both indexes.
            let mut known = grants.iter().chain(&decides);
            if !known.any(|known| known.pattern == grant.pattern) {
                grants.push(grant);
            }
        }
        let left_out = self.left_out.iter().take(MAX_OTHERS);
        let wanted = match operation {
            Operation::Read => "read",
            Operation::List => "list",
            Operation::Write => "update or create",
            Operation::Patch => "patch",
            Operation::Delete => "delete",
        };
        let allowed = can(rights, operation);
        let reason = match decides {
            _ if self.is_root() => "the root policy allows everything".to_owned(),
            None => "no rule matches this path".to_owned(),
            Some(_) if rights.has(Rights::DENY) => {
                "a rule for this path has the deny capability".to_owned()
            }
            Some(_) if !allowed => {
                format!("the most specific matching path does not grant {wanted}")
            }
            Some(grant) if grant.conditions.is_some() => {
                "allowed if the request meets the parameter and wrapping constraints".to_owned()
            }
            Some(_) => "allowed by the most specific matching path".to_owned(),
        };
        Explanation {
            allowed,
            reason,
            capabilities: if self.is_root() {
                vec!["root"]
            } else {
                names(rights)
            },
            decided_by: decides.into_iter().flat_map(Ruling::of).collect(),
            passed_over: grants.into_iter().flat_map(Ruling::of).collect(),
            left_out: left_out
                .map(|(source, why)| Ruling::new(source, why.to_string()))
                .collect(),
        }
    }
}
