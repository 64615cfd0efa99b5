//! One case: a token's policies and one request.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

/// Stands for [`Token::team`] in a rule's path.
pub(super) const TEAM: &str = "{{identity.entity.metadata.team}}";

#[derive(Clone, Serialize)]
pub(super) struct Case {
    pub(super) action: Action,
    pub(super) path: String,
    /// The body of a write, or else the query.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) parameters: BTreeMap<&'static str, Value>,
    /// `X-Vault-Wrap-TTL`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) wrap_ttl: Option<&'static str>,
    pub(super) token: Token,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Action {
    Read,
    List,
    /// A POST to a path where nothing is stored.
    Create,
    /// A POST to a path where something is stored.
    Update,
    Patch,
    Delete,
    /// Asks `sys/capabilities` about the path.
    Capabilities,
}

#[derive(Clone, PartialEq, Serialize)]
pub(super) struct Token {
    pub(super) policies: Vec<Policy>,
    /// Metadata of the token's entity. Without it the token has no entity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) team: Option<&'static str>,
}

#[derive(Clone, PartialEq, Serialize)]
pub(super) struct Policy {
    pub(super) is_json: bool,
    pub(super) rules: Vec<Rule>,
}

/// The settings' names are those of the policy language.
#[derive(Clone, Default, PartialEq, Serialize)]
pub(super) struct Rule {
    pub(super) path: String,
    pub(super) capabilities: Vec<&'static str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) allowed_parameters: Parameters,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) denied_parameters: Parameters,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) required_parameters: Vec<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) min_wrapping_ttl: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_wrapping_ttl: Option<Value>,
}

pub(super) type Parameters = BTreeMap<&'static str, Vec<Value>>;

impl Case {
    pub(super) fn new(token: &Token, action: Action, path: String) -> Self {
        Self {
            action,
            path,
            parameters: BTreeMap::new(),
            wrap_ttl: None,
            token: token.clone(),
        }
    }

    pub(super) fn has_body(&self) -> bool {
        matches!(self.action, Action::Create | Action::Update | Action::Patch)
    }

    pub(super) fn names_no_header(&self) -> bool {
        self.path.starts_with("sys/config/auditing/") && self.path.ends_with('/')
    }

    pub(super) fn writes_to_folder(&self) -> bool {
        self.has_body() && self.path.ends_with('/')
    }
}

impl Token {
    pub(super) fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.policies.iter().flat_map(|policy| &policy.rules)
    }
}

impl Policy {
    pub(super) fn text(&self) -> String {
        let rules = self.rules.iter().map(|rule| {
            let mut settings = json!(rule);
            settings.as_object_mut().unwrap().remove("path");
            (rule.path.as_str(), settings)
        });
        if self.is_json {
            let rules = rules.map(|(path, settings)| json!({ path: settings }));
            return json!({ "path": rules.collect::<Vec<_>>() }).to_string();
        }
        // No generated string holds a colon.
        let hcl = |settings: Value| settings.to_string().replace(':', " = ");
        let rules = rules.map(|(path, settings)| format!("path {path:?} {}\n", hcl(settings)));
        rules.collect()
    }
}
