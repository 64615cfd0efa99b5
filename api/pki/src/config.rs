//! `config/…`: reads and updates a mount's URLs, its CRL settings, and its default issuer and key.
//!
//! These handlers sign no CRL. They record that it must be rebuilt, and it is signed when it is
//! next requested.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Feature, PartialUpdate, Response};

use crate::{
    authorities::{DEFAULT_REF, IssuerKeyRegistry, PkiIssuer},
    revocation,
    settings::{CrlConfig, PkiClusterConfig, PkiUrlsConfig, is_url},
};

/// Updates the mount's AIA, CRL and OCSP URLs.
pub(crate) async fn update_urls_config(
    cx: Cx<'_>,
    change: PartialUpdate<PkiUrlsConfig>,
) -> Result<Data<PkiUrlsConfig>, Failure> {
    let mut urls = change.apply_to(cx.store.get("").await?)?;
    urls.validate()?;
    cx.store.put("", &urls)?;
    rebuild_crls_after_url_change(cx).await?;
    Ok(Data(urls))
}

/// Rebuilds the CRLs after a change of URLs if delta CRLs are enabled, because a complete CRL
/// contains the URLs of its delta.
async fn rebuild_crls_after_url_change(cx: Cx<'_>) -> Result<(), Failure> {
    if CrlConfig::load(cx).await?.enable_delta {
        revocation::record_rebuild_of_all_crls(cx).await?;
    }
    Ok(())
}

/// Updates the mount's external URLs.
pub(crate) async fn update_cluster_config(
    cx: Cx<'_>,
    change: PartialUpdate<PkiClusterConfig>,
) -> Result<Data<PkiClusterConfig>, Failure> {
    let cluster = change.apply_to(cx.store.get("").await?)?;
    for (path, label) in [
        (&cluster.path, "cluster"),
        (&cluster.aia_path, "aia_path for cluster"),
    ] {
        if !path.is_empty() && !is_url(path) {
            return Err(Failure::bad_request_multierror(&format!(
                "invalid, non-URL path given to {label}: {path}"
            )));
        }
    }
    cx.store.put("", &cluster)?;
    rebuild_crls_after_url_change(cx).await?;
    Ok(Data(cluster))
}

/// Reads the CRL settings.
pub(crate) async fn read_crl_config(cx: Cx<'_>, (): ()) -> Result<Data<CrlConfig>, Failure> {
    Ok(Data(CrlConfig::load(cx).await?.with_response_defaults()))
}

/// Vault's default for `max_crl_entries`, which clients send without the operator having chosen it.
const VAULT_MAX_CRL_ENTRIES: i64 = 100_000;

/// Updates the CRL and OCSP settings, and rebuilds all CRLs.
pub(crate) async fn update_crl_config(
    cx: Cx<'_>,
    change: PartialUpdate<CrlConfig>,
) -> Result<Response, Failure> {
    let old = CrlConfig::load(cx).await?;
    let mut config = change.apply_to(Some(old.clone()))?;

    let feature = Feature::VaultSettings;
    let level = cx.store.feature_level();
    let mut warnings = Vec::new();
    config.max_crl_entries = match config.max_crl_entries {
        Some(-1) | None => None,
        // As in Vault, a value that is neither a limit nor -1 changes nothing.
        Some(..=0) => old.max_crl_entries,
        Some(VAULT_MAX_CRL_ENTRIES) if level < feature.level() => {
            warnings.push(format!(
                "max_crl_entries is ignored: it needs feature level {}",
                feature.level()
            ));
            None
        }
        limit => limit,
    };
    feature.require_for("max_crl_entries", config.max_crl_entries.is_some(), level)?;
    config.validate(level)?;

    cx.store.put("", &config)?;
    revocation::record_rebuild_of_all_crls(cx).await?;
    Ok(Response {
        warnings,
        ..Response::from_data(&config.with_response_defaults())?
    })
}

/// Default issuer configuration.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct PkiIssuersConfig {
    /// ID or name of the default issuer. Responses contain the ID.
    default: String,
    /// Makes each newly generated or imported issuer the default issuer.
    default_follows_latest_issuer: bool,
}

