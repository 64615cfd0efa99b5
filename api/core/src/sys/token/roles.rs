//! Token roles: the settings and constraints for the tokens that are created through them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, NamePath, PartialUpdate, Response, Seconds, StoredRecord, addresses,
    case::Case as _, glob,
};

use crate::{
    state::token::{
        DEFAULT_POLICY,
        issue::{
            allowed_case_form, normalize_names, normalize_policies, normalize_policy_list,
            parse_cidrs,
        },
    },
    sys::Sys,
};

/// Deprecated field names that Vault still accepts, each with its current name.
pub(super) const FIELD_ALIASES: &[(&str, &str)] = &[
    ("bound_cidrs", "token_bound_cidrs"),
    ("explicit_max_ttl", "token_explicit_max_ttl"),
    ("period", "token_period"),
];

/// A token role.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct TokenRole {
    /// The policies that tokens may have. If both this and `allowed_policies_glob` are empty,
    /// tokens inherit the calling token's policies by default.
    pub(super) allowed_policies: Vec<String>,
    /// Glob patterns, with `*` as a wildcard, of the policies that tokens may have.
    pub(super) allowed_policies_glob: Vec<String>,
    /// The policies that tokens must not have.
    pub(super) disallowed_policies: Vec<String>,
    /// Glob patterns, with `*` as a wildcard, of the policies that tokens must not have.
    pub(super) disallowed_policies_glob: Vec<String>,
    /// The entity alias names that may be given as `entity_alias`. `*` is a wildcard.
    pub(super) allowed_entity_aliases: Option<Vec<String>>,
    /// Whether tokens are created as orphans, without a parent.
    pub(super) orphan: bool,
    /// Whether tokens can be renewed.
    pub(super) renewable: bool,
    /// A suffix for the creation path of tokens, so that they can be revoked together with
    /// `sys/leases/revoke-prefix`.
    pub(super) path_suffix: String,
    /// The CIDR blocks that tokens can be used from. Empty means any address.
    pub(super) token_bound_cidrs: Vec<String>,
    /// A hard limit on the lifetime of tokens, which renewals cannot exceed. 0 means no such limit.
    pub(crate) token_explicit_max_ttl: Seconds,
    /// Whether to omit the `default` policy from tokens.
    pub(super) token_no_default_policy: bool,
    /// The maximum number of requests that a token can make. 0 means unlimited.
    pub(super) token_num_uses: u64,
    /// Makes tokens periodic: each renewal resets their TTL to this value. 0 means not periodic.
    pub(crate) token_period: Seconds,
    /// The type of the tokens. With `default-service` and `default-batch`, a request can choose the
    /// other type.
    #[schemars(extend("enum" = ["service", "batch", "default-service", "default-batch"]))]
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

impl StoredRecord for TokenRole {
    const FOLDER: &str = "token/role";
}

// Version 0.1.0 stored the lists as they were sent, so they are normalized again wherever they are
// used.
impl TokenRole {
    /// Whether the role's policy lists replace the rule that a token gets only policies of its
    /// parent.
    pub(super) fn limits_policies(&self) -> bool {
        self.has_allow_list()
            || !normalize_names(&self.disallowed_policies).is_empty()
            || !normalize_names(&self.disallowed_policies_glob).is_empty()
    }

    /// Whether the role has an allow list. A list of blank names, which version 0.1.0 could store,
    /// counts as an allow list that allows no policy, as it did in that version.
    fn has_allow_list(&self) -> bool {
        !self.allowed_policies.is_empty() || !self.allowed_policies_glob.is_empty()
    }

