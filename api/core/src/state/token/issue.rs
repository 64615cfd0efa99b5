//! Issues new tokens, including those for logins and for response wrapping.

use strongroom_kit::{
    LoginGrant, TtlCalculation, ZeroizingVec, addresses::parse_cidr, case::Case as _, random,
    response, time::UnixMillis,
};
use strongroom_plugins::records::{LOGIN_FIELD, StoredLogin};
use strongroom_responses::envelope::TokenAuthResponse;
use zeroize::Zeroizing;

use super::{
    DEFAULT_POLICY, ENTRY_VERSION, RANDOM_CHARS, ROOT_POLICY, TokenEntry, TokenOrigin,
    WRAPPING_POLICY, cache::encrypt_batch_token, generate_token, owner, put, salted_id,
};
use crate::{
    message::error::ApiError,
    state::{mounts::Mount, namespaces::Namespace},
    storage::{Batch, Storage},
};

/// Encodes the `auth` object for a token. `token` is empty if the caller knows only the accessor.
pub(crate) fn encode_auth(
    entry: &TokenEntry,
    token: &str,
    identity_policies: &[String],
) -> Result<ZeroizingVec, ApiError> {
    let mut policies = [entry.policies.as_slice(), identity_policies].concat();
    policies.sort_unstable();
    policies.dedup();
    response::to_json_bytes(&TokenAuthResponse {
        client_token: token.to_owned().into(),
        accessor: entry.accessor.clone(),
        policies: Some(policies),
        token_policies: Some(entry.policies.clone()),
        identity_policies: identity_policies.to_vec(),
        metadata: Some(entry.metadata.clone()).filter(|metadata| !metadata.is_empty()),
        lease_duration: entry.ttl,
        renewable: entry.renewable,
        entity_id: entry.entity_id.clone(),
        token_type: if entry.is_batch { "batch" } else { "service" }.into(),
        orphan: entry.parent.is_empty(),
        mfa_requirement: None,
        num_uses: entry.num_uses,
    })
}

/// A newly issued token.
pub(crate) struct IssuedToken {
    pub(crate) token: Zeroizing<String>,
    pub(crate) entry: TokenEntry,
    pub(crate) warnings: Vec<String>,
}

/// The maximum size of a service token's entry, as JSON.
const MAX_ENTRY_BYTES: usize = 256 << 10;
/// The maximum size of a batch token's entry, which the token contains and clients send in a
/// header.
const MAX_BATCH_ENTRY_BYTES: usize = 12_000;

/// Validates `entry` and issues a token for it, either `chosen_token` or a generated one. A batch
/// token is not stored.
pub(crate) async fn issue(
    storage: &Storage,
    mut entry: TokenEntry,
    origin: TokenOrigin<'_>,
    chosen_token: Option<&str>,
    batch: &mut Batch,
) -> Result<IssuedToken, ApiError> {
    for name in &mut entry.policies {
        *name = name.lowercase_at_level(storage.feature_level());
    }
    entry.policies.sort_unstable();
    entry.policies.dedup();

    // With `response-wrapping`, a client could pass off its own data as a wrapped response. Vault
    // reserves `control-group`.
    let is_reserved = |name: &&String| [WRAPPING_POLICY, "control-group"].contains(&name.as_str());
    if let Some(name) = entry.policies.iter().find(is_reserved) {
        return Err(ApiError::BadRequest(format!(
            "cannot assign policy {name:?}"
        )));
    }

    let (token_type, max_len) = if entry.is_batch {
        ("batch", MAX_BATCH_ENTRY_BYTES)
    } else {
        ("service", MAX_ENTRY_BYTES)
    };
    let len = response::to_json_bytes(&entry)?.len();
    if len > max_len {
        return Err(ApiError::BadRequest(format!(
            "the token's policies and metadata are too long: \
             {len} bytes, but a {token_type} token holds at most {max_len}"
        )));
    }
    if entry.is_batch {
        Box::pin(owner::set_serial(storage, &mut entry, batch)).await?;
    }
    generate_and_store(storage, entry, origin, chosen_token, batch)
}

