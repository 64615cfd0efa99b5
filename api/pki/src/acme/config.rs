//! `config/acme`: reads and updates the ACME settings.

use strongroom_kit::{Answer, Change, Cx, Failure, Feature, Seconds};

use super::{
    reach,
    request::keep_nonce_key,
    settings::{Settings, is_default_max_ttl},
    targets::Local,
};
use crate::{authorities::Register, role::Role, settings::Cluster};

/// Reads them.
pub(crate) async fn read(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let settings = cx.store.get::<Settings>("").await?;
    settings.unwrap_or_default().response()
}

/// Changes them.
pub(crate) async fn change(cx: Cx<'_>, change: Change<Settings>) -> Result<Answer, Failure> {
    let old = cx.store.get::<Settings>("").await?.unwrap_or_default();
    let old_max_ttl = old.max_ttl;
    let mut settings = change.onto(Some(old))?;
    let is_zero = settings.max_ttl.0 == 0;
    settings.max_ttl = Seconds(settings.max_ttl.or(old_max_ttl.0));
    let is_set = !is_default_max_ttl(&settings.max_ttl);
    Feature::VaultSettings.require_for("max_ttl", is_set, cx.store.feature_level())?;
    if !matches!(
        settings.eab_policy.as_str(),
        "not-required" | "new-account-required" | "always-required"
    ) {
        return Err(Failure::listed(
            "eab_policy must be not-required, new-account-required or always-required",
        ));
    }
    let policy = settings.default_directory_policy.as_str();
    let named = policy.strip_prefix("role:").filter(|name| !name.is_empty());
    if named.is_none() && !matches!(policy, "sign-verbatim" | "forbid") {
        return Err(Failure::listed(&format!(
            "invalid default_directory_policy: string {policy} not a valid Default Directory Policy"
        )));
    }
    let roles = settings.allowed_roles.iter().map(String::as_str);
    for name in roles.filter(|name| *name != "*").chain(named) {
        if cx.store.get::<Role>(name).await?.is_none() {
            return Err(Failure::listed(&format!(
                "allowed_role {name} is not a valid acme role: role does not exist"
            )));
        }
    }
    let names_roles = change.names("allowed_roles") || change.names("default_directory_policy");
    if names_roles && named.is_some_and(|name| !settings.allows_role(name)) {
        return Err(Failure::listed(&format!(
            "default directory policy {policy} was not specified in allowed_roles"
        )));
    }
    if change.names("allowed_issuers") {
        let register = Register::load(cx).await?;
        for name in settings.allowed_issuers.iter().filter(|name| *name != "*") {
            register.issuer(name).map_err(|why| {
                Failure::listed(&format!("failed validating allowed_issuers: {why}"))
            })?;
        }
    }
    if !settings.dns_resolver.is_empty()
        && settings
            .dns_resolver
            .parse::<std::net::SocketAddr>()
            .is_err()
    {
        return Err(Failure::listed(
            "failed to parse DNS resolver address: it must be an IP address and a port, such as 192.0.2.1:53",
        ));
    }
    reach::check_ranges(&settings.challenge_excluded_ip_ranges)?;
    reach::check_ranges(&settings.challenge_permitted_ip_ranges)?;
    if settings.enabled {
        let cluster = cx.store.get::<Cluster>("").await?.unwrap_or_default();
        if cluster.path.is_empty() {
            return Err(Failure::listed(
                "ACME needs the mount's URL: set path at config/cluster",
            ));
        }
        keep_nonce_key(cx).await?;
    }
    Local::restrict_if_new(cx).await?;
    cx.store.put("", &settings)?;
    let response = settings.response()?;
    Ok(if is_zero {
        response.warn("max_ttl is unchanged: it must be greater than 0")
    } else {
        response
    })
}