    /// The policies of a new token. If `requested` is empty, the token gets the role's
    /// `allowed_policies`, or the `inherited` policies if the role has no allow list.
    pub(super) fn resolve_policies(
        &self,
        requested: &[String],
        inherited: &[String],
        with_default: bool,
        feature_level: u32,
    ) -> Result<Vec<String>, Failure> {
        let is_disallowed = |name: &str| {
            let names = &self.disallowed_policies;
            let globs = &self.disallowed_policies_glob;
            // A policy is found by either lower-case form of its name (see `both_case_forms`), so
            // both must be disallowed. `case_insensitive_key` is the same for both.
            let to_keys = |names: &[String]| -> Vec<String> {
                normalize_names(names)
                    .iter()
                    .map(|name| name.case_insensitive_key())
                    .collect()
            };
            matches(
                &name.case_insensitive_key(),
                &to_keys(names),
                &to_keys(globs),
            )
        };

        let with_default = with_default && !is_disallowed(DEFAULT_POLICY);
        let allowed = normalize_policies(&self.allowed_policies, with_default);
        let globs = normalize_policy_list(&self.allowed_policies_glob);
        let mut granted = normalize_policies(requested, with_default);
        if requested.is_empty() || granted.is_empty() {
            granted = if self.has_allow_list() {
                allowed.clone()
            } else {
                normalize_policies(inherited, with_default)
            };
        }

        let allowed_forms = both_case_forms(&allowed);
        let glob_forms = both_case_forms(&globs);
        let is_allowed =
            |name: &str| !self.has_allow_list() || matches(name, &allowed_forms, &glob_forms);
        let forms = granted
            .iter()
            .map(|name| allowed_case_form(name, feature_level, is_allowed));
        let Some(granted) = forms.collect::<Option<Vec<_>>>() else {
            let format_list = |names: &[String]| {
                let quoted: Vec<_> = names.iter().map(|name| format!("{name:?}")).collect();
                format!("[{}]", quoted.join(" "))
            };
            return Err(Failure::BadRequest(format!(
                "token policies ({}) must be subset of what the role allows by name ({}) or by \
                 glob ({})",
                format_list(&granted),
                format_list(&allowed),
                format_list(&globs)
            )));
        };

        match granted.iter().find(|name| is_disallowed(name)) {
            Some(name) => Err(Failure::BadRequest(format!(
                "token policy {name:?} is disallowed by this role"
            ))),
            None => Ok(granted),
        }
    }

    /// Whether a token can get this policy through the role although its parent lacks it.
    pub(crate) fn can_assign(&self, policy: &str, feature_level: u32) -> bool {
        let with_default = !self.token_no_default_policy;
        let granted = self.resolve_policies(&[policy.to_owned()], &[], with_default, feature_level);
        self.limits_policies() && granted.is_ok()
    }

    pub(crate) fn has_entity_aliases(&self) -> bool {
        let aliases = self.allowed_entity_aliases.as_deref();
        aliases.is_some_and(|aliases| !aliases.is_empty())
    }

    /// Whether a token may belong to the entity with this alias.
    pub(crate) fn allows_alias(&self, alias: &str) -> bool {
        let globs = normalize_names(self.allowed_entity_aliases.as_deref().unwrap_or_default());
        let glob_forms = both_case_forms(&globs);
        let alias_forms = [alias.fold_case(), alias.legacy_lowercase()];
        alias_forms
            .iter()
            .any(|alias| matches(alias, &[], &glob_forms))
    }

    /// Normalizes the role's lists; the two lists of allowed policies only if the request sent
    /// them.
    pub(super) fn normalize(&mut self, was_sent: impl Fn(&str) -> bool) {
        for (field, list) in [
            ("allowed_policies", &mut self.allowed_policies),
            ("allowed_policies_glob", &mut self.allowed_policies_glob),
        ] {
            if was_sent(field) {
                *list = normalize_policy_list(list);
            }
        }
        self.disallowed_policies = normalize_names(&self.disallowed_policies);
        self.disallowed_policies_glob = normalize_names(&self.disallowed_policies_glob);
        self.allowed_entity_aliases = self.allowed_entity_aliases.as_deref().map(normalize_names);
    }

    /// Refuses invalid settings, except those that the `stored` role has already: version 0.1.0
    /// accepted more, and its roles must stay writable.
    pub(super) fn validate(&self, stored: Option<&Self>) -> Result<(), Failure> {
        let existing_problems = stored.map(Self::problems).unwrap_or_default();
        let mut problems = self.problems().into_iter();
        match problems.find(|problem| !existing_problems.contains(problem)) {
            Some(problem) => Err(Failure::BadRequest(problem)),
            None => parse_cidrs(&self.token_bound_cidrs).map(drop),
        }
    }

    fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        match self.token_type.as_str() {
            "batch" | "default-batch" if self.token_period.0 > 0 || self.token_num_uses > 0 => {
                problems.push(
                    "'token_type' cannot be a batch type in a role with a period or a use limit"
                        .to_owned(),
                );
            }
            "service" | "default-service" | "default-batch" => {}
            "batch" => {
                let conflicts = [
                    (!self.orphan, "non-orphan tokens"),
                    (self.renewable, "renewable tokens"),
                    (
                        self.token_explicit_max_ttl.0 > 0,
                        "tokens with an explicit max TTL",
                    ),
                ];
                for (_, kind) in conflicts.iter().filter(|(applies, _)| *applies) {
                    problems.push(format!(
                        "'token_type' cannot be 'batch' in a role for {kind}"
                    ));
                }
            }
            other => problems.push(format!("invalid 'token_type' value {other:?}")),
        }

