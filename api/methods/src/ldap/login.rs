//! LDAP login and token renewal.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_external::{ldap::message::LdapEntry, login_guard::LoginError};
use strongroom_kit::{
    Cx, Failure, LoginAlias, LoginGrant, Secret, StoredRecord, TokenRenewalDecision, addresses,
    case::Case as _,
    crypto::Sha256,
    lockout::{self, LockoutAttempt},
};
use strongroom_responses::phrases::LDAP_BIND_FAILED;

use super::{
    config::LdapAuthConfig,
    directory::LdapUserLookup,
    dn_names,
    mappings::{self, LdapGroupMapping, LdapUserMapping},
};
use crate::{
    check::require,
    metadata::string_map,
    policies::{are_same_policies, policies_as_text},
};

/// A directory may close the connection on a bind with a very long password, which would reveal
/// that the user exists.
const MAX_PASSWORD_BYTES: usize = 1024;
/// The stored name of [`LdapRenewalData::fingerprint`].
const FINGERPRINT_KEY: &str = "standing";

/// Credentials for an LDAP login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct LdapLoginRequest {
    /// The LDAP username.
    name: String,
    /// The user's LDAP password.
    password: Secret,
}

/// Marks a name that has logged in before, so that it has its own lockout counter. Unknown names
/// share counters, and without `binddn` or `discoverdn`, only this marker shows that a name exists.
#[derive(Serialize, Deserialize)]
struct KnownLdapUser {}

impl StoredRecord for KnownLdapUser {
    const FOLDER: &str = "seen";
}

pub(super) async fn login(
    cx: Cx<'_>,
    LdapLoginRequest { name, password }: LdapLoginRequest,
) -> Result<Result<LoginGrant, Failure>, Failure> {
    let password = password.reveal();
    require(!password.is_empty(), "password cannot be of zero length")?;
    let config = load_config(cx).await?;
    if !addresses::allows(&config.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }

    let search_name = config.normalized_name(&name);
    let legacy_lowercased = config.legacy_lowercase_name(&name);
    check_username(&legacy_lowercased)?;
    check_password_syntax(password)?;

    // Directories differ in how they lowercase `İ` and a final `Σ`, so those are sent as typed.
    // Version 0.2.0 searched for `legacy_lowercased`, so that is the fallback.
    let mut directory = LdapUserLookup::open(cx, &config, &search_name)
        .await
        .map_err(directory_failure)?;
    let discovered = directory
        .discover_user_with_fallback(&legacy_lowercased)
        .await
        .map_err(directory_failure)?;
    let canonical_name = discovered.as_ref().map_or_else(
        || legacy_lowercased.clone(),
        |user| directory.canonical_name(user),
    );
    check_username(&canonical_name)?;

    let lockout_name = if discovered.is_some() {
        canonical_name.legacy_lowercase()
    } else {
        // A directory can accept `admİn` for `admin`, which must not give a client more guesses.
        search_name.fold_case()
    };
    let lockout_guard = lockout::acquire_login_lock(cx, &lockout_name).await;
    let is_known_user = discovered.is_some()
        || cx
            .store
            .get::<KnownLdapUser>(&lockout_name)
            .await?
            .is_some();
    let attempt = LockoutAttempt::begin(cx, &lockout_name, is_known_user).await?;

    let Some(user) = authenticate_user(&mut directory, discovered, password).await? else {
        attempt.record_failure(cx)?;
        // Commit the failure before the login lock admits the next guess.
        cx.store.commit_now().await?;
        return Ok(Err(invalid_credentials()));
    };
    drop(lockout_guard);

    let groups = directory
        .fetch_groups(&user)
        .await
        .map_err(directory_failure)?;
    // Typing the name in different letter case must not evade the policies of `users/NAME`.
    let canonical_name = if config.case_sensitive_names {
        directory.canonical_name(&user)
    } else {
        canonical_name
    };
    let mut grant = build_grant(
        cx,
        &config,
        (&legacy_lowercased, &canonical_name),
        &user,
        groups,
    )
    .await?;
    if config.username_as_alias
        && let Some(alias) = &mut grant.alias
    {
        let dn_name = dn_names::find(cx, &config, &user.dn).await?;
        // Only this spelling of the name matches both an imported alias and one that version 0.2.0
        // created.
        alias.name = dn_name.unwrap_or_else(|| search_name.clone());
    }
    // Renewals search for the spelling that found the user.
    let spelling = directory.username().to_owned();
    grant.internal.insert("name".to_owned(), spelling);

    attempt.record_success(cx);
    if !is_known_user {
        cx.store.put(&lockout_name, &KnownLdapUser {})?;
    }
    Ok(Ok(grant))
}

/// Binds as the user, and returns the user's entry. `None` counts as a wrong password.
async fn authenticate_user(
    directory: &mut LdapUserLookup<'_>,
    discovered: Option<LdapEntry>,
    password: &str,
) -> Result<Option<LdapEntry>, Failure> {
    let is_password_valid = directory
        .bind_user(discovered.as_ref(), password)
        .await
        .map_err(directory_failure)?;
    match discovered {
        _ if !is_password_valid => Ok(None),
        Some(user) => Ok(Some(user)),
        // An entry that is not found counts as a wrong password too. The directory also accepts
        // other spellings of a name, each with its own lockout counter, so a different response for
        // a correct password would let a client guess without limit.
        None => directory
            .read_bound_user(password)
            .await
            .map_err(directory_failure),
    }
}