pub(crate) fn generate_and_store(
    storage: &Storage,
    mut entry: TokenEntry,
    origin: TokenOrigin<'_>,
    chosen_token: Option<&str>,
    batch: &mut Batch,
) -> Result<IssuedToken, ApiError> {
    entry.version = ENTRY_VERSION;
    let token = if entry.is_batch {
        Zeroizing::new(encrypt_batch_token(storage, &entry)?)
    } else {
        entry.accessor = random::base62(RANDOM_CHARS)?.to_string();
        let token = match chosen_token {
            Some(chosen_token) => Zeroizing::new(chosen_token.to_owned()),
            None => generate_token()?,
        };
        let barrier = storage.barrier();
        #[expect(clippy::disallowed_methods, reason = "the caller names the origin")]
        put(barrier, &salted_id(barrier, &token), &entry, origin, batch)?;
        token
    };
    Ok(IssuedToken {
        token,
        entry,
        warnings: Vec::new(),
    })
}

/// Normalizes names for comparison: trimmed, lowercase, sorted, without empty names or duplicates.
/// A name that Vault and version 0.2.0 lowercase differently is *ambiguous*: its case folding
/// depends on the feature level (`lowercase_at_level`), and is left to [`issue`].
pub(crate) fn normalize_names(names: &[String]) -> Vec<String> {
    let names = names.iter().map(|name| name.trim().fold_if_unambiguous());
    let mut names: Vec<String> = names.filter(|name| !name.is_empty()).collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// The first of the two lowercase forms of `name`, Vault's and the legacy one
/// ([`strongroom_kit::case`]), that passes `is_allowed`. Lists that were stored at another feature
/// level have the other form.
pub(crate) fn allowed_case_form(
    name: &str,
    level: u32,
    is_allowed: impl Fn(&str) -> bool,
) -> Option<String> {
    name.case_forms(level)
        .into_iter()
        .find(|form| is_allowed(form))
}

/// Like [`normalize_policy_list`], after adding `default` if `with_default` is set.
pub(crate) fn normalize_policies(requested: &[String], with_default: bool) -> Vec<String> {
    let default = with_default.then(|| DEFAULT_POLICY.to_owned());
    normalize_policy_list(&[requested, default.as_slice()].concat())
}

/// Normalizes policies with [`normalize_names`]. A list that contains `root` is reduced to just
/// `root`.
pub(crate) fn normalize_policy_list(policies: &[String]) -> Vec<String> {
    let names = normalize_names(policies);
    if names.iter().any(|name| name == ROOT_POLICY) {
        return vec![ROOT_POLICY.to_owned()];
    }
    names
}

/// A login that an auth method has granted.
pub(crate) struct GrantedLogin<'a> {
    pub(crate) grant: &'a LoginGrant,
    /// The mount of the auth method.
    pub(crate) mount: &'a Mount,
    /// The full path of the login request.
    pub(crate) path: &'a str,
    /// The entity that logged in, or empty for none.
    pub(crate) entity_id: String,
    pub(crate) now_ms: u64,
}

