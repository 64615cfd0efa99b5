//! Azure: managed identities and service principals log in with an access token of Entra ID.
//!
//! Stored: the [`Settings`] of the mount and its roles.
//!
//! Invariants
//! - The token is signed by the tenant's keys, names the tenant as its issuer (all tenants share keys), and is for the configured resource.
//! - Subscription, resource group and scale set are those in the token; what a client sends beside it is ignored (CVE-2025-3879).
//! - Azure Resource Manager is not asked, so a role with `bound_locations` refuses every login.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Alias, Change, Cx, Endpoints, Failure, Grant, Kept, delete, list, names, read, remote::Trust,
    remove, show, table::is_name, write,
};

use self::role::{Principal, Role};
use crate::{
    OLDER_NAMES,
    cloud::{self, Login, claim},
    jose::{
        Token,
        keys::{self, Source},
        validity::{self, Expected},
    },
    named, require, texts,
};

mod role;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("azure", "Workloads in Azure log in with an access token", [
        read  ("config",      show::<Settings>,      "Whose tokens are taken"),
        write ("config",      configure,             "Changes whose tokens are taken"),
        delete("config",      remove::<Settings>,    "Removes the settings"),
        write ("login",       login,                 "Gives a Vault token for an access token").for_anybody(),
        list  ("role",        names::<Role>,         "Names of all roles"),
        read  ("role/{name}", named::show::<Role>,   "Settings of a role"),
        write ("role/{name}", role::change,          "Makes or changes a role").also(OLDER_NAMES).creates_unless(named::exists::<Role>),
        delete("role/{name}", named::remove::<Role>, "Removes a role"),
    ])
    .renews_by(cloud::renew::<Role>)
    .tells_roles_by(cloud::role_name::<Role>)
}

/// Settings of the mount.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct Settings {
    /// Only shown. Azure is asked for nothing but public keys, so `client_secret` is not kept.
    client_id: String,
    /// `AzurePublicCloud`, which is usual, `AzureUSGovernmentCloud` or `AzureChinaCloud`.
    environment: String,
    /// The tenant's issuer, instead of the environment's: `https://login.microsoftonline.com/TENANT/v2.0` for tokens of version 2.
    oidc_discovery_url: String,
    /// Whom tokens must be meant for (`aud`).
    resource: String,
    /// The id of the tenant.
    tenant_id: String,
}

impl Kept for Settings {
    const FOLDER: &str = "config";
}

impl Settings {
    fn issuer(&self) -> Result<String, Failure> {
        let host = match self.environment.to_lowercase().as_str() {
            _ if !self.oidc_discovery_url.is_empty() => return Ok(self.oidc_discovery_url.clone()),
            "" | "azurepubliccloud" | "azureusgovernmentcloud" => "sts.windows.net",
            "azurechinacloud" => "sts.chinacloudapi.cn",
            _ => return Err(Failure::bad("unknown environment; set oidc_discovery_url")),
        };
        Ok(format!("https://{host}/{}/", self.tenant_id.to_lowercase()))
    }
}

async fn configure(cx: Cx<'_>, change: Change<Settings>) -> Result<(), Failure> {
    crate::refuse_rotation(cx)?;
    let settings = change.onto(cx.store.get("").await?)?;
    require(is_name(&settings.tenant_id), "tenant_id is required")?;
    require(!settings.resource.is_empty(), "resource is required")?;
    settings.issuer()?;
    cx.store.put("", &settings)
}

async fn login(cx: Cx<'_>, Login { role: name, jwt }: Login) -> Result<Grant, Failure> {
    let role: Role = cloud::role(cx, &name).await?;
    let settings = cx.store.get::<Settings>("").await?;
    let settings = settings.ok_or_else(|| Failure::bad("the auth method is not configured"))?;
    let token = Token::parse(jwt.reveal()).map_err(|why| Failure::BadRequest(why.to_string()))?;
    let issuer = settings.issuer()?;
    let claims = keys::verified(&Source::Provider(&issuer, Trust::default()), &token).await;
    let claims = claims.map_err(Failure::BadRequest)?;
    let expected = Expected {
        issuer: &issuer,
        audiences: &[settings.resource],
        ..Expected::default()
    };
    validity::check(&claims, expected, cx.now()).map_err(Failure::bad)?;
    require(
        claim(&claims, "/tid").eq_ignore_ascii_case(&settings.tenant_id),
        "the token is of another tenant",
    )?;
    let principal = Principal::of(&claims);
    require(
        !principal.id.is_empty(),
        "the token names no principal (oid)",
    )?;
    let grant = cloud::grant(cx, &name, &role, &principal)?;
    let mut metadata = texts([
        ("resource_group_name", &principal.resource_group),
        ("subscription_id", &principal.subscription),
        ("vm_name", &principal.machine),
        ("vmss_name", &principal.scale_set),
    ]);
    metadata.retain(|_, value| !value.is_empty());
    let alias = Alias {
        name: principal.id.clone(),
        metadata: metadata.clone(),
    };
    metadata.insert("role".to_owned(), name.to_lowercase());
    Ok(Grant {
        display_name: principal.id,
        alias: Some(alias),
        group_aliases: principal.groups,
        metadata,
        ..grant
    })
}
