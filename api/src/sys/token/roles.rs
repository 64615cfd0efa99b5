//! Token roles: what tokens made by them must be like.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Change, Cx, Data, Failure, Kept, Name, Seconds, addresses};

use crate::{
    state::token::issue::{networks, policies},
    sys::Sys,
};

/// Aliases that Vault still takes.
pub(super) const ALIASES: &[(&str, &str)] = &[
    ("bound_cidrs", "token_bound_cidrs"),
    ("explicit_max_ttl", "token_explicit_max_ttl"),
    ("period", "token_period"),
];

/// A role.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct TokenRole {
    /// Policies that tokens may have; none: those that the caller has.
    pub(super) allowed_policies: Vec<String>,
    /// The same as patterns with `*`.
    pub(super) allowed_policies_glob: Vec<String>,
    /// Policies that tokens may not have.
    pub(super) disallowed_policies: Vec<String>,
    /// The same as patterns with `*`.
    pub(super) disallowed_policies_glob: Vec<String>,
    /// Names that a caller may give to whose token it is.
    pub(super) allowed_entity_aliases: Option<Vec<String>>,
    /// Whether tokens have no parent.
    pub(super) orphan: bool,
    /// Whether tokens can be renewed.
    pub(super) renewable: bool,
    /// Added to the path that says where a token was made: what ends a role's tokens by prefix.
    pub(super) path_suffix: String,
    /// Networks that tokens may be used from; none: all.
    pub(super) token_bound_cidrs: Vec<String>,
    /// The longest that a token can be valid, whatever else is said; 0: no such limit.
    pub(super) token_explicit_max_ttl: Seconds,
    /// Leaves the policy `default` out.
    pub(super) token_no_default_policy: bool,
    /// Requests that a token is good for; 0: any number.
    pub(super) token_num_uses: u64,
    /// Each renewal gives a token so much, without an end; 0: not periodic.
    pub(super) token_period: Seconds,
    /// `service`, `batch`, `default-service` or `default-batch`.
    pub(super) token_type: String,
}

impl Default for TokenRole {
    fn default() -> Self {
        Self {
            allowed_policies: Vec::new(),
            allowed_policies_glob: Vec::new(),
            disallowed_policies: Vec::new(),
            disallowed_policies_glob: Vec::new(),
            allowed_entity_aliases: None,
            orphan: false,
            renewable: true,
            path_suffix: String::new(),
            token_bound_cidrs: Vec::new(),
            token_explicit_max_ttl: Seconds(0),
            token_no_default_policy: false,
            token_num_uses: 0,
            token_period: Seconds(0),
            token_type: "default-service".to_owned(),
        }
    }
}

impl Kept for TokenRole {
    const FOLDER: &str = "token/role";
}

impl TokenRole {
    /// Whether it says anything about policies.
    pub(super) fn limits_policies(&self) -> bool {
        [
            &self.allowed_policies,
            &self.allowed_policies_glob,
            &self.disallowed_policies,
            &self.disallowed_policies_glob,
        ]
        .iter()
        .any(|list| !list.is_empty())
    }

    /// The policies of a token for which `wanted` are asked by who has `own`.
    pub(super) fn policies(
        &self,
        wanted: &[String],
        own: &[String],
        with_default: bool,
    ) -> Result<Vec<String>, Failure> {
        let allows_some =
            !self.allowed_policies.is_empty() || !self.allowed_policies_glob.is_empty();
        let given = match (wanted.is_empty(), allows_some) {
            (false, _) => policies(wanted, with_default),
            (true, true) => policies(&self.allowed_policies, with_default),
            (true, false) => policies(own, with_default),
        };
        let matches = |name: &str, names: &[String], globs: &[String]| {
            let listed = names.iter().any(|other| other.eq_ignore_ascii_case(name));
            listed || globs.iter().any(|pattern| glob(pattern, name))
        };
        if allows_some {
            let allowed = policies(&self.allowed_policies, with_default);
            let is_allowed = |name: &String| matches(name, &allowed, &self.allowed_policies_glob);
            if !given.iter().all(is_allowed) {
                let words = |names: &[String]| {
                    let words: Vec<_> = names.iter().map(|name| format!("{name:?}")).collect();
                    format!("[{}]", words.join(" "))
                };
                return Err(Failure::BadRequest(format!(
                    "token policies ({}) must be subset of the role's allowed policies ({}) or glob policies ({})",
                    words(&given),
                    words(&allowed),
                    words(&self.allowed_policies_glob)
                )));
            }
        }
        let is_disallowed = |name: &&String| {
            matches(
                name,
                &self.disallowed_policies,
                &self.disallowed_policies_glob,
            )
        };
        match given.iter().find(is_disallowed) {
            Some(name) => Err(Failure::BadRequest(format!(
                "token policy {name:?} is disallowed by this role"
            ))),
            None => Ok(given),
        }
    }

