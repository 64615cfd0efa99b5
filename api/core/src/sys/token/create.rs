//! `auth/token/create`, `create-orphan` and `create/<role>`: derives a new token's properties from
//! the request, the parent token and the token role.
//!
//! Invariants
//! - Without `sudo` or a role, a token gets no policy that its parent lacks.
//! - A child in its parent's namespace inherits the parent's entity, unless a role allows it an
//!   `entity_alias`. A child inherits the parent's bound CIDRs, unless it is created through a
//!   role.
//! - Through a role, only the role decides whether the token is an orphan.
//!
//! Source: the behavior of Vault 2.0.1, with which `api/tests/oracle/token` compares this code.
//!
//! A *parent marker* records that a token has children. A name's *case forms* are its two
//! lower-case spellings, Vault's and that of Strongroom 0.2.0, which differ in two non-ASCII
//! letters.

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use strongroom_identity as identity;
use strongroom_kit::{
    Capabilities, Failure, Feature, Operation, RequestFields, Response, Seconds, Secret,
    Transaction, TtlCalculation, fields::StringMap, time::UnixMillis,
};

use super::roles::{TokenRole, min_nonzero};
use crate::{
    state::{
        mount_storage::MountStorage,
        token::{
            AuthenticatedCaller, DEFAULT_POLICY, ROOT_POLICY, TokenEntry, TokenOrigin, encode_auth,
            ensure_parent_marker, is_id_available,
            issue::{allowed_case_form, issue, normalize_names, normalize_policies, parse_cidrs},
            salted_id,
        },
    },
    storage::Batch,
    sys::{Sys, SysContext},
};

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct CreateTokenRequest {
    /// A custom token ID. Requires `sudo`, and must not contain a period. Generated if empty.
    id: Secret,
    /// The token's policies. Defaults to those of the calling token. A string is treated as one
    /// name and is not split at commas.
    policies: Vec<String>,
    /// Key-value metadata, which is stored with the token and included in audit records.
    meta: Option<StringMap>,
    /// Whether to create an orphan token. Requires `sudo`. Ignored with a role.
    no_parent: bool,
    /// Whether to omit the `default` policy.
    no_default_policy: bool,
    /// A human-readable name for the token. It is prefixed with `token-`.
    display_name: String,
    /// The maximum number of requests that the token can make. 0 means unlimited.
    num_uses: i64,
    /// Whether the token can be renewed.
    #[schemars(extend("default" = true))]
    renewable: Option<bool>,
    /// The initial TTL of the token. 0 uses the mount's default lease TTL, or no expiration for a
    /// root token.
    ttl: Seconds,
    /// Older name of `ttl`.
    lease: Seconds,
    /// A hard limit on the token's lifetime, which renewals cannot exceed. 0 means no such limit.
    explicit_max_ttl: Seconds,
    /// Creates a periodic token, whose TTL is reset to this value at each renewal. Requires `sudo`.
    /// 0 means not periodic.
    period: Seconds,
    /// The token type. Defaults to the role's type, or to `service`.
    #[schemars(extend("enum" = ["service", "batch"]))]
    r#type: String,
    /// The name of the entity alias to associate the token with. Requires a role that lists it in
    /// `allowed_entity_aliases`.
    entity_alias: String,
}

impl CreateTokenRequest {
    /// Parses again the fields that Vault parses differently at this endpoint than at others.
    fn with_vault_parsing(mut self, raw_fields: &RequestFields) -> Result<Self, Failure> {
        let text = |name: &str| {
            let text = raw_fields.get(name).and_then(Value::as_str);
            text.filter(|text| !text.is_empty())
        };
        // A string is one policy name. If it were split at commas, `dev-a,admin` would pass an
        // `allowed_parameters` rule for `dev-*`.
        if let Some(name) = text("policies") {
            self.policies = vec![name.to_owned()];
        }
        if let Some((key, value)) = text("meta").and_then(|pair| pair.split_once('=')) {
            self.meta = Some(StringMap::from([(key.to_owned(), value.to_owned())]));
        }

        for (name, seconds) in [
            ("ttl", self.ttl),
            ("lease", self.lease),
            ("explicit_max_ttl", self.explicit_max_ttl),
            ("period", self.period),
        ] {
            // A duration below one second is rounded down to 0, which would mean no limit.
            let is_nonzero = |text: &str| text.contains(|digit| matches!(digit, '1'..='9'));
            if seconds.0 == 0 && text(name).is_some_and(is_nonzero) {
                return Err(Failure::BadRequest(format!("{name} must be at least 1s")));
            }
        }
        if text("ttl").is_none() && !raw_fields.get("ttl").is_some_and(Value::is_number) {
            self.ttl = self.lease;
        }
        Ok(self)
    }
}

