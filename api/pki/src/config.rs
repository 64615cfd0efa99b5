//! `config/…`: reads and updates a mount's URLs, its CRL settings, and its default issuer and key.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Change, Cx, Data, Failure, Feature};

use crate::{
    authorities::{DEFAULT, Issuer, Register},
    revocation,
    settings::{Cluster, CrlSettings, Urls, is_url},
};

/// Changes them.
pub(crate) async fn set_urls(cx: Cx<'_>, change: Change<Urls>) -> Result<Data<Urls>, Failure> {
    let mut urls = change.onto(cx.store.get("").await?)?;
    urls.check()?;
    cx.store.put("", &urls)?;
    renew_crls_with_urls(cx).await?;
    Ok(Data(urls))
}

/// A complete CRL names the URLs of its deltas.
async fn renew_crls_with_urls(cx: Cx<'_>) -> Result<(), Failure> {
    if CrlSettings::load(cx).await?.enable_delta {
        revocation::renew_all(cx).await?;
    }
    Ok(())
}

/// Changes it.
pub(crate) async fn set_cluster(
    cx: Cx<'_>,
    change: Change<Cluster>,
) -> Result<Data<Cluster>, Failure> {
    let cluster = change.onto(cx.store.get("").await?)?;
    for (path, what) in [
        (&cluster.path, "cluster"),
        (&cluster.aia_path, "aia_path for cluster"),
    ] {
        if !path.is_empty() && !is_url(path) {
            return Err(Failure::listed(&format!(
                "invalid, non-URL path given to {what}: {path}"
            )));
        }
    }
    cx.store.put("", &cluster)?;
    renew_crls_with_urls(cx).await?;
    Ok(Data(cluster))
}

/// Reads the CRL settings.
pub(crate) async fn crl(cx: Cx<'_>, (): ()) -> Result<Data<CrlSettings>, Failure> {
    Ok(Data(CrlSettings::load(cx).await?.response()))
}

/// Vault's default for `max_crl_entries`, which clients send without the operator having chosen it.
const VAULT_MAX_CRL_ENTRIES: i64 = 100_000;

/// Changes it, and has lists made anew.
pub(crate) async fn set_crl(cx: Cx<'_>, change: Change<CrlSettings>) -> Result<Answer, Failure> {
    let old = CrlSettings::load(cx).await?;
    let mut settings = change.onto(Some(old.clone()))?;
    let (feature, level) = (Feature::VaultSettings, cx.store.feature_level());
    let mut warnings = Vec::new();
    settings.max_crl_entries = match settings.max_crl_entries {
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
    feature.require_for("max_crl_entries", settings.max_crl_entries.is_some(), level)?;
    settings.check(level)?;
    cx.store.put("", &settings)?;
    revocation::renew_all(cx).await?;
    Ok(Answer {
        warnings,
        ..Answer::of(&settings.response())?
    })
}

/// Default issuer configuration.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Issuers {
    /// ID or name of the default issuer. Responses contain the ID.
    default: String,
    /// Makes each newly generated or imported issuer the default issuer.
    default_follows_latest_issuer: bool,
}

fn issuers_of(register: &Register) -> Issuers {
    Issuers {
        default: register.default_issuer.clone(),
        default_follows_latest_issuer: register.default_follows_latest_issuer,
    }
}

/// Which it is.
pub(crate) async fn issuers(cx: Cx<'_>, (): ()) -> Result<Data<Issuers>, Failure> {
    Ok(Data(issuers_of(&Register::load(cx).await?)))
}

/// Changes it.
pub(crate) async fn set_issuers(cx: Cx<'_>, change: Change<Issuers>) -> Result<Answer, Failure> {
    let mut register = Register::load(cx).await?;
    let wanted = change.onto(Some(issuers_of(&register)))?;
    if change.names("default") {
        choose(cx, &mut register, &wanted.default).await?;
    }
    register.default_follows_latest_issuer = wanted.default_follows_latest_issuer;
    register.save(cx)?;
    let answer = Answer::of(&issuers_of(&register))?;
    let issuer = cx.store.get::<Issuer>(&register.default_issuer).await?;
    if issuer.is_some_and(|issuer| issuer.key_id.is_empty()) {
        let why = "The default issuer has no private key, so it cannot sign certificates or CRLs. Import its key, or choose another default.";
        return Ok(answer.warn(why));
    }
    Ok(answer)
}

async fn choose(cx: Cx<'_>, register: &mut Register, reference: &str) -> Result<(), Failure> {
    if matches!(reference, "" | DEFAULT) {
        return Err(Failure::bad("default must be the name or ID of an issuer"));
    }
    let found = register.issuer(reference);
    let id = found
        .map_err(|why| Failure::BadRequest(format!("Error resolving issuer reference: {why}")))?;
    if id != register.default_issuer {
        // `crl` now returns another CRL, which must not look older to a conditional request.
        revocation::renew(cx, &cx.store.need::<Issuer>(id).await?.crl).await?;
        register.default_issuer = id.to_owned();
    }
    Ok(())
}

/// Selects the new default issuer.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Replacement {
    /// ID or name of the issuer that becomes the default issuer.
    #[serde(default = "next")]
    default: String,
}

fn next() -> String {
    "next".to_owned()
}

/// Puts the issuer that `root/rotate` has made in the default one's place.
pub(crate) async fn replace(cx: Cx<'_>, with: Replacement) -> Result<Data<Issuers>, Failure> {
    let mut register = Register::load(cx).await?;
    choose(cx, &mut register, &with.default).await?;
    register.save(cx)?;
    Ok(Data(issuers_of(&register)))
}

/// Default key configuration.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Keys {
    /// ID or name of the default key. Responses contain the ID.
    #[serde(default)]
    default: String,
}

/// Which it is.
pub(crate) async fn keys(cx: Cx<'_>, (): ()) -> Result<Data<Keys>, Failure> {
    let default = Register::load(cx).await?.default_key;
    Ok(Data(Keys { default }))
}

/// Changes it.
pub(crate) async fn set_keys(cx: Cx<'_>, wanted: Keys) -> Result<Data<Keys>, Failure> {
    if matches!(wanted.default.as_str(), "" | DEFAULT) {
        return Err(Failure::bad("default must be the name or ID of a key"));
    }
    let mut register = Register::load(cx).await?;
    register.default_key = register.key(&wanted.default)?.to_owned();
    register.save(cx)?;
    let default = register.default_key;
    Ok(Data(Keys { default }))
}
