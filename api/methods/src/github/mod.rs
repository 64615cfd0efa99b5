//! GitHub: members of an organization log in with a personal access token.
//!
//! Stored: the [`Settings`] of the mount, and policies by team and by user.
//!
//! Invariants
//! - The organization is known by its id: whoever takes its name after it was renamed gains nothing. Teams of others do not count.
//! - The access token is not kept. So membership cannot be checked again, and tokens are not renewed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_kit::{
    Alias, Answer, Change, Cx, Data, Endpoints, Failure, Fields, Grant, Kept, Name, Seconds,
    Secret, TokenSettings, addresses, case::Case as _, delete, list, names, read, table::is_name,
    with_token_settings, write,
};

use self::api::{Account, Api, Team};
use crate::{check::require, cloud, metadata::texts, named};

mod api;

/// Older names that Vault does not have here, and so never returns.
const ALIASES: &[(&str, &str)] = &[
    ("num_uses", "token_num_uses"),
    ("period", "token_period"),
    ("policies", "token_policies"),
];

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("github", "Authenticates members of a GitHub organization with a personal access token", [
        read  ("config",           read_config,             "Reads the auth method's configuration").gives::<Settings>(),
        write ("config",           configure,               "Configures the GitHub organization and the token settings").also(ALIASES).unsupported(strongroom_kit::settings::UNSUPPORTED),
        write ("login",            login,                   "Logs in with a GitHub personal access token").for_anybody(),
        list  ("map/teams",        names::<OfTeam>,         "Lists the teams that have a policy mapping"),
        read  ("map/teams",        names::<OfTeam>,         "Lists the teams that have a policy mapping"),
        read  ("map/teams/{name}", mapped::<TEAM>,          "Reads the policy mapping of a team"),
        write ("map/teams/{name}", map::<TEAM>,             "Maps a team to policies; the name `default` applies to every user").creates_unless(named::exists::<OfTeam>),
        delete("map/teams/{name}", named::remove::<OfTeam>, "Deletes the policy mapping of a team"),
        list  ("map/users",        names::<OfUser>,         "Lists the users that have a policy mapping"),
        read  ("map/users",        names::<OfUser>,         "Lists the users that have a policy mapping"),
        read  ("map/users/{name}", mapped::<USER>,          "Reads the policy mapping of a user"),
        write ("map/users/{name}", map::<USER>,             "Maps a user to policies; the name `default` applies to every user").creates_unless(named::exists::<OfUser>),
        delete("map/users/{name}", named::remove::<OfUser>, "Deletes the policy mapping of a user"),
    ])
    .renews_by(renew)
}

with_token_settings! {
    /// Configuration of the GitHub auth method.
    #[derive(Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct Settings {
        /// API URL of a GitHub Enterprise Server. Empty uses `https://api.github.com`.
        base_url: String,
        /// Name of the GitHub organization that users must belong to. Required.
        organization: String,
        /// Numeric ID of the organization. If omitted, it is fetched from GitHub.
        organization_id: u64,
        /// Older name of `token_max_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        max_ttl: Option<Seconds>,
        /// Older name of `token_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<Seconds>,
    }
}

impl Kept for Settings {
    const FOLDER: &str = "config";
}

async fn read_config(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let settings: Settings = cx.store.need("").await?;
    Answer::of(&cloud::with_defaults(
        &settings,
        &json!({"alias_metadata": {}}),
    )?)
}

async fn configure(cx: Cx<'_>, change: Change<Settings>) -> Result<(), Failure> {
    let old: Settings = cx.store.get("").await?.unwrap_or_default();
    let which = |settings: &Settings| {
        (
            settings.base_url.trim_end_matches('/').to_owned(),
            settings.organization.fold_case(),
        )
    };
    let before = which(&old);
    let mut new = changed(cx, &change, old)?;
    if new.organization_id == 0 || (before != which(&new) && !change.names("organization_id")) {
        let api = Api {
            base: &new.base_url,
            token: None,
        };
        let found = api
            .get::<Account>(&format!("orgs/{}", new.organization))
            .await;
        let unknown = |cause: Failure| {
            let why = format!(
                "looking up the organization failed, so set organization_id yourself: {cause}"
            );
            if matches!(cause, Failure::Away(_)) {
                Failure::Away(why)
            } else {
                Failure::BadRequest(why)
            }
        };
        new.organization_id = found.map_err(unknown)?.id;
    }
    cx.store.put("", &new)
}

fn changed(cx: Cx<'_>, change: &Change<Settings>, old: Settings) -> Result<Settings, Failure> {
    let mut new = change.onto(Some(old))?;
    cloud::older_names!(cx, change, new: max_ttl token_max_ttl, ttl token_ttl);
    if !new.base_url.is_empty() && !new.base_url.ends_with('/') {
        new.base_url.push('/');
    }
    new.settle_at(cx.store.feature_level())?;
    require(
        is_name(&new.organization),
        "organization is a required parameter",
    )?;
    Ok(new)
}

