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

/// Which rules decide about an operation at a path, and which do not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Explanation {
    /// Whether it is allowed, if parameters and wrapping are as the rules want them.
    pub allowed: bool,
    /// Why, in a sentence.
    pub reason: String,
    /// What the token may do at the path.
    pub capabilities: Vec<&'static str>,
    /// The rules that decide. They have the same path, the most specific one that matches, and count together.
    pub decided_by: Vec<Ruling>,
    /// Rules that match too and do not count, because their path is less specific. The next one comes first.
    pub passed_over: Vec<Ruling>,
    /// Rules that count for others only: nothing fitting is known of this token's owner for what stands in braces.
    pub left_out: Vec<Ruling>,
}

/// A rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Ruling {
    /// The name of its policy.
    pub policy: String,
    /// Where it stands there.
    pub line: u32,
    /// Its path, as it was written.
    pub path: String,
    /// Its capabilities.
    pub capabilities: Vec<&'static str>,
    /// What there is to say besides.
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
            let note = conditions.map_or("", |_| "has conditions on parameters or wrapping");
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
            Operation::Write => "update, nor create",
            Operation::Patch => "patch",
            Operation::Delete => "delete",
        };
        let allowed = can(rights, operation);
        let reason = match decides {
            _ if self.is_root() => "the policy root allows everything".to_owned(),
            None => "no rule matches this path".to_owned(),
            Some(_) if rights.has(Rights::DENY) => {
                "a rule for this path denies everything".to_owned()
            }
            Some(_) if !allowed => {
                format!("the most specific path that matches does not give {wanted}")
            }
            Some(grant) if grant.conditions.is_some() => {
                "allowed if parameters and wrapping are as the rules want them".to_owned()
            }
            Some(_) => "allowed by the most specific path that matches".to_owned(),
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
