//! The GitHub auth method: members of an organization log in with a personal access token.
//!
//! Storage: the mount's [`GitHubConfig`], and policy mappings by team and by user.
//!
//! Invariants
//! - The organization is identified by its ID, so taking over its name after a rename gains
//!   nothing. An imported configuration without the ID gets it by name at the first login. Teams of
//!   other organizations are ignored.
//! - The access token is not stored, so membership cannot be checked again, and the Vault tokens
//!   that logins issue are not renewed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use strongroom_kit::{
    Cx, Data, Endpoints, Failure, LoginAlias, LoginGrant, NamePath, PartialUpdate, RequestFields,
    Response, Seconds, Secret, StoredRecord, TokenSettings, addresses, case::Case as _, delete,
    list, list_records, read, table::is_generic_name, with_token_settings, write,
};
use strongroom_responses::access::GitHubMappingResponse;

use self::api::{GitHubAccount, GitHubApi, GitHubTeam};
use crate::{case_insensitive, check::require, cloud, metadata::string_map};

mod api;

/// Deprecated field names that Vault's GitHub configuration lacks, so they are accepted but never
/// returned.
const FIELD_ALIASES: &[(&str, &str)] = &[
    ("num_uses", "token_num_uses"),
    ("period", "token_period"),
    ("policies", "token_policies"),
];

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("github", "Authenticates members of a GitHub organization with a personal access token", [
        read  ("config",           read_config,                                   "Reads the auth method's configuration").response_schema::<GitHubConfig>(),
        write ("config",           write_config,                                  "Configures the GitHub organization and the token settings").field_aliases(FIELD_ALIASES).unsupported(strongroom_kit::settings::UNSUPPORTED),
        write ("login",            login,                                         "Logs in with a GitHub personal access token").unauthenticated(),
        list  ("map/teams",        list_records::<TeamPolicyMapping>,             "Lists the teams that have a policy mapping"),
        read  ("map/teams",        list_records::<TeamPolicyMapping>,             "Lists the teams that have a policy mapping"),
        read  ("map/teams/{name}", read_mapping::<TEAM>,                          "Reads the policy mapping of a team"),
        write ("map/teams/{name}", write_mapping::<TEAM>,                         "Maps a team to policies; the name `default` applies to every user").existence_check(case_insensitive::exists::<TeamPolicyMapping>),
        delete("map/teams/{name}", case_insensitive::delete::<TeamPolicyMapping>, "Deletes the policy mapping of a team"),
        list  ("map/users",        list_records::<UserPolicyMapping>,             "Lists the users that have a policy mapping"),
        read  ("map/users",        list_records::<UserPolicyMapping>,             "Lists the users that have a policy mapping"),
        read  ("map/users/{name}", read_mapping::<USER>,                          "Reads the policy mapping of a user"),
        write ("map/users/{name}", write_mapping::<USER>,                         "Maps a user to policies; the name `default` applies to every user").existence_check(case_insensitive::exists::<UserPolicyMapping>),
        delete("map/users/{name}", case_insensitive::delete::<UserPolicyMapping>, "Deletes the policy mapping of a user"),
    ])
    .on_token_renewal(renew)
}

