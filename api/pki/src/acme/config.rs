//! `config/acme`: reads and updates the ACME settings.
//!
//! `LocalNetworkPolicy` says whether challenge validation may connect to loopback, link-local and
//! cloud metadata addresses.

use strongroom_kit::{Cx, Failure, Feature, PartialUpdate, Response, Seconds};

use super::{
    challenge_client,
    request::ensure_nonce_key,
    settings::{AcmeConfig, is_default_max_ttl},
    targets::LocalNetworkPolicy,
};
use crate::{authorities::IssuerKeyRegistry, role::PkiRole, settings::PkiClusterConfig};

/// Reads the ACME settings.
pub(crate) async fn read_config(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let config = cx.store.get::<AcmeConfig>("").await?;
    config.unwrap_or_default().to_response()
}

/// Validates and stores the ACME settings that the request changes.
pub(crate) async fn update_config(
    cx: Cx<'_>,
    change: PartialUpdate<AcmeConfig>,
) -> Result<Response, Failure> {
    let old = cx.store.get::<AcmeConfig>("").await?.unwrap_or_default();
    let old_max_ttl = old.max_ttl;
    let mut config = change.apply_to(Some(old))?;

    let is_max_ttl_zero = config.max_ttl.0 == 0;
    config.max_ttl = Seconds(config.max_ttl.or(old_max_ttl.0));
    let has_custom_max_ttl = !is_default_max_ttl(&config.max_ttl);
    Feature::VaultSettings.require_for("max_ttl", has_custom_max_ttl, cx.store.feature_level())?;
    if !matches!(
        config.eab_policy.as_str(),
        "not-required" | "new-account-required" | "always-required"
    ) {
        return Err(Failure::bad_request_multierror(
            "eab_policy must be not-required, new-account-required or always-required",
        ));
    }

    let policy = config.default_directory_policy.as_str();
    let default_role = policy.strip_prefix("role:").filter(|name| !name.is_empty());
    if default_role.is_none() && !matches!(policy, "sign-verbatim" | "forbid") {
        return Err(Failure::bad_request_multierror(&format!(
            "invalid default_directory_policy: string {policy} not a valid Default Directory Policy"
        )));
    }
    let roles = config.allowed_roles.iter().map(String::as_str);
    for name in roles.filter(|name| *name != "*").chain(default_role) {
        if cx.store.get::<PkiRole>(name).await?.is_none() {
            return Err(Failure::bad_request_multierror(&format!(
                "allowed_role {name} is not a valid acme role: role does not exist"
            )));
        }
    }

    let sets_roles =
        change.has_field("allowed_roles") || change.has_field("default_directory_policy");
    if sets_roles && default_role.is_some_and(|name| !config.allows_role(name)) {
        return Err(Failure::bad_request_multierror(&format!(
            "default directory policy {policy} was not specified in allowed_roles"
        )));
    }

    if change.has_field("allowed_issuers") {
        let registry = IssuerKeyRegistry::load(cx).await?;
        for name in config.allowed_issuers.iter().filter(|name| *name != "*") {
            registry.resolve_issuer(name).map_err(|reason| {
                Failure::bad_request_multierror(&format!(
                    "failed validating allowed_issuers: {reason}"
                ))
            })?;
        }
    }

    if !config.dns_resolver.is_empty()
        && config.dns_resolver.parse::<std::net::SocketAddr>().is_err()
    {
        return Err(Failure::bad_request_multierror(
            "failed to parse DNS resolver address: it must be an IP address and a port, such as \
             192.0.2.1:53",
        ));
    }
    challenge_client::check_ip_ranges(&config.challenge_excluded_ip_ranges)?;
    challenge_client::check_ip_ranges(&config.challenge_permitted_ip_ranges)?;

    if config.enabled {
        let cluster = cx
            .store
            .get::<PkiClusterConfig>("")
            .await?
            .unwrap_or_default();
        if cluster.path.is_empty() {
            return Err(Failure::bad_request_multierror(
                "ACME needs the mount's URL: set path at config/cluster",
            ));
        }
        ensure_nonce_key(cx).await?;
    }

    LocalNetworkPolicy::restrict_on_first_acme_config(cx).await?;
    cx.store.put("", &config)?;
    let response = config.to_response()?;
    Ok(if is_max_ttl_zero {
        response.with_warning("max_ttl is unchanged: it must be greater than 0")
    } else {
        response
    })
}
