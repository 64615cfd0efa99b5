//! The userpass auth method: users log in with a username and password. Usernames are converted to
//! lowercase.
//!
//! Invariants
//! - Only a deliberately slow hash of a password is stored (`password.rs`).
//! - The response to a wrong password does not reveal whether the user exists. Nor does its timing,
//!   unless the user still has a bcrypt hash, whose cost differs.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Endpoints, Failure, LoginAlias, LoginGrant, NamePath, PartialUpdate, RequestFields,
    Seconds, Secret, StoredRecord, TokenSettings, addresses,
    case::Case as _,
    delete, encoding,
    fields::StringMap,
    list, list_records,
    lockout::{self, LockoutAttempt},
    read,
    settings::{UNSUPPORTED, normalize_policies},
    with_token_settings, write,
};
use strongroom_responses::phrases::WRONG_PASSWORD;

use self::password::{
    PasswordHashPermit, is_acceptable_bcrypt, is_any_bcrypt, is_identified_by_bcrypt, is_too_costly,
};
use crate::policies::{are_same_policies, policies_as_text};

mod password;
#[cfg(test)]
mod tests;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("userpass", "Authenticates users with a username and password", [
        write ("login/{name}",          login,                        "Logs in with a username and password").unauthenticated(),
        list  ("users",                 list_records::<UserpassUser>, "Lists users"),
        read  ("users/{name}",          read_user,                    "Reads a user"),
        write ("users/{name}",          write_user,                   "Creates or updates a user").existence_check(user_exists).unsupported(UNSUPPORTED),
        delete("users/{name}",          delete_user,                  "Deletes a user"),
        write ("users/{name}/password", change_password,              "Changes the password of a user"),
        write ("users/{name}/policies", change_policies,              "Replaces the policies of a user"),
    ])
    .on_token_renewal(renew)
}

with_token_settings! {
    /// Settings of a user.
    #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct UserpassSettings {
        /// Older name of `token_bound_cidrs`.
        #[serde(skip_serializing_if = "Option::is_none")]
        bound_cidrs: Option<Vec<String>>,
        /// Older name of `token_max_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        max_ttl: Option<Seconds>,
        /// The user's password. A new user requires either this or `password_hash`. Never returned.
        #[serde(skip_serializing_if = "Option::is_none")]
        password: Option<Secret>,
        /// A bcrypt hash of the password, with a cost from 4 to 14, as an alternative to
        /// `password`. Never returned.
        #[serde(skip_serializing_if = "Option::is_none")]
        password_hash: Option<Secret>,
        /// Older name of `token_policies`.
        #[serde(skip_serializing_if = "Option::is_none")]
        policies: Option<Vec<String>>,
        /// Older name of `token_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<Seconds>,
    }
}

/// A stored user.
#[derive(Default, Serialize, Deserialize)]
struct UserpassUser {
    /// The password's hash: argon2id, or bcrypt if it was provided or imported and the user has not
    /// logged in since.
    hash: Secret,
    /// Its `password` and `password_hash` are always `None`.
    settings: UserpassSettings,
}

impl StoredRecord for UserpassUser {
    const FOLDER: &str = "user";
    // Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

async fn find_user(cx: Cx<'_>, name: &str) -> Result<Option<UserpassUser>, Failure> {
    cx.store.get(&name.fold_case()).await
}

async fn require_user(cx: Cx<'_>, name: &str) -> Result<UserpassUser, Failure> {
    let missing = || Failure::NoRoute("username does not exist".to_owned());
    find_user(cx, name).await?.ok_or_else(missing)
}

async fn user_exists(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<bool, Failure> {
    Ok(find_user(cx, &name).await?.is_some())
}

async fn read_user(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<UserpassSettings>, Failure> {
    let user = find_user(cx, &name).await?.ok_or(Failure::NotFound)?;
    Ok(Data(user.settings))
}

async fn write_user(cx: Cx<'_>, change: PartialUpdate<UserpassSettings>) -> Result<(), Failure> {
    let old = find_user(cx, &change.name).await?;
    let is_new = old.is_none();
    let UserpassUser { mut hash, settings } = old.unwrap_or_default();
    let mut settings = apply_change(cx, &change, settings)?;
    let password = settings.password.take().unwrap_or_default();
    let provided_hash = settings.password_hash.take().unwrap_or_default();
    match hash_to_store(password, provided_hash).await? {
        Some(updated_hash) => hash = updated_hash,
        None if is_new => return Err(missing_password()),
        None => {}
    }
    cx.store
        .put(&change.name.fold_case(), &UserpassUser { hash, settings })
}

fn apply_change(
    cx: Cx<'_>,
    change: &PartialUpdate<UserpassSettings>,
    settings: UserpassSettings,
) -> Result<UserpassSettings, Failure> {
    let mut settings = change.apply_to(Some(settings))?;
    settings.policies.iter_mut().for_each(normalize_policies);
    if let Some(cidrs) = &mut settings.bound_cidrs {
        addresses::normalize(cidrs);
    }
    sync_deprecated_fields!(change, settings:
        bound_cidrs => token_bound_cidrs, max_ttl => token_max_ttl, policies => token_policies,
        ttl => token_ttl);
    // Normalize and validate the token settings.
    settings.settle_at(cx.store.feature_level())?;
    Ok(settings)
}

fn missing_password() -> Failure {
    Failure::bad_request("must provide either password or password_hash")
}

/// Hashes a new password, or validates a hash that the caller provided. Returns `None` if neither
/// is given.
async fn hash_to_store(password: Secret, provided_hash: Secret) -> Result<Option<Secret>, Failure> {
    match (password.reveal(), encoding::trimmed(provided_hash.reveal())) {
        ("", "") => Ok(None),
        (_, "") => PasswordHashPermit::acquire()
            .await?
            .hash(password)
            .await
            .map(Some),
        ("", hash) if is_acceptable_bcrypt(hash) => Ok(Some(hash.to_owned().into())),
        ("", _) => Err(Failure::bad_request(
            "password_hash is not a valid bcrypt hash",
        )),
        _ => Err(Failure::bad_request(
            "only one of password or password_hash may be provided",
        )),
    }
}

async fn delete_user(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    cx.store.remove::<UserpassUser>(&name.fold_case());
    lockout::unlock(cx.store, &name);
    Ok(())
}

/// A new password for a user.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct UserpassPasswordRequest {
    /// The username, which is not case-sensitive.
    name: String,
    /// The new password. Either this or `password_hash` is required.
    password: Secret,
    /// A bcrypt hash of the new password, with a cost from 4 to 14, as an alternative to
    /// `password`.
    password_hash: Secret,
}

async fn change_password(cx: Cx<'_>, params: UserpassPasswordRequest) -> Result<(), Failure> {
    let user = require_user(cx, &params.name).await?;
    let hash = hash_to_store(params.password, params.password_hash).await?;
    let hash = hash.ok_or_else(missing_password)?;
    cx.store
        .put(&params.name.fold_case(), &UserpassUser { hash, ..user })
}

/// New policies for a user.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct UserpassPoliciesRequest {
    /// The username, which is not case-sensitive.
    name: String,
    /// Policies of the user's tokens, in addition to `default`.
    token_policies: Option<Vec<String>>,
    /// Older name of `token_policies`.
    policies: Option<Vec<String>>,
}

async fn change_policies(cx: Cx<'_>, params: UserpassPoliciesRequest) -> Result<(), Failure> {
    let mut user = require_user(cx, &params.name).await?;
    let mut legacy_policies = if params.token_policies.is_none() {
        params.policies
    } else {
        None
    };
    legacy_policies.iter_mut().for_each(normalize_policies);
    if let Some(policies) = params.token_policies.or_else(|| legacy_policies.clone()) {
        user.settings.token_policies = policies;
        user.settings.policies = legacy_policies;
    }
    cx.store.put(&params.name.fold_case(), &user)
}

/// Credentials for a userpass login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct UserpassLoginRequest {
    /// The username, which is not case-sensitive.
    name: String,
    /// The user's password.
    password: Secret,
}