with_token_settings! {
    /// Configuration of the GitHub auth method.
    #[derive(Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct GitHubConfig {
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

impl StoredRecord for GitHubConfig {
    const FOLDER: &str = "config";
}

async fn read_config(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let config: GitHubConfig = cx.store.get_or_not_found("").await?;
    Response::from_data(&cloud::merge_defaults(
        &config,
        &json!({"alias_metadata": {}}),
    )?)
}

async fn write_config(cx: Cx<'_>, change: PartialUpdate<GitHubConfig>) -> Result<(), Failure> {
    let old: GitHubConfig = cx.store.get("").await?.unwrap_or_default();
    let organization_key = |config: &GitHubConfig| {
        (
            config.base_url.trim_end_matches('/').to_owned(),
            config.organization.fold_case(),
        )
    };
    let old_key = organization_key(&old);
    let mut new = apply_change(cx, &change, old)?;

    if new.organization_id == 0
        || (old_key != organization_key(&new) && !change.has_field("organization_id"))
    {
        let api = GitHubApi {
            base_url: &new.base_url,
            token: None,
        };
        let result = api
            .get::<GitHubAccount>(&format!("orgs/{}", new.organization))
            .await;
        let lookup_failed = |cause: Failure| {
            let reason = format!(
                "looking up the organization failed, so set organization_id yourself: {cause}"
            );
            if matches!(cause, Failure::Away(_)) {
                Failure::Away(reason)
            } else {
                Failure::BadRequest(reason)
            }
        };
        new.organization_id = result.map_err(lookup_failed)?.id;
    }

    cx.store.put("", &new)
}

fn apply_change(
    cx: Cx<'_>,
    change: &PartialUpdate<GitHubConfig>,
    old: GitHubConfig,
) -> Result<GitHubConfig, Failure> {
    let mut new = change.apply_to(Some(old))?;
    cloud::sync_deprecated_fields_at_feature_level!(cx, change, new:
        max_ttl => token_max_ttl, ttl => token_ttl);
    if !new.base_url.is_empty() && !new.base_url.ends_with('/') {
        new.base_url.push('/');
    }
    // Normalize and validate the token settings.
    new.settle_at(cx.store.feature_level())?;
    require(
        is_generic_name(&new.organization),
        "organization is a required parameter",
    )?;
    Ok(new)
}

/// Stores the configuration without looking up the organization. Without `organization_id`, the
/// first login sets it.
pub fn import_config(cx: Cx<'_>, fields: &RequestFields) -> Result<(), Failure> {
    let change = crate::import::parse_fields::<PartialUpdate<GitHubConfig>>(fields)?;
    cx.store
        .put("", &apply_change(cx, &change, GitHubConfig::default())?)
}

// The values of the parameter `IS_TEAM`.
const TEAM: bool = true;
const USER: bool = false;
type TeamPolicyMapping = GitHubPolicyMapping<TEAM>;
type UserPolicyMapping = GitHubPolicyMapping<USER>;

/// The policy mapping of a team or user.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
struct GitHubPolicyMapping<const IS_TEAM: bool> {
    /// Name of the team or user, taken from the path. Read-only.
    #[serde(default)]
    key: String,
    /// Comma-separated names of the policies to assign.
    #[serde(default)]
    value: String,
}

impl<const IS_TEAM: bool> StoredRecord for GitHubPolicyMapping<IS_TEAM> {
    const FOLDER: &str = if IS_TEAM { "team" } else { "user" };
}

/// As in Vault, a name without a mapping returns an empty one instead of a 404.
async fn read_mapping<const IS_TEAM: bool>(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<GitHubMappingResponse>, Failure> {
    let GitHubPolicyMapping { key, value }: GitHubPolicyMapping<IS_TEAM> =
        case_insensitive::find(cx, &name).await?.unwrap_or_default();
    Ok(Data(GitHubMappingResponse { key, value }))
}

async fn write_mapping<const IS_TEAM: bool>(
    cx: Cx<'_>,
    change: PartialUpdate<GitHubPolicyMapping<IS_TEAM>>,
) -> Result<(), Failure> {
    let mut mapping = change.apply_to(None)?;
    mapping.key.clone_from(&change.name);
    cx.store.put(&change.name.fold_case(), &mapping)
}

async fn mapped_policies<const IS_TEAM: bool>(
    cx: Cx<'_>,
    mut names: Vec<String>,
) -> Result<Vec<String>, Failure> {
    names.push("default".to_owned());
    let mut policies = Vec::new();
    for name in names {
        let mapping: GitHubPolicyMapping<IS_TEAM> =
            case_insensitive::find(cx, &name).await?.unwrap_or_default();
        let policy_names = mapping
            .value
            .split(',')
            .map(str::trim)
            .filter(|policy| !policy.is_empty());
        policies.extend(policy_names.map(str::to_owned));
    }
    Ok(policies)
}

/// Credentials for a GitHub login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct GitHubLoginRequest {
    /// A GitHub personal access token with the scope `read:org`.
    token: Secret,
}

async fn login(
    cx: Cx<'_>,
    GitHubLoginRequest { token }: GitHubLoginRequest,
) -> Result<LoginGrant, Failure> {
    require(!token.reveal().is_empty(), "missing token")?;
    let config = cx.store.get::<GitHubConfig>("").await?;
    let mut config =
        config.ok_or_else(|| Failure::bad_request("configuration has not been set"))?;
    if !addresses::allows(&config.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }

    let api = GitHubApi {
        base_url: &config.base_url,
        token: Some(token.reveal().trim()),
    };
    let user: GitHubAccount = api.get("user").await?;
    require(!user.login.is_empty(), "GitHub's response has no user name")?;
    let organizations = api.get_all_pages::<GitHubAccount>("user/orgs").await?;
    // Only an imported configuration can lack the ID.
    if config.organization_id == 0
        && let Some(matching) = organizations
            .iter()
            .find(|candidate| candidate.login.eq_ignore_ascii_case(&config.organization))
    {
        config.organization_id = matching.id;
        cx.store.put("", &config)?;
    }

    let organization = organizations
        .iter()
        .find(|candidate| candidate.id == config.organization_id);
    // Status 500, as in Vault.
    let organization = organization
        .ok_or_else(|| Failure::Refused("user is not part of required org".to_owned()))?;

    let mut teams = api.get_all_pages::<GitHubTeam>("user/teams").await?;
    teams.retain(|team| team.organization.id == organization.id);
    let mut teams: Vec<_> = teams
        .into_iter()
        .flat_map(|team| [team.name, team.slug])
        .collect();
    teams.dedup();

    let mut token = config.token_settings();
    token
        .policies
        .extend(mapped_policies::<TEAM>(cx, teams.clone()).await?);
    token
        .policies
        .extend(mapped_policies::<USER>(cx, vec![user.login.clone()]).await?);
    Ok(LoginGrant {
        metadata: string_map([("org", &organization.login), ("username", &user.login)]),
        display_name: user.login.clone(),
        alias: Some(LoginAlias {
            name: user.login,
            ..LoginAlias::default()
        }),
        group_aliases: teams,
        token,
        ..LoginGrant::default()
    })
}

async fn renew(_: Cx<'_>, (): ()) -> Result<TokenSettings, Failure> {
    Err(Failure::bad_request(
        "GitHub tokens cannot be renewed, because membership cannot be checked without the access \
         token; log in again",
    ))
}