pub(super) async fn create_token(
    cx: SysContext<'_>,
    params: CreateTokenRequest,
) -> Result<Response, Failure> {
    let sys = cx.engine;
    let parent = sys.caller()?;
    // The role comes only from the path: one named in the body would bypass the policies' path
    // rules.
    let role_name = cx.request.path.strip_prefix("create/").unwrap_or_default();
    let role = match role_name {
        "" => None,
        name => match cx.store.get::<TokenRole>(name).await? {
            Some(role) => Some(role),
            None => return Err(Failure::BadRequest(format!("unknown role {name}"))),
        },
    };
    let path = ["auth/token/", cx.request.path].concat();

    let builder = TokenBuilder {
        cx,
        params: params.with_vault_parsing(cx.request.fields)?,
        parent,
        role,
        has_sudo: parent.has_capabilities(
            &sys.namespace,
            &path,
            Operation::Write,
            Capabilities::SUDO,
        ),
        is_in_child_namespace: parent.cached_token.entry.namespace != sys.namespace,
    };
    builder.check_permissions()?;
    let (mut entry, mut warnings) = builder.build_entry(&path, role_name)?;
    entry.entity_id = builder.resolve_entity_id().await?;
    if cx.store.feature_level() >= Feature::ExtendedControlGroups.level() {
        entry.record_creator(&parent.cached_token.entry);
    }
    builder.require_control_groups_kept(&entry).await?;
    let identity_policies = identity_policies(sys, &entry.entity_id).await?;
    // The entity's `deny` rules would not apply to a root token. Vault rejects every request of
    // such a token.
    if entry.is_root() && !identity_policies.is_empty() {
        return Err(Failure::bad_request(
            "root tokens cannot belong to an entity that has policies",
        ));
    }

    let storage = sys.core()?.storage();
    let mut batch = Batch::default();
    if !entry.parent.is_empty() {
        parent.cached_token.require_unchanged(&mut batch);
        ensure_parent_marker(storage, &parent.cached_token.id, &mut batch).await?;
    }

    let custom_id = builder.custom_id()?;
    if let Some(token) = custom_id
        && !is_id_available(storage, &salted_id(storage.barrier(), token), &mut batch).await?
    {
        return Err(Failure::bad_request(
            "cannot create a token with a duplicate ID",
        ));
    }
    let origin = TokenOrigin::Token(&parent.cached_token.entry);
    let issued = issue(storage, entry, origin, custom_id, &mut batch).await?;

    for name in &issued.entry.policies {
        if sys
            .core()?
            .read_policy(&sys.namespace, name)
            .await?
            .is_none()
        {
            warnings.push(format!("Policy {name:?} does not exist"));
        }
    }

    sys.commit_with_response(batch);
    let auth = encode_auth(&issued.entry, &issued.token, &identity_policies)?;
    sys.set_issued_token(issued);
    Ok(Response {
        auth: Some(auth),
        warnings,
        ..Response::default()
    })
}

/// The inputs that determine a new token's properties.
struct TokenBuilder<'a> {
    cx: SysContext<'a>,
    params: CreateTokenRequest,
    parent: &'a AuthenticatedCaller,
    role: Option<TokenRole>,
    has_sudo: bool,
    /// Whether the token is created in a namespace below the parent's. There, the parent's policy
    /// names and entity mean something else, or nothing.
    is_in_child_namespace: bool,
}