    fn check(&self) -> Result<(), Failure> {
        match self.token_type.as_str() {
            "service" | "default-service" | "default" | "" => {}
            "batch" | "default-batch" if !self.orphan => {
                return Err(Failure::bad(
                    "'token_type' cannot be 'batch' when role is set to generate non-orphan tokens",
                ));
            }
            "batch" | "default-batch" if self.token_period.0 > 0 || self.token_num_uses > 0 => {
                return Err(Failure::bad(
                    "'token_type' cannot be 'batch' or 'default-batch' when role is set to generate periodic tokens or tokens with limited use count",
                ));
            }
            "batch" | "default-batch" => {}
            other => {
                return Err(Failure::BadRequest(format!(
                    "invalid 'token_type' value {other:?}"
                )));
            }
        }
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !self.path_suffix.bytes().all(is_plain) {
            return Err(Failure::bad(
                "given role path suffix contains invalid characters; must match [\\w\\-.]+",
            ));
        }
        networks(&self.token_bound_cidrs).map(drop)
    }
}

/// A role as it is shown: with the older names of what has two.
#[derive(Serialize, JsonSchema)]
pub(super) struct Shown {
    name: String,
    allowed_policies: Vec<String>,
    allowed_policies_glob: Vec<String>,
    disallowed_policies: Vec<String>,
    disallowed_policies_glob: Vec<String>,
    allowed_entity_aliases: Option<Vec<String>>,
    orphan: bool,
    renewable: bool,
    path_suffix: String,
    explicit_max_ttl: Seconds,
    period: Seconds,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bound_cidrs: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    token_bound_cidrs: Vec<String>,
    token_explicit_max_ttl: Seconds,
    token_no_default_policy: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    token_num_uses: Option<u64>,
    token_period: Seconds,
    token_type: String,
}

pub(super) async fn show(cx: Cx<'_, Sys>, Name { name }: Name) -> Result<Data<Shown>, Failure> {
    let role: TokenRole = cx.store.need(&name).await?;
    Ok(Data(Shown {
        name,
        allowed_policies: role.allowed_policies,
        allowed_policies_glob: role.allowed_policies_glob,
        disallowed_policies: role.disallowed_policies,
        disallowed_policies_glob: role.disallowed_policies_glob,
        allowed_entity_aliases: role.allowed_entity_aliases,
        orphan: role.orphan,
        renewable: role.renewable,
        path_suffix: role.path_suffix,
        explicit_max_ttl: role.token_explicit_max_ttl,
        period: role.token_period,
        bound_cidrs: role.token_bound_cidrs.clone(),
        token_bound_cidrs: role.token_bound_cidrs,
        token_explicit_max_ttl: role.token_explicit_max_ttl,
        token_no_default_policy: role.token_no_default_policy,
        token_num_uses: Some(role.token_num_uses).filter(|uses| *uses > 0),
        token_period: role.token_period,
        token_type: role.token_type,
    }))
}

pub(super) async fn change(cx: Cx<'_, Sys>, change: Change<TokenRole>) -> Result<Answer, Failure> {
    let old = cx.store.get::<TokenRole>(&change.name).await?;
    let mut role = change.onto(old)?;
    role.allowed_policies = lower(role.allowed_policies);
    role.disallowed_policies = lower(role.disallowed_policies);
    role.check()?;
    addresses::settle(&mut role.token_bound_cidrs);
    cx.store.put(&change.name, &role)?;
    let twice = ALIASES.iter().filter(|(old, today)| {
        cx.request.fields.contains_key(*old) && cx.request.fields.contains_key(*today)
    });
    Ok(twice.fold(Answer::default(), |answer, (old, today)| {
        answer.warn(format!(
            "Both '{today}' and deprecated '{old}' value supplied, ignoring the deprecated value"
        ))
    }))
}

/// Whether `text` fits `pattern`, in which `*` stands for anything.
pub(super) fn glob(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = text.strip_prefix(first) else {
        return false;
    };
    let mut parts: Vec<_> = parts.collect();
    let Some(last) = parts.pop() else {
        return rest.is_empty();
    };
    for part in parts {
        match rest.split_once(part) {
            Some((_, after)) => rest = after,
            None => return false,
        }
    }
    rest.ends_with(last)
}

fn lower(names: Vec<String>) -> Vec<String> {
    names.into_iter().map(|name| name.to_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_anything() {
        for (pattern, text, want) in [
            ("a", "a", true),
            ("a", "ab", false),
            ("a*", "ab", true),
            ("*b", "ab", true),
            ("*", "", true),
            ("a*b*c", "a1b2c", true),
            ("a*b*c", "acb", false),
            ("a*a", "a", false),
        ] {
            assert_eq!(glob(pattern, text), want, "{pattern} {text}");
        }
    }
}