/// Checks that `name` is valid as the key under which failed logins are counted. Keys that begin
/// with `~` are the shared counters of unknown users.
fn check_username(name: &str) -> Result<(), Failure> {
    let is_valid =
        mappings::is_storable_name(name) && !name.contains('/') && !name.starts_with('~');
    is_valid.then_some(()).ok_or_else(invalid_credentials)
}

fn check_password_syntax(password: &str) -> Result<(), Failure> {
    // To a directory written in C, a password that begins with NUL may be an empty one.
    let is_valid = password.len() <= MAX_PASSWORD_BYTES && !password.contains('\0');
    is_valid.then_some(()).ok_or_else(invalid_credentials)
}

fn invalid_credentials() -> Failure {
    Failure::BadRequest(format!("ldap operation failed: {LDAP_BIND_FAILED}"))
}

/// The data that a login stores with its token for renewals.
#[derive(Deserialize, JsonSchema)]
pub(super) struct LdapRenewalData {
    /// The username, spelled as in the directory search that found the user. Renewals repeat it.
    name: String,
    /// A fingerprint that must be unchanged at renewal: the hash of the user's DN, groups and
    /// policies. For an imported token, whose DN is not known, it is `policies:` followed by the
    /// token's policies.
    #[serde(rename = "standing")]
    fingerprint: String,
}

/// Renews a token if `userfilter` still finds the same user, in the same groups and with the same
/// policies.
pub(super) async fn renew(
    cx: Cx<'_>,
    LdapRenewalData { name, fingerprint }: LdapRenewalData,
) -> Result<TokenRenewalDecision, Failure> {
    let config = load_config(cx).await?;
    require(
        config.can_search_users(),
        "without binddn or discoverdn the user cannot be checked; log in again",
    )?;

    let mut directory = LdapUserLookup::open(cx, &config, &name)
        .await
        .map_err(directory_failure)?;
    let user = directory.discover_user().await.map_err(directory_failure)?;
    let Some(user) = user else {
        return Ok(TokenRenewalDecision {
            settings: Err(Failure::bad_request(
                "the user was not found in the directory, not renewing",
            )),
            group_aliases: Some(Vec::new()),
        });
    };

    let groups = directory
        .fetch_groups(&user)
        .await
        .map_err(directory_failure)?;
    let canonical_name = directory.canonical_name(&user);
    let current_grant = build_grant(cx, &config, (&name, &canonical_name), &user, groups).await?;
    let is_same = match fingerprint.strip_prefix("policies:") {
        Some(policies) => are_same_policies(&current_grant.token.policies, policies),
        None => current_grant.internal.get(FINGERPRINT_KEY) == Some(&fingerprint),
    };
    let unchanged_check = require(is_same, "groups or policies have changed, not renewing");
    Ok(TokenRenewalDecision {
        settings: unchanged_check.map(|()| current_grant.token),
        group_aliases: Some(current_grant.group_aliases),
    })
}

async fn load_config(cx: Cx<'_>) -> Result<LdapAuthConfig, Failure> {
    let config = cx.store.get::<LdapAuthConfig>("").await?;
    config.ok_or_else(|| Failure::bad_request("ldap backend not configured"))
}

/// Logins are unauthenticated, so the cause of an outage is only logged.
fn directory_failure(error: std::io::Error) -> Failure {
    if let Some(LoginError::Rejected(cause)) =
        error.get_ref().and_then(|cause| cause.downcast_ref())
    {
        return Failure::Away(format!("ldap operation failed: {cause}"));
    }
    tracing::warn!(%error, "the LDAP directory is unavailable");
    Failure::Away("ldap operation failed: the directory is unavailable".to_owned())
}

/// Builds the grant from the directory's groups and the local mappings. `name` is the name given at
/// login, and `canonical_name` is the user's name in the directory.
async fn build_grant(
    cx: Cx<'_>,
    config: &LdapAuthConfig,
    (name, canonical_name): (&str, &str),
    user: &LdapEntry,
    mut groups: BTreeSet<String>,
) -> Result<LoginGrant, Failure> {
    let alias = match *user.values(&config.userattr) {
        _ if config.username_as_alias => name,
        [value] if !value.is_empty() => value,
        _ => {
            return Err(Failure::bad_request(
                "the user must have exactly one value of userattr",
            ));
        }
    };

    let dn_name = dn_names::find(cx, config, &user.dn).await?;
    let mapping_name = dn_name.as_deref().unwrap_or(canonical_name);
    let user_mapping: LdapUserMapping = mappings::find_mapping(cx, config, mapping_name)
        .await?
        .unwrap_or_default();
    groups.extend(
        user_mapping
            .groups
            .split(',')
            .map(|group| group.trim().to_owned()),
    );
    groups.remove("");

    let mut token = config.token_settings();
    token.policies.extend(user_mapping.policies);
    for group in &groups {
        let group: LdapGroupMapping = mappings::find_mapping(cx, config, group)
            .await?
            .unwrap_or_default();
        token.policies.extend(group.policies);
    }

    let fingerprint = json!([user.dn, groups, policies_as_text(&token.policies)]);
    let fingerprint = hex::encode(Sha256::digest(fingerprint.to_string()));
    Ok(LoginGrant {
        display_name: name.to_owned(),
        alias: Some(LoginAlias {
            name: alias.to_owned(),
            metadata: string_map([("name", name)]),
        }),
        group_aliases: Vec::from_iter(groups),
        metadata: string_map([("username", name)]),
        token,
        internal: string_map([(FINGERPRINT_KEY, fingerprint.as_str())]),
    })
}