        if !self.path_suffix.is_empty() && !is_path_suffix(&self.path_suffix) {
            problems.push(format!(
                "given role path suffix {:?} is invalid; must match \\w[\\w-.]+\\w and not contain \
                 \"..\"",
                self.path_suffix
            ));
        }
        problems
    }
}

/// The lesser of two limits, where 0 is no limit.
pub(super) fn min_nonzero(first: u64, second: u64) -> u64 {
    if first == 0 || second == 0 {
        first.max(second)
    } else {
        first.min(second)
    }
}

/// Each name in both lower-case forms: Vault's, and that of version 0.2.0, which differs in a few
/// letters.
fn both_case_forms(names: &[String]) -> Vec<String> {
    let forms = |name: &String| [name.fold_case(), name.legacy_lowercase()];
    names.iter().flat_map(forms).collect()
}

/// Whether `name` is one of `names` or matches one of `globs`.
fn matches(name: &str, names: &[String], globs: &[String]) -> bool {
    names.iter().any(|other| other == name) || glob::any_matches(globs, name)
}

/// Whether `suffix` can be a segment of the path that `sys/leases/revoke-prefix` takes.
fn is_path_suffix(suffix: &str) -> bool {
    let is_word = |character: char| character.is_ascii_alphanumeric() || character == '_';
    suffix.trim_matches(|character| !is_word(character)).len() >= 3
        && suffix
            .chars()
            .all(|character| is_word(character) || "-.".contains(character))
        && !suffix.contains("..")
}

/// A token role.
#[derive(Serialize, JsonSchema)]
pub(super) struct TokenRoleResponse {
    /// The name of the role.
    name: String,
    /// The policies that tokens may have. If both this and `allowed_policies_glob` are empty,
    /// tokens inherit the calling token's policies by default.
    allowed_policies: Vec<String>,
    /// Glob patterns, with `*` as a wildcard, of the policies that tokens may have.
    allowed_policies_glob: Vec<String>,
    /// The policies that tokens must not have.
    disallowed_policies: Vec<String>,
    /// Glob patterns, with `*` as a wildcard, of the policies that tokens must not have.
    disallowed_policies_glob: Vec<String>,
    /// The entity alias names that may be given as `entity_alias`. `*` is a wildcard.
    allowed_entity_aliases: Option<Vec<String>>,
    /// Whether tokens are created as orphans, without a parent.
    orphan: bool,
    /// Whether tokens can be renewed.
    renewable: bool,
    /// A suffix for the creation path of tokens, so that they can be revoked together with
    /// `sys/leases/revoke-prefix`.
    path_suffix: String,
    /// Older name of `token_explicit_max_ttl`.
    explicit_max_ttl: Seconds,
    /// Older name of `token_period`.
    period: Seconds,
    /// Older name of `token_bound_cidrs`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bound_cidrs: Vec<String>,
    /// The CIDR blocks that tokens can be used from. Empty means any address.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    token_bound_cidrs: Vec<String>,
    /// A hard limit on the lifetime of tokens, which renewals cannot exceed. 0 means no such limit.
    token_explicit_max_ttl: Seconds,
    /// Whether to omit the `default` policy from tokens.
    token_no_default_policy: bool,
    /// The maximum number of requests that a token can make. 0 means unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    token_num_uses: Option<u64>,
    /// Makes tokens periodic: each renewal resets their TTL to this value. 0 means not periodic.
    token_period: Seconds,
    /// The type of the tokens: `service`, `batch`, `default-service` or `default-batch`.
    token_type: String,
}

pub(super) async fn read_role(
    cx: Cx<'_, Sys>,
    NamePath { name }: NamePath,
) -> Result<Data<TokenRoleResponse>, Failure> {
    let role: TokenRole = cx.store.get_or_not_found(&name).await?;
    Ok(Data(TokenRoleResponse {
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

pub(super) async fn write_role(
    cx: Cx<'_, Sys>,
    change: PartialUpdate<TokenRole>,
) -> Result<Response, Failure> {
    let old = cx.store.get::<TokenRole>(&change.name).await?;
    let mut role = change.apply_to(old.clone())?;
    role.normalize(|field| change.has_field(field));
    role.validate(old.as_ref())?;
    addresses::normalize(&mut role.token_bound_cidrs);
    cx.store.put(&change.name, &role)?;
    let duplicated = FIELD_ALIASES.iter().filter(|(old, current_name)| {
        cx.request.fields.contains_key(*old) && cx.request.fields.contains_key(*current_name)
    });
    Ok(
        duplicated.fold(Response::default(), |response, (old, current_name)| {
            response.with_warning(format!(
                "Both '{current_name}' and deprecated '{old}' value supplied, \
             ignoring the deprecated value"
            ))
        }),
    )
}