impl TokenBuilder<'_> {
    fn check_permissions(&self) -> Result<(), Failure> {
        let params = &self.params;
        let parent = &self.parent.cached_token.entry;
        if parent.is_batch {
            return Err(Failure::bad_request(
                "batch tokens cannot create more tokens",
            ));
        }
        if parent.num_uses > 0 {
            return Err(Failure::bad_request(
                "restricted use token cannot generate child tokens",
            ));
        }

        let needs_sudo = [
            (!params.id.reveal().is_empty(), "specify token id"),
            (
                params.no_parent && self.role.is_none(),
                "create orphan token",
            ),
            (params.period.0 > 0, "create periodic token"),
            (
                self.is_in_child_namespace,
                "directly generate a token in a child namespace",
            ),
        ];
        match needs_sudo.iter().find(|(applies, _)| *applies) {
            Some((_, action)) if !self.has_sudo => Err(Failure::BadRequest(format!(
                "root or sudo privileges required to {action}"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// The new token's entry without its entity, and warnings for the client.
    fn build_entry(
        &self,
        path: &str,
        role_name: &str,
    ) -> Result<(TokenEntry, Vec<String>), Failure> {
        let params = &self.params;
        let role = self.role.as_ref();
        let parent = &self.parent.cached_token;
        let namespace = &self.cx.engine.namespace;
        let now_ms = self.cx.request.now_ms;

        let num_uses = u64::try_from(params.num_uses)
            .map_err(|_| Failure::bad_request("number of uses cannot be negative"))?;
        let path = match role.map_or("", |role| role.path_suffix.as_str()) {
            "" => path.to_owned(),
            suffix => format!("{path}/{suffix}"),
        };
        let mut entry = TokenEntry {
            policies: self.resolve_policies(self.cx.store.feature_level())?,
            namespace: namespace.clone(),
            path: namespace.full_path(&path),
            display_name: display_name(&params.display_name),
            metadata: params.meta.clone().unwrap_or_default(),
            issued_ms: now_ms,
            num_uses: min_nonzero(num_uses, role.map_or(0, |role| role.token_num_uses)),
            is_batch: self.is_batch()?,
            role: role_name.to_owned(),
            ..TokenEntry::default()
        };

        if !self.is_orphan() {
            entry.parent = parent.id.to_string();
        }
        entry.bound_cidrs = match role {
            Some(role) => parse_cidrs(&role.token_bound_cidrs)?,
            None if self.is_orphan() => Vec::new(),
            None => parent.entry.bound_cidrs.clone(),
        };

        if entry.is_root() {
            self.check_root(&entry)?;
        }
        let mut warnings: Vec<_> = self.set_lifetime(&mut entry)?.into_iter().collect();
        if params.no_parent && !self.is_orphan() {
            warnings.push("no_parent is ignored: the role does not create orphans".to_owned());
        }
        Ok((entry, warnings))
    }

    fn is_orphan(&self) -> bool {
        match &self.role {
            Some(role) => role.orphan,
            None => self.params.no_parent || self.cx.request.path == "create-orphan",
        }
    }

    /// Whether to create a batch token. Fails if it would need a feature that only a stored token
    /// has.
    fn is_batch(&self) -> Result<bool, Failure> {
        let params = &self.params;
        let role = self.role.as_ref();
        let role_type = role.map_or("", |role| role.token_type.as_str());
        let is_batch = match (role_type, params.r#type.as_str()) {
            ("service", _) => false,
            ("batch", _) | (_, "batch") | ("default-batch", "") => true,
            (_, "service" | "") => false,
            _ => return Err(Failure::bad_request("invalid 'token_type' value")),
        };

        let service_only = [
            ("explicit_max_ttl", params.explicit_max_ttl.0 > 0),
            (
                "num_uses",
                params.num_uses != 0 || role.is_some_and(|role| role.token_num_uses > 0),
            ),
            ("period", params.period.0 > 0),
            ("id", !params.id.reveal().is_empty()),
        ];
        match service_only.iter().find(|(_, is_set)| is_batch && *is_set) {
            Some((name, _)) => Err(Failure::BadRequest(format!(
                "batch tokens cannot have {name:?} set"
            ))),
            None => Ok(is_batch),
        }
    }

    fn resolve_policies(&self, feature_level: u32) -> Result<Vec<String>, Failure> {
        let params = &self.params;
        let role = self.role.as_ref();
        let parent_policies = &self.parent.cached_token.entry.policies;
        let with_default =
            !params.no_default_policy && !role.is_some_and(|role| role.token_no_default_policy);
        let inherited: &[String] = if self.is_in_child_namespace {
            &[]
        } else {
            parent_policies
        };

        let mut granted = match role {
            Some(role) if role.limits_policies() => {
                role.resolve_policies(&params.policies, inherited, with_default, feature_level)?
            }
            _ if params.policies.is_empty() && !self.is_in_child_namespace => inherited.to_vec(),
            _ if self.has_sudo => normalize_policies(&params.policies, with_default),
            _ => {
                let granted = normalize_policies(
                    &params.policies,
                    with_default && has_default_policy(parent_policies),
                );
                let parent_has_policy =
                    |name: &str| parent_policies.iter().any(|held| held == name);
                let forms = granted
                    .iter()
                    .map(|name| allowed_case_form(name, feature_level, parent_has_policy));
                let Some(granted) = forms.collect::<Option<Vec<_>>>() else {
                    return Err(Failure::bad_request(
                        "child policies must be subset of parent",
                    ));
                };
                granted
            }
        };

        // The request's `no_default_policy` always removes `default`. The role's
        // `token_no_default_policy` removes it unless the request or the role lists that policy.
        let allowed = role.map_or(&[][..], |role| &role.allowed_policies);
        let is_named = has_default_policy(&params.policies) || has_default_policy(allowed);
        if params.no_default_policy || !(with_default || is_named) {
            granted.retain(|name| name != DEFAULT_POLICY);
        }
        Ok(granted)
    }

    /// Without a policy that has a control group, a child could use the parent's other policies
    /// unapproved. Exempt are those who can assign policies that they lack anyway.
    async fn require_control_groups_kept(&self, entry: &TokenEntry) -> Result<(), Failure> {
        let role = self.role.as_ref();
        if self.has_sudo || role.is_some_and(|role| !role.allowed_policies.is_empty()) {
            return Ok(());
        }
        let core = self.cx.engine.core()?;
        let parent = &self.parent.cached_token.entry;
        // Identity policies and templated rules apply only with the entity.
        let keeps_entity = entry.entity_id == parent.entity_id;
        let identity_policies = &self.parent.effective_policies.identity_policies;
        for name in parent.policies.iter().chain(identity_policies) {
            let keeps_policy = entry.policies.contains(name) || identity_policies.contains(name);
            if !(keeps_entity && keeps_policy)
                && let Some(policy) = core.read_policy(&parent.namespace, name).await?
                && policy.has_control_group()
            {
                return Err(Failure::BadRequest(format!(
                    "the new token must keep the policy {name:?}, which has a control group, and \
                     the entity, which an orphan lacks"
                )));
            }
        }
        Ok(())
    }

    fn check_root(&self, entry: &TokenEntry) -> Result<(), Failure> {
        let refusal = if self.is_in_child_namespace {
            "a token of a parent namespace cannot create root tokens here"
        } else if !self.parent.cached_token.entry.is_root() {
            "only a root token can create root tokens"
        } else if self.cx.engine.core()?.self_initialization().is_some() {
            "root tokens cannot be created during self-initialization"
        } else if entry.is_batch {
            "batch tokens cannot be root tokens"
        } else {
            return Ok(());
        };
        Err(Failure::bad_request(refusal))
    }

    /// Sets the TTL, the explicit maximum TTL, the period and whether the token is renewable.
    /// Returns a warning if the TTL was capped.
    fn set_lifetime(&self, entry: &mut TokenEntry) -> Result<Option<String>, Failure> {
        let params = &self.params;
        let role = self.role.as_ref();
        let role_max = role.map_or(0, |role| role.token_explicit_max_ttl.0);
        let role_period = role.map_or(0, |role| role.token_period.0);
        let mut max_ttl = 0;
        if entry.is_batch {
            // A batch token is never renewed, so both settings only limit its single TTL.
            max_ttl = min_nonzero(role_max, role_period);
        } else {
            entry.explicit_max_ttl = min_nonzero(params.explicit_max_ttl.0, role_max);
            entry.period = min_nonzero(params.period.0, role_period);
        }

        let (ttl, warning) = if entry.is_root() && params.ttl.0 == 0 && entry.period == 0 {
            (entry.explicit_max_ttl, None)
        } else {
            TtlCalculation {
                increment: params.ttl.0,
                max_ttl,
                explicit_max_ttl: entry.explicit_max_ttl,
                period: entry.period,
                default: self.cx.request.mount.default_lease_ttl,
                longest: self.cx.request.mount.max_lease_ttl,
                ..TtlCalculation::default()
            }
            .ttl()?
        };
        if ttl == 0 && self.parent.cached_token.entry.expires_ms != 0 {
            return Err(Failure::bad_request(
                "expiring root tokens cannot create non-expiring root tokens",
            ));
        }

        entry.creation_ttl = ttl;
        entry.set_ttl(ttl, UnixMillis(entry.issued_ms));
        entry.renewable = ttl > 0
            && !entry.is_batch
            && params.renewable.unwrap_or(true)
            && role.is_none_or(|role| role.renewable);
        Ok(warning)
    }

    /// The ID of the new token's entity. Creates the entity of `entity_alias` if there is none.
    async fn resolve_entity_id(&self) -> Result<String, Failure> {
        let alias = self.params.entity_alias.as_str();
        match &self.role {
            _ if alias.is_empty() && (self.is_orphan() || self.is_in_child_namespace) => {
                Ok(String::new())
            }
            _ if alias.is_empty() => Ok(self.parent.cached_token.entry.entity_id.clone()),
            Some(role) if role.allows_alias(alias) => {
                let accessor = self.cx.request.mount.accessor;
                self.cx.engine.resolve_alias_entity(alias, accessor).await
            }
            Some(_) => Err(Failure::bad_request("invalid 'entity_alias' value")),
            None => Err(Failure::bad_request(
                "'entity_alias' is only allowed in combination with token role",
            )),
        }
    }

    fn custom_id(&self) -> Result<Option<&str>, Failure> {
        match self.params.id.reveal() {
            "" => Ok(None),
            // Token IDs are unique across namespaces: by choosing IDs, a caller could learn which
            // ones another namespace uses, or occupy them.
            _ if !self.cx.engine.namespace.is_root() => Err(Failure::bad_request(
                "a token's id can be chosen only in the root namespace",
            )),
            id if id.contains('.') => Err(Failure::bad_request(
                "custom token ID cannot have the 's.' prefix or contain a '.'",
            )),
            id => Ok(Some(id)),
        }
    }
}

/// The policies that a token gets from its entity, which must not be disabled. An entity that this
/// request creates has none.
async fn identity_policies(sys: &Sys, entity_id: &str) -> Result<Vec<String>, Failure> {
    if entity_id.is_empty() {
        return Ok(Vec::new());
    }
    let mounts = sys.mounts().await?;
    let mount = mounts.in_namespace(&sys.namespace).get("identity/");
    let mount =
        mount.ok_or_else(|| Failure::Internal("the identity mount is missing".to_owned()))?;
    let mount_storage = MountStorage::new(sys.core()?.storage(), mount);
    let store = Transaction::new(&mount_storage);
    let Some(resolved_identity) = identity::effective_policies(&store, entity_id).await? else {
        return Ok(Vec::new());
    };
    if resolved_identity.entity.disabled {
        return Err(Failure::DeniedBecause(
            "entity from given entity alias is disabled".to_owned(),
        ));
    }
    let mut names = resolved_identity.policies;
    names.retain(|name| name != ROOT_POLICY);
    Ok(names)
}

fn has_default_policy(names: &[String]) -> bool {
    normalize_names(names)
        .iter()
        .any(|name| name == DEFAULT_POLICY)
}

fn display_name(requested: &str) -> String {
    if requested.is_empty() {
        return "token".to_owned();
    }
    let sanitize = |character: char| {
        if character.is_ascii_alphanumeric() {
            character
        } else {
            '-'
        }
    };
    let name: String = format!("token-{requested}").chars().map(sanitize).collect();
    name.trim_end_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_names_are_prefixed_and_sanitized() {
        for (given, want) in [
            ("", "token"),
            ("bob x!", "token-bob-x"),
            ("a_b", "token-a-b"),
        ] {
            assert_eq!(display_name(given), want);
        }
    }
}
