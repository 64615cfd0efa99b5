//! Login with user name and password. Names are converted to lower case.
//!
//! Invariants
//! - Of a password only a hash is stored, which takes time to compare with (`password.rs`).
//! - Neither the answer to a wrong password nor the time it takes tells whether the user exists.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Alias, Change, Cx, Data, Endpoints, Failure, Fields, Grant, Kept, Name, Seconds, Secret,
    TokenSettings, addresses,
    case::Case as _,
    delete, encoding,
    fields::Texts,
    list,
    lockout::{self, Attempt},
    names, read,
    settings::{UNSUPPORTED, normalize_policies},
    with_token_settings, write,
};

use self::password::{Turn, is_any_bcrypt, is_bcrypt, is_too_costly};
use crate::policies::{are_same_policies, policies_as_text};

mod password;
#[cfg(test)]
mod tests;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("userpass", "Authenticates users with a username and password", [
        write ("login/{name}",          login,            "Logs in with a username and password").for_anybody(),
        list  ("users",                 names::<User>,    "Lists users"),
        read  ("users/{name}",          show,             "Reads a user"),
        write ("users/{name}",          change,           "Creates or updates a user").creates_unless(exists).unsupported(UNSUPPORTED),
        delete("users/{name}",          remove,           "Deletes a user"),
        write ("users/{name}/password", change_password,  "Changes the password of a user"),
        write ("users/{name}/policies", change_policies,  "Replaces the policies of a user"),
    ])
    .renews_by(renew)
}

with_token_settings! {
    /// Settings of a user.
    #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct Settings {
        /// Older name of `token_bound_cidrs`.
        #[serde(skip_serializing_if = "Option::is_none")]
        bound_cidrs: Option<Vec<String>>,
        /// Older name of `token_max_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        max_ttl: Option<Seconds>,
        /// The user's password. A new user requires either this or `password_hash`. Never returned.
        #[serde(skip_serializing_if = "Option::is_none")]
        password: Option<Secret>,
        /// A bcrypt hash of the password, with a cost from 4 to 14, as an alternative to `password`. Never returned.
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

/// A user as they are stored.
#[derive(Default, Serialize, Deserialize)]
struct User {
    /// Of the password.
    hash: Secret,
    /// `password` and `password_hash` are not set here.
    settings: Settings,
}

impl Kept for User {
    const FOLDER: &str = "user";
    const WRAPPED: bool = true;
}

async fn find(cx: Cx<'_>, name: &str) -> Result<Option<User>, Failure> {
    cx.store.get(&name.fold_case()).await
}

async fn need(cx: Cx<'_>, name: &str) -> Result<User, Failure> {
    let missing = || Failure::NoRoute("username does not exist".to_owned());
    find(cx, name).await?.ok_or_else(missing)
}

async fn exists(cx: Cx<'_>, Name { name }: Name) -> Result<bool, Failure> {
    Ok(find(cx, &name).await?.is_some())
}

async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Settings>, Failure> {
    let user = find(cx, &name).await?.ok_or(Failure::NotFound)?;
    Ok(Data(user.settings))
}

#[rustfmt::skip]
async fn change(cx: Cx<'_>, change: Change<Settings>) -> Result<(), Failure> {
    let old = find(cx, &change.name).await?;
    let is_new = old.is_none();
    let User { mut hash, settings } = old.unwrap_or_default();
    let mut settings = changed(cx, &change, settings)?;
    let (password, ready) = (settings.password.take(), settings.password_hash.take());
    match new_hash(password.unwrap_or_default(), ready.unwrap_or_default()).await? {
        Some(new) => hash = new,
        None if is_new => return Err(no_password()),
        None => {}
    }
    cx.store.put(&change.name.fold_case(), &User { hash, settings })
}

#[rustfmt::skip]
fn changed(cx: Cx<'_>, change: &Change<Settings>, settings: Settings) -> Result<Settings, Failure> {
    let mut settings = change.onto(Some(settings))?;
    settings.policies.iter_mut().for_each(normalize_policies);
    if let Some(blocks) = &mut settings.bound_cidrs {
        addresses::settle(blocks);
    }
    change.renamed(("bound_cidrs", &mut settings.bound_cidrs), ("token_bound_cidrs", &mut settings.token_bound_cidrs));
    change.renamed(("max_ttl", &mut settings.max_ttl), ("token_max_ttl", &mut settings.token_max_ttl));
    change.renamed(("policies", &mut settings.policies), ("token_policies", &mut settings.token_policies));
    change.renamed(("ttl", &mut settings.ttl), ("token_ttl", &mut settings.token_ttl));
    settings.settle_at(cx.store.feature_level())?;
    Ok(settings)
}

fn no_password() -> Failure {
    Failure::bad("must provide either password or password_hash")
}

/// What to store of a new password, or of a hash of it that was made elsewhere; `None` if neither is given.
async fn new_hash(password: Secret, ready: Secret) -> Result<Option<Secret>, Failure> {
    match (password.reveal(), encoding::trimmed(ready.reveal())) {
        ("", "") => Ok(None),
        (_, "") => Turn::wait().await?.hash(password).await.map(Some),
        ("", hash) if is_bcrypt(hash) => Ok(Some(hash.to_owned().into())),
        ("", _) => Err(Failure::bad("password_hash is not a valid bcrypt hash")),
        _ => Err(Failure::bad(
            "only one of password or password_hash may be provided",
        )),
    }
}

async fn remove(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    cx.store.remove::<User>(&name.fold_case());
    lockout::unlock(cx.store, &name);
    Ok(())
}

/// A new password for a user.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct NewPassword {
    /// The username, which is not case-sensitive.
    name: String,
    /// The new password. Either this or `password_hash` is required.
    password: Secret,
    /// A bcrypt hash of the new password, with a cost from 4 to 14, as an alternative to `password`.
    password_hash: Secret,
}

