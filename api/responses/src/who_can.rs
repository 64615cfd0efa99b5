//! Who has access to a path: the report of `sys/policies/who-can`, and its text for people.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::printable;

/// The capabilities that a report can be about.
pub const CAPABILITIES: [&str; 6] = ["read", "list", "create", "update", "patch", "delete"];

/// Who has a capability on a path.
// Without defaults, so that another response never decodes as a report in which nobody has access.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct WhoCanReport {
    /// The API path that was examined, relative to the request's namespace.
    pub path: String,
    /// The capability that was examined.
    pub capability: String,
    /// Whether everything was examined, so that `not_checked` is empty.
    pub complete: bool,
    /// Those who have the capability, possibly under conditions.
    pub granted: Vec<AccessEntry>,
    /// Those who have a policy that grants the capability, but from whom it is taken away.
    pub denied: Vec<AccessEntry>,
    /// What could not be examined, and why. Others may have access through it.
    pub not_checked: Vec<String>,
    /// Remarks on the path, and the access that no report lists, such as that of root tokens.
    pub notes: Vec<String>,
}

/// A policy, or something that has policies, with the rules that decide its access.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AccessEntry {
    /// What the entry describes.
    pub kind: AccessHolderKind,
    /// Its namespace, relative to the request's.
    pub namespace: String,
    /// The name of a policy, group or entity, or the path of anything in an auth method.
    pub name: String,
    /// The ID of a group or entity.
    pub id: String,
    /// Up to 20 of the deciding rules.
    pub rules: Vec<AccessRule>,
    /// What the result depends on. Empty if it is unconditional.
    pub conditions: BTreeSet<AccessCondition>,
    /// Why the capability is taken away. Empty unless the entry is in `denied`.
    pub reason: String,
    /// For an entity that needs the policies of a role or user: up to 10 that suffice.
    pub only_with: Vec<String>,
    /// For an entity: up to 10 roles or users whose policies take its access away.
    pub not_with: Vec<String>,
}

/// A rule of a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AccessRule {
    /// The name of the policy.
    pub policy: String,
    /// The rule's line in the policy.
    pub line: u32,
    /// The rule's path, as it was written.
    pub path: String,
    /// The groups through which the policy is inherited. Each is a member of the next, and the last
    /// has the policy.
    pub groups: Vec<String>,
}

/// What an entry describes.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum AccessHolderKind {
    /// All callers, because the endpoint needs no policy.
    Everyone,
    /// A policy by itself.
    Policy,
    /// All users of an auth method, through the policies in its configuration.
    AuthMethod,
    /// A role of an auth method.
    Role,
    /// A user of an auth method, or the policy mapping of one.
    User,
    /// The policy mapping of an LDAP group or a GitHub team.
    GroupMapping,
    /// A token role that can assign a policy with the capability.
    TokenRole,
    /// A group of the identity store.
    Group,
    /// An entity of the identity store.
    Entity,
    /// A kind that a newer version has added.
    #[default]
    #[serde(other)]
    Other,
}

/// Something that access depends on.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum AccessCondition {
    /// The values of an identity template decide.
    Template,
    /// An identity provider decides who is a member.
    ExternalGroup,
    /// It depends on the role or user of the entity's login.
    Login,
    /// The entity of this role or user gives the access, or takes it away.
    Entity,
    /// The token role grants it through the entity of one of its `allowed_entity_aliases`.
    EntityAlias,
    /// A control group must approve each request.
    ControlGroup,
    /// The login requires MFA.
    Mfa,
    /// A rule constrains the request's parameters.
    Parameters,
    /// The response must be wrapped.
    Wrapping,
    /// The endpoint itself decides what it allows.
    Endpoint,
    /// A policy, group or entity that could change the result was not readable.
    Incomplete,
    /// A condition that a newer version has added.
    #[serde(other)]
    Other,
}

impl WhoCanReport {
    /// The outcome in one sentence.
    #[must_use]
    pub fn summary(&self) -> String {
        let outcome = if self.complete {
            "The report is complete"
        } else {
            "The report is incomplete, so others may have access too"
        };
        let (granted, denied) = (self.granted.len(), self.denied.len());
        format!("{outcome}. Granted: {granted}. Denied: {denied}.")
    }
}

impl AccessEntry {
    /// The name with its namespace, safe to print.
    #[must_use]
    pub fn title(&self) -> String {
        printable::line(&match self.namespace.as_str() {
            "" => self.name.clone(),
            namespace => format!("{} in {namespace}", self.name),
        })
    }

    /// The reason, rules and conditions, as lines that are safe to print.
    #[must_use]
    pub fn details(&self) -> Vec<String> {
        let conditions: Vec<_> = self.conditions.iter().map(|it| it.label()).collect();
        let labeled = [
            ("Denied because", self.reason.clone()),
            ("Conditional on", conditions.join(", ")),
            ("Only with", self.only_with.join(", ")),
            ("Not with", self.not_with.join(", ")),
        ];
        let labeled = labeled.into_iter().filter(|(_, text)| !text.is_empty());
        let rules = self.rules.iter().map(AccessRule::describe);
        let lines = rules.chain(labeled.map(|(label, text)| format!("{label} {text}")));
        lines.map(|line| printable::line(&line)).collect()
    }
}

impl AccessRule {
    fn describe(&self) -> String {
        let rule = format!("{} (policy {}, line {})", self.path, self.policy, self.line);
        match self.groups.as_slice() {
            [] => rule,
            groups => format!("{rule} through {}", groups.join(" > ")),
        }
    }
}

impl AccessHolderKind {
    /// The name that people see.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Everyone => "Everyone",
            Self::Policy => "Policy",
            Self::AuthMethod => "All users of",
            Self::Role => "Role",
            Self::User => "User",
            Self::GroupMapping => "Group mapping",
            Self::TokenRole => "Token role",
            Self::Group => "Group",
            Self::Entity => "Entity",
            Self::Other => "Other",
        }
    }
}

impl AccessCondition {
    /// Continues the words "Conditional on".
    fn label(self) -> &'static str {
        match self {
            Self::Template => "the values of an identity template",
            Self::ExternalGroup => "membership in an external group",
            Self::Login => "the role or user of the login",
            Self::Entity => "its entity",
            Self::EntityAlias => "the entity alias of its token",
            Self::ControlGroup => "the approval of a control group",
            Self::Mfa => "MFA at login",
            Self::Parameters => "the request's parameters",
            Self::Wrapping => "response wrapping",
            Self::Endpoint => "the endpoint's own checks",
            Self::Incomplete => "something that was not checked",
            Self::Other => "something that this version does not know",
        }
    }
}