/// Stores the configuration without looking up the organization. Without `organization_id`, the first login sets it.
pub fn import_config(cx: Cx<'_>, fields: &Fields) -> Result<(), Failure> {
    let change = crate::import::parse::<Change<Settings>>(fields)?;
    cx.store
        .put("", &changed(cx, &change, Settings::default())?)
}

const TEAM: bool = true;
const USER: bool = false;
type OfTeam = Mapping<TEAM>;
type OfUser = Mapping<USER>;

/// The policy mapping of a team or user.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
struct Mapping<const IS_TEAM: bool> {
    /// Name of the team or user, taken from the path. Read-only.
    #[serde(default)]
    key: String,
    /// Comma-separated names of the policies to assign.
    #[serde(default)]
    value: String,
}

impl<const IS_TEAM: bool> Kept for Mapping<IS_TEAM> {
    const FOLDER: &str = if IS_TEAM { "team" } else { "user" };
}

/// As in Vault, a name without policies is no 404.
async fn mapped<const IS_TEAM: bool>(
    cx: Cx<'_>,
    Name { name }: Name,
) -> Result<Data<Mapping<IS_TEAM>>, Failure> {
    Ok(Data(named::find(cx, &name).await?.unwrap_or_default()))
}

async fn map<const IS_TEAM: bool>(
    cx: Cx<'_>,
    change: Change<Mapping<IS_TEAM>>,
) -> Result<(), Failure> {
    let mut mapping = change.onto(None)?;
    mapping.key.clone_from(&change.name);
    cx.store.put(&change.name.fold_case(), &mapping)
}

async fn policies<const IS_TEAM: bool>(
    cx: Cx<'_>,
    mut names: Vec<String>,
) -> Result<Vec<String>, Failure> {
    names.push("default".to_owned());
    let mut policies = Vec::new();
    for name in names {
        let mapping: Mapping<IS_TEAM> = named::find(cx, &name).await?.unwrap_or_default();
        let named = mapping
            .value
            .split(',')
            .map(str::trim)
            .filter(|policy| !policy.is_empty());
        policies.extend(named.map(str::to_owned));
    }
    Ok(policies)
}

/// Credentials for a GitHub login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Login {
    /// A GitHub personal access token with the scope `read:org`.
    token: Secret,
}

async fn login(cx: Cx<'_>, Login { token }: Login) -> Result<Grant, Failure> {
    require(!token.reveal().is_empty(), "missing token")?;
    let settings = cx.store.get::<Settings>("").await?;
    let mut settings = settings.ok_or_else(|| Failure::bad("configuration has not been set"))?;
    if !addresses::admit(&settings.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    let api = Api {
        base: &settings.base_url,
        token: Some(token.reveal().trim()),
    };
    let user: Account = api.get("user").await?;
    require(!user.login.is_empty(), "GitHub's response has no user name")?;
    let organizations = api.all::<Account>("user/orgs").await?;
    // Only an imported configuration can lack the ID.
    if settings.organization_id == 0
        && let Some(named) = organizations
            .iter()
            .find(|one| one.login.eq_ignore_ascii_case(&settings.organization))
    {
        settings.organization_id = named.id;
        cx.store.put("", &settings)?;
    }
    let organization = organizations
        .iter()
        .find(|one| one.id == settings.organization_id);
    // Status 500, as in Vault.
    let organization = organization
        .ok_or_else(|| Failure::Refused("user is not part of required org".to_owned()))?;
    let mut teams = api.all::<Team>("user/teams").await?;
    teams.retain(|team| team.organization.id == organization.id);
    let mut teams: Vec<_> = teams
        .into_iter()
        .flat_map(|team| [team.name, team.slug])
        .collect();
    teams.dedup();
    let mut token = settings.token_settings();
    token
        .policies
        .extend(policies::<TEAM>(cx, teams.clone()).await?);
    token
        .policies
        .extend(policies::<USER>(cx, vec![user.login.clone()]).await?);
    Ok(Grant {
        metadata: texts([("org", &organization.login), ("username", &user.login)]),
        display_name: user.login.clone(),
        alias: Some(Alias {
            name: user.login,
            ..Alias::default()
        }),
        group_aliases: teams,
        token,
        ..Grant::default()
    })
}

async fn renew(_: Cx<'_>, (): ()) -> Result<TokenSettings, Failure> {
    Err(Failure::bad(
        "GitHub tokens cannot be renewed, because membership cannot be checked without the access token; log in again",
    ))
}