fn issuers_config(registry: &IssuerKeyRegistry) -> PkiIssuersConfig {
    PkiIssuersConfig {
        default: registry.default_issuer.clone(),
        default_follows_latest_issuer: registry.default_follows_latest_issuer,
    }
}

/// Reads the default issuer configuration.
pub(crate) async fn read_issuers_config(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<PkiIssuersConfig>, Failure> {
    Ok(Data(issuers_config(&IssuerKeyRegistry::load(cx).await?)))
}

/// Updates the default issuer configuration.
pub(crate) async fn update_issuers_config(
    cx: Cx<'_>,
    change: PartialUpdate<PkiIssuersConfig>,
) -> Result<Response, Failure> {
    let mut registry = IssuerKeyRegistry::load(cx).await?;
    let config = change.apply_to(Some(issuers_config(&registry)))?;
    if change.has_field("default") {
        set_default_issuer(cx, &mut registry, &config.default).await?;
    }
    registry.default_follows_latest_issuer = config.default_follows_latest_issuer;
    registry.save(cx)?;
    let response = Response::from_data(&issuers_config(&registry))?;
    let issuer = cx.store.get::<PkiIssuer>(&registry.default_issuer).await?;
    if issuer.is_some_and(|issuer| issuer.key_id.is_empty()) {
        let warning = "The default issuer has no private key, so it cannot sign certificates or \
            CRLs. Import its key, or choose another default.";
        return Ok(response.with_warning(warning));
    }
    Ok(response)
}

async fn set_default_issuer(
    cx: Cx<'_>,
    registry: &mut IssuerKeyRegistry,
    issuer_ref: &str,
) -> Result<(), Failure> {
    if matches!(issuer_ref, "" | DEFAULT_REF) {
        return Err(Failure::bad_request(
            "default must be the name or ID of an issuer",
        ));
    }
    let resolved = registry.resolve_issuer(issuer_ref);
    let id = resolved.map_err(|reason| {
        Failure::BadRequest(format!("Error resolving issuer reference: {reason}"))
    })?;
    if id != registry.default_issuer {
        // The endpoint `crl` now returns another issuer's CRL. A rebuild gives it a new
        // `Last-Modified`, so that `If-Modified-Since` does not keep a client on the old one.
        revocation::record_crl_rebuild(
            cx,
            &cx.store.get_or_not_found::<PkiIssuer>(id).await?.crl_id,
        )
        .await?;
        registry.default_issuer = id.to_owned();
    }
    Ok(())
}

/// Selects the new default issuer.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct ReplaceRootRequest {
    /// ID or name of the issuer that becomes the default issuer.
    #[serde(default = "default_replacement_name")]
    default: String,
}

fn default_replacement_name() -> String {
    "next".to_owned()
}

/// Makes another issuer the default, usually the one that `root/rotate` generated.
pub(crate) async fn replace_root(
    cx: Cx<'_>,
    params: ReplaceRootRequest,
) -> Result<Data<PkiIssuersConfig>, Failure> {
    let mut registry = IssuerKeyRegistry::load(cx).await?;
    set_default_issuer(cx, &mut registry, &params.default).await?;
    registry.save(cx)?;
    Ok(Data(issuers_config(&registry)))
}

/// Default key configuration.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct PkiKeysConfig {
    /// ID or name of the default key. Responses contain the ID.
    #[serde(default)]
    default: String,
}

/// Reads the ID of the default key.
pub(crate) async fn read_keys_config(cx: Cx<'_>, (): ()) -> Result<Data<PkiKeysConfig>, Failure> {
    let default = IssuerKeyRegistry::load(cx).await?.default_key;
    Ok(Data(PkiKeysConfig { default }))
}

/// Sets the default key.
pub(crate) async fn update_keys_config(
    cx: Cx<'_>,
    params: PkiKeysConfig,
) -> Result<Data<PkiKeysConfig>, Failure> {
    if matches!(params.default.as_str(), "" | DEFAULT_REF) {
        return Err(Failure::bad_request(
            "default must be the name or ID of a key",
        ));
    }
    let mut registry = IssuerKeyRegistry::load(cx).await?;
    registry.default_key = registry.resolve_key(&params.default)?.to_owned();
    registry.save(cx)?;
    let default = registry.default_key;
    Ok(Data(PkiKeysConfig { default }))
}