/// Issues the token for a login.
pub(crate) async fn issue_for_login(
    storage: &Storage,
    login: GrantedLogin<'_>,
    batch: &mut Batch,
) -> Result<IssuedToken, ApiError> {
    let GrantedLogin { grant, mount, .. } = login;
    let settings = &grant.token;
    let policies = normalize_policies(&settings.policies, !settings.no_default_policy);
    if policies.iter().any(|policy| policy == ROOT_POLICY) {
        return Err(ApiError::bad_request(
            "auth methods cannot create root tokens",
        ));
    }

    // A mount's fixed token type overrides the role's, which overrides the mount's default.
    let is_batch = match mount.config.token_type.as_str() {
        "batch" => true,
        "service" => false,
        mount_token_type => match settings.r#type.as_str() {
            "batch" => true,
            "service" => false,
            "default-batch" => true,
            _ => mount_token_type == "default-batch",
        },
    };

    let (ttl, warning) = TtlCalculation {
        ttl: settings.ttl.0,
        max_ttl: settings.max_ttl.0,
        explicit_max_ttl: settings.explicit_max_ttl.0,
        period: if is_batch { 0 } else { settings.period.0 },
        ..mount.ttl_limits()
    }
    .ttl()?;
    // A batch token is never renewed, so a period only limits its one TTL.
    let ttl = match settings.period.0 {
        period @ 1.. if is_batch => ttl.min(period),
        _ => ttl,
    };

    let mount_name = mount
        .local_path()
        .trim_start_matches("auth/")
        .trim_end_matches('/');
    let display_name = match grant.display_name.as_str() {
        "" => mount_name.to_owned(),
        name => format!("{mount_name}-{name}"),
    };
    let bound_cidrs = parse_cidrs(&settings.bound_cidrs)?;
    let mut entry = TokenEntry {
        policies,
        namespace: mount.namespace.clone(),
        path: login.path.to_owned(),
        display_name,
        metadata: grant.metadata.clone(),
        issued_ms: login.now_ms,
        creation_ttl: ttl,
        max_ttl: settings.max_ttl.0,
        explicit_max_ttl: settings.explicit_max_ttl.0,
        period: settings.period.0,
        num_uses: if is_batch { 0 } else { settings.num_uses },
        renewable: !is_batch,
        is_batch,
        entity_id: login.entity_id,
        bound_cidrs,
        internal: grant.internal.clone(),
        ..TokenEntry::default()
    };

    move_plugin_login(mount, &mut entry, batch)?;
    entry.set_ttl(ttl, UnixMillis(login.now_ms));
    let mut issued = issue(storage, entry, TokenOrigin::Request, None, batch).await?;
    issued.warnings.extend(warning);
    Ok(issued)
}

/// Parses CIDR blocks or single IP addresses.
pub(crate) fn parse_cidrs(texts: &[String]) -> Result<Vec<ipnet::IpNet>, ApiError> {
    let networks: Option<Vec<_>> = texts.iter().map(|text| parse_cidr(text)).collect();
    networks.ok_or_else(|| {
        ApiError::bad_request("the token's bound CIDRs contain an invalid address or CIDR block")
    })
}

/// Moves an auth plugin's data, which may hold the client's password, from a new token to a
/// seal-wrapped record of its mount. Only a renewal needs the data, so other tokens drop it.
fn move_plugin_login(
    mount: &Mount,
    entry: &mut TokenEntry,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let Some(json) = entry.internal.remove(LOGIN_FIELD) else {
        return Ok(());
    };
    let login = serde_json::from_str::<StoredLogin>(&json);
    entry.renewable &= login.is_ok_and(|login| login.renewable);
    if entry.renewable {
        let folder = <StoredLogin as strongroom_kit::StoredRecord>::FOLDER;
        let path = format!("{}/{folder}/{}", mount.folder(), random::uuid()?);
        batch.put(path.clone(), json.into_bytes(), mount.data_layer());
        entry.internal.insert(LOGIN_FIELD.to_owned(), path);
    }
    Ok(())
}

/// The entry of a single-use token that can only read its wrapped response. `origin_mount_uuid`
/// identifies the mount that produced the response.
pub(crate) fn wrapping_token_entry(
    namespace: &Namespace,
    path: &str,
    origin_mount_uuid: &str,
    ttl: u64,
    now: UnixMillis,
) -> TokenEntry {
    let mut entry = TokenEntry {
        internal: [(
            super::ORIGIN_MOUNT_KEY.to_owned(),
            origin_mount_uuid.to_owned(),
        )]
        .into(),
        policies: vec![WRAPPING_POLICY.to_owned()],
        namespace: namespace.clone(),
        path: path.to_owned(),
        display_name: "token".to_owned(),
        issued_ms: now.0,
        creation_ttl: ttl,
        explicit_max_ttl: ttl,
        num_uses: 1,
        ..TokenEntry::default()
    };
    entry.set_ttl(ttl, now);
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_names_are_trimmed_lowercased_sorted_and_deduplicated() {
        for (wanted, with_default, want) in [
            (&["B ", "a", "b", ""][..], true, &["a", "b", "default"][..]),
            (&["b"], false, &["b"]),
            (&[], true, &["default"]),
            (&["a", "ROOT"], true, &["root"]),
        ] {
            let wanted: Vec<_> = wanted.iter().map(|name| (*name).to_owned()).collect();
            assert_eq!(normalize_policies(&wanted, with_default), want);
        }
    }
}