async fn change_password(cx: Cx<'_>, new: NewPassword) -> Result<(), Failure> {
    let user = need(cx, &new.name).await?;
    let hash = new_hash(new.password, new.password_hash).await?;
    let hash = hash.ok_or_else(no_password)?;
    cx.store.put(&new.name.fold_case(), &User { hash, ..user })
}

/// New policies for a user.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct NewPolicies {
    /// The username, which is not case-sensitive.
    name: String,
    /// Policies of the user's tokens, in addition to `default`.
    token_policies: Option<Vec<String>>,
    /// Older name of `token_policies`.
    policies: Option<Vec<String>>,
}

async fn change_policies(cx: Cx<'_>, new: NewPolicies) -> Result<(), Failure> {
    let mut user = need(cx, &new.name).await?;
    let mut older = new.policies.filter(|_| new.token_policies.is_none());
    older.iter_mut().for_each(normalize_policies);
    if let Some(policies) = new.token_policies.or_else(|| older.clone()) {
        user.settings.token_policies = policies;
        user.settings.policies = older;
    }
    cx.store.put(&new.name.fold_case(), &user)
}

/// Credentials for a userpass login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Login {
    /// The username, which is not case-sensitive.
    name: String,
    /// The user's password.
    password: Secret,
}

async fn login(
    cx: Cx<'_>,
    Login { name, password }: Login,
) -> Result<Result<Grant, Failure>, Failure> {
    if password.reveal().is_empty() {
        return Err(Failure::bad("missing password"));
    }
    let name = name.fold_case();
    let turn = Turn::wait().await?;
    let user = find(cx, &name).await?;
    let attempt = Attempt::begin(cx, &name, user.is_some()).await?;
    let hash = user.as_ref().map(|user| user.hash.clone());
    let is_right = turn.check(password.clone(), hash).await?;
    let Some(mut user) = user.filter(|_| is_right) else {
        attempt.failed(cx)?;
        return Ok(Err(Failure::bad("invalid username or password")));
    };
    let settings = user.settings.clone();
    if !addresses::admit(&settings.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    attempt.succeeded(cx);
    if is_any_bcrypt(user.hash.reveal()) {
        user.hash = Turn::wait().await?.hash(password).await?;
        cx.store.put(&name, &user)?;
    }
    Ok(Ok(Grant {
        display_name: name.clone(),
        alias: Some(Alias {
            name: name.clone(),
            metadata: Texts::new(),
        }),
        metadata: Texts::from([("username".to_owned(), name.clone())]),
        internal: Texts::from([
            ("name".to_owned(), name),
            (
                "policies".to_owned(),
                policies_as_text(&settings.token_policies),
            ),
        ]),
        token: settings.token_settings(),
        ..Grant::default()
    }))
}

/// What a login has kept.
#[derive(Deserialize, JsonSchema)]
struct Renewal {
    name: String,
    policies: String,
}

/// A token lives on as its user's settings say now; but whoever has got other policies has to log in again.
async fn renew(cx: Cx<'_>, Renewal { name, policies }: Renewal) -> Result<TokenSettings, Failure> {
    let settings = need(cx, &name).await?.settings;
    if !are_same_policies(&settings.token_policies, &policies) {
        return Err(Failure::bad("policies have changed, not renewing"));
    }
    Ok(settings.token_settings())
}

/// Creates a user with a bcrypt hash of any cost. `fields` have no password. Returns false if the hash is too costly to be checked, so
/// that the user needs a new password.
pub fn import_user(cx: Cx<'_>, name: &str, fields: &Fields, hash: Secret) -> Result<bool, Failure> {
    crate::check::require(
        is_any_bcrypt(hash.reveal()),
        "the password hash is not a valid bcrypt hash",
    )?;
    let change = crate::import::change::<Settings>(name, fields)?;
    let settings = changed(cx, &change, Settings::default())?;
    let is_usable = !is_too_costly(hash.reveal());
    cx.store.put(&change.name, &User { hash, settings })?;
    Ok(is_usable)
}