async fn login(
    cx: Cx<'_>,
    UserpassLoginRequest { name, password }: UserpassLoginRequest,
) -> Result<Result<LoginGrant, Failure>, Failure> {
    if password.reveal().is_empty() {
        return Err(Failure::bad_request("missing password"));
    }

    let name = name.fold_case();
    let permit = PasswordHashPermit::acquire().await?;
    let user = find_user(cx, &name).await?;
    let attempt = LockoutAttempt::begin(cx, &name, user.is_some()).await?;
    let hash = user.as_ref().map(|user| user.hash.clone());
    let is_password_valid = permit.verify(password.clone(), hash).await?;
    let mut user = match user {
        Some(user) if is_password_valid => user,
        _ => {
            attempt.record_failure(cx)?;
            // `Ok(Err(…))` rejects the login but commits the failure count.
            return Ok(Err(Failure::bad_request(WRONG_PASSWORD)));
        }
    };

    let settings = user.settings.clone();
    if !addresses::allows(&settings.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    attempt.record_success(cx);
    // Replace a bcrypt hash with argon2id while the password is available.
    if is_any_bcrypt(user.hash.reveal()) && is_identified_by_bcrypt(password.reveal()) {
        user.hash = PasswordHashPermit::acquire().await?.hash(password).await?;
        cx.store.put(&name, &user)?;
    }

    Ok(Ok(LoginGrant {
        display_name: name.clone(),
        alias: Some(LoginAlias {
            name: name.clone(),
            metadata: StringMap::new(),
        }),
        metadata: StringMap::from([("username".to_owned(), name.clone())]),
        internal: StringMap::from([
            ("name".to_owned(), name),
            (
                "policies".to_owned(),
                policies_as_text(&settings.token_policies),
            ),
        ]),
        token: settings.token_settings(),
        ..LoginGrant::default()
    }))
}

/// The data that a login stores with its token for renewals.
#[derive(Deserialize, JsonSchema)]
struct UserpassRenewalData {
    name: String,
    policies: String,
}

/// Renews a token with the user's current token settings. A user whose policies have changed must
/// log in again.
async fn renew(
    cx: Cx<'_>,
    UserpassRenewalData { name, policies }: UserpassRenewalData,
) -> Result<TokenSettings, Failure> {
    let settings = require_user(cx, &name).await?.settings;
    if !are_same_policies(&settings.token_policies, &policies) {
        return Err(Failure::bad_request("policies have changed, not renewing"));
    }
    Ok(settings.token_settings())
}

/// Creates a user with a bcrypt hash of any cost. `fields` must not include a password. Returns
/// `false` if the hash is too costly to verify, in which case the user needs a new password.
pub fn import_user(
    cx: Cx<'_>,
    name: &str,
    fields: &RequestFields,
    hash: Secret,
) -> Result<bool, Failure> {
    crate::check::require(
        is_any_bcrypt(hash.reveal()),
        "the password hash is not a valid bcrypt hash",
    )?;
    let change = crate::import::parse_change::<UserpassSettings>(name, fields)?;
    let settings = apply_change(cx, &change, UserpassSettings::default())?;
    let is_usable = !is_too_costly(hash.reveal());
    cx.store
        .put(&change.name, &UserpassUser { hash, settings })?;
    Ok(is_usable)
}
