//! Logins, and renewals of their tokens.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_kit::{
    Alias, Cx, Failure, Grant, Kept, Renewed, Secret, addresses,
    case::Case as _,
    crypto::Sha256,
    lockout::{self, Attempt},
};

use super::{
    config::Settings,
    connection::away,
    directory::Directory,
    local::{self, Group, User},
    message::Entry,
    rotation,
};
use crate::{
    check::require,
    metadata::texts,
    policies::{are_same_policies, policies_as_text},
};

const WRONG: &str = "ldap operation failed: failed to bind as user";
/// Bytes. A directory may hang up on a large bind, which would show that the user exists.
const MAX_PASSWORD: usize = 1024;

/// Credentials for an LDAP login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Login {
    /// The LDAP username.
    name: String,
    /// The user's LDAP password.
    password: Secret,
}

/// Somebody has logged in under this name. Where users cannot be searched for, only this tells them from names that clients invent.
#[derive(Serialize, Deserialize)]
struct Seen {}

impl Kept for Seen {
    const FOLDER: &str = "seen";
}

pub(super) async fn login(
    cx: Cx<'_>,
    Login { name, password }: Login,
) -> Result<Result<Grant, Failure>, Failure> {
    let password = password.reveal();
    require(!password.is_empty(), "password cannot be of zero length")?;
    let settings = settings(cx).await?;
    if !addresses::admit(&settings.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    let (typed, name) = (settings.normalized(&name), settings.folded(&name));
    require(is_name(&name), WRONG)?;
    // To a directory written in C, a password that begins with NUL may be an empty one.
    require(
        password.len() <= MAX_PASSWORD && !password.contains('\0'),
        WRONG,
    )?;
    // Directories differ in how they lower `İ` and a final `Σ`, so those are sent as typed. Version 0.2.0 searched for `name`.
    let mut directory = Directory::open(&settings, &typed).await.map_err(away)?;
    let found = directory.discover_or(&name).await.map_err(away)?;
    let own_name = found
        .as_ref()
        .map_or_else(|| name.clone(), |user| directory.name_of(user));
    require(is_name(&own_name), WRONG)?;
    let counted = if found.is_some() {
        own_name.legacy_case()
    } else {
        // A directory can accept `admİn` for `admin`, which must not give a client more guesses.
        typed.fold_case()
    };
    let turn = lockout::turn(cx, &counted).await;
    let is_user = found.is_some() || cx.store.get::<Seen>(&counted).await?.is_some();
    let attempt = Attempt::begin(cx, &counted, is_user).await?;
    let is_right = directory
        .bind_user(found.as_ref(), password)
        .await
        .map_err(away)?;
    let user = match found {
        _ if !is_right => None,
        Some(user) => Some(user),
        // `None` counts as a wrong password. The directory also accepts other spellings of a name, each with a count of its own, so
        // anything else would let a client guess without limit.
        None => directory.bound_user(password).await.map_err(away)?,
    };
    let Some(user) = user else {
        attempt.failed(cx)?;
        // Before the next guess has its turn.
        cx.store.save().await?;
        return Ok(Err(Failure::bad(WRONG)));
    };
    drop(turn);
    let groups = directory.groups(&user).await.map_err(away)?;
    // Another case of the name must not evade the policies of `users/NAME`.
    let own_name = if settings.case_sensitive_names {
        directory.name_of(&user)
    } else {
        own_name
    };
    let mut granted = grant(cx, &settings, (&name, &own_name), &user, groups).await?;
    if settings.username_as_alias
        && let Some(alias) = &mut granted.alias
    {
        // Only this form finds both an imported alias and one of version 0.2.0.
        alias.name.clone_from(&typed);
    }
    // Renewals search for it.
    let spelling = directory.spelling().to_owned();
    granted.internal.insert("name".to_owned(), spelling);
    attempt.succeeded(cx);
    if !is_user {
        cx.store.put(&counted, &Seen {})?;
    }
    Ok(Ok(granted))
}

/// Whether failures can be counted under it.
fn is_name(name: &str) -> bool {
    local::is_storable(name) && !name.contains('/') && !name.starts_with('~')
}

/// What a login has kept.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Renewal {
    name: String,
    /// A hash of the user's DN, groups and policies. For an imported token, whose DN is not known, `policies:` and its policies.
    standing: String,
}

/// A token lives on while `userfilter` finds the same user, in the same groups, with the same policies.
pub(super) async fn renew(
    cx: Cx<'_>,
    Renewal { name, standing }: Renewal,
) -> Result<Renewed, Failure> {
    let settings = settings(cx).await?;
    require(
        settings.searches(),
        "without binddn or discoverdn the user cannot be checked; log in again",
    )?;
    let mut directory = Directory::open(&settings, &name).await.map_err(away)?;
    let user = directory.discover().await.map_err(away)?;
    let Some(user) = user else {
        return Ok(Renewed {
            settings: Err(Failure::bad(
                "the user was not found in the directory, not renewing",
            )),
            group_aliases: Some(Vec::new()),
        });
    };
    let groups = directory.groups(&user).await.map_err(away)?;
    let own_name = directory.name_of(&user);
    let now = grant(cx, &settings, (&name, &own_name), &user, groups).await?;
    let is_same = match standing.strip_prefix("policies:") {
        Some(policies) => are_same_policies(&now.token.policies, policies),
        None => now.internal.get("standing") == Some(&standing),
    };
    let is_unchanged = require(is_same, "groups or policies have changed, not renewing");
    Ok(Renewed {
        settings: is_unchanged.map(|()| now.token),
        group_aliases: Some(now.group_aliases),
    })
}

async fn settings(cx: Cx<'_>) -> Result<Settings, Failure> {
    let settings = cx.store.get::<Settings>("").await?;
    let mut settings = settings.ok_or_else(|| Failure::bad("ldap backend not configured"))?;
    Box::pin(rotation::use_pending_password(cx, &mut settings)).await?;
    Ok(settings)
}

/// `name` is what was typed, `own_name` what the directory calls the user.
async fn grant(
    cx: Cx<'_>,
    settings: &Settings,
    (name, own_name): (&str, &str),
    user: &Entry,
    mut groups: BTreeSet<String>,
) -> Result<Grant, Failure> {
    let alias = match *user.values(&settings.userattr) {
        _ if settings.username_as_alias => name,
        [only] if !only.is_empty() => only,
        _ => {
            return Err(Failure::bad(
                "the user must have exactly one value of userattr",
            ));
        }
    };
    let own: User = local::find(cx, settings, own_name)
        .await?
        .unwrap_or_default();
    groups.extend(own.groups.split(',').map(|group| group.trim().to_owned()));
    groups.remove("");
    let mut token = settings.token_settings();
    token.policies.extend(own.policies);
    for group in &groups {
        let group: Group = local::find(cx, settings, group).await?.unwrap_or_default();
        token.policies.extend(group.policies);
    }
    let standing = json!([user.dn, groups, policies_as_text(&token.policies)]);
    let standing = hex::encode(Sha256::digest(standing.to_string()));
    Ok(Grant {
        display_name: name.to_owned(),
        alias: Some(Alias {
            name: alias.to_owned(),
            metadata: texts([("name", name)]),
        }),
        group_aliases: Vec::from_iter(groups),
        metadata: texts([("username", name)]),
        token,
        internal: texts([("standing", standing.as_str())]),
    })
}
