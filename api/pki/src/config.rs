//! Settings of a mount: where clients find it, and how it tells of revoked certificates.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Change, Cx, Data, Failure, Feature, Kept, duration};

use crate::{
    authorities::{DEFAULT, Issuer, Register},
    names::is_scheme,
    revocation,
};

/// AIA, CRL and OCSP URLs for issued certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Urls {
    /// URLs of the issuer's certificate, for the Authority Information Access (AIA) extension of issued certificates.
    pub(crate) issuing_certificates: Vec<String>,
    /// URLs of the CRL, for the CRL Distribution Points extension of issued certificates.
    pub(crate) crl_distribution_points: Vec<String>,
    /// URLs of the delta CRL, for the Freshest CRL extension.
    pub(crate) delta_crl_distribution_points: Vec<String>,
    /// URLs of OCSP responders, for the Authority Information Access (AIA) extension of issued certificates.
    pub(crate) ocsp_servers: Vec<String>,
    /// Expands `{{issuer_id}}`, `{{cluster_path}}` and `{{cluster_aia_path}}` in the AIA, CRL and OCSP URLs.
    pub(crate) enable_templating: bool,
}

impl Kept for Urls {
    const FOLDER: &str = "config/urls";
}

impl Urls {
    fn lists(&mut self) -> [(&'static str, &mut Vec<String>); 4] {
        [
            ("issuing_certificates", &mut self.issuing_certificates),
            ("crl_distribution_points", &mut self.crl_distribution_points),
            (
                "delta_crl_distribution_points",
                &mut self.delta_crl_distribution_points,
            ),
            ("ocsp_servers", &mut self.ocsp_servers),
        ]
    }

    pub(crate) fn are_empty(&self) -> bool {
        self.issuing_certificates.is_empty()
            && self.crl_distribution_points.is_empty()
            && self.delta_crl_distribution_points.is_empty()
            && self.ocsp_servers.is_empty()
    }

    /// Whether a certificate can hold all of them.
    pub(crate) fn are_ascii(&mut self) -> bool {
        let lists = self.lists();
        lists
            .iter()
            .all(|(_, urls)| urls.iter().all(|url| url.is_ascii()))
    }

    /// Finds what is no address, in Vault's words. Templates are looked at when they are filled in.
    pub(crate) fn check(&mut self) -> Result<(), Failure> {
        let is_template = self.enable_templating;
        for (field, urls) in self.lists() {
            for url in urls.iter() {
                if !(is_url(url) || is_template && url.contains("{{")) {
                    return Err(Failure::BadRequest(format!(
                        "invalid URL in {field}: {url}"
                    )));
                }
            }
        }
        Ok(())
    }
}

/// `scheme://…` in ASCII.
pub(crate) fn is_url(text: &str) -> bool {
    text.split_once("://")
        .is_some_and(|(scheme, rest)| is_scheme(scheme) && !rest.is_empty())
        && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// What certificates of an issuer name: its own addresses if it has some, else the mount's.
pub(crate) async fn urls_of(cx: Cx<'_>, id: &str, issuer: &Issuer) -> Result<Urls, Failure> {
    let mut urls = if issuer.urls.are_empty() {
        cx.store.get::<Urls>("").await?.unwrap_or_default()
    } else {
        issuer.urls.clone()
    };
    if !urls.enable_templating {
        return Ok(urls);
    }
    let cluster = cx.store.get::<Cluster>("").await?.unwrap_or_default();
    for (field, urls) in urls.lists() {
        for url in urls {
            let filled = fill(url, id, &cluster);
            if !is_url(&filled) {
                return Err(Failure::BadRequest(format!(
                    "error validating AIA URL information: a template in {field} does not expand to a valid URL; see config/cluster"
                )));
            }
            *url = filled;
        }
    }
    Ok(urls)
}

fn fill(template: &str, issuer: &str, cluster: &Cluster) -> String {
    template
        .replace("{{issuer_id}}", issuer)
        .replace("{{cluster_path}}", &cluster.path)
        .replace("{{cluster_aia_path}}", &cluster.aia_path)
}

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

/// External URLs of this mount.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Cluster {
    /// External URL of this mount, such as `https://vault.example.com/v1/pki`. Required for ACME, and the value of `{{cluster_path}}` in
    /// URL templates.
    pub(crate) path: String,
    /// URL of this mount for downloading certificates and CRLs, which may use plain HTTP. The value of `{{cluster_aia_path}}` in URL
    /// templates.
    pub(crate) aia_path: String,
}

impl Kept for Cluster {
    const FOLDER: &str = "config/cluster";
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

/// CRL and OCSP configuration.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct CrlSettings {
    /// Validity period of a CRL.
    #[schemars(extend("format" = "duration"))]
    pub(crate) expiry: String,
    /// Publishes empty CRLs. Revocations are still recorded.
    pub(crate) disable: bool,
    /// Disables the OCSP responder, which then responds with `unauthorized`.
    pub(crate) ocsp_disable: bool,
    /// Validity period of an OCSP response. 0 omits `nextUpdate`.
    #[schemars(extend("format" = "duration"))]
    pub(crate) ocsp_expiry: String,
    /// Rebuilds the complete CRL only when it is about to expire, instead of after each revocation.
    pub(crate) auto_rebuild: bool,
    /// How long before its expiration a CRL is rebuilt. At most half of `expiry` is applied.
    #[schemars(extend("format" = "duration"))]
    pub(crate) auto_rebuild_grace_period: String,
    /// Enables delta CRLs, which list every revocation since the last complete CRL. Requires `auto_rebuild`.
    pub(crate) enable_delta: bool,
    /// Accepted for compatibility with Vault. Has no effect: delta CRLs are built on request.
    #[schemars(extend("format" = "duration"))]
    pub(crate) delta_rebuild_interval: String,
    /// Allows expired certificates to be revoked.
    pub(crate) allow_expired_cert_revocation: bool,
    /// Maximum number of entries in a CRL. A larger CRL is not built, and fetching it fails. -1 means no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = -1))]
    max_crl_entries: Option<i64>,
    /// Must be false: cross-cluster revocation is not supported.
    cross_cluster_revocation: bool,
    /// Must be false: unified CRLs are not supported.
    unified_crl: bool,
    /// Must be false: unified CRLs are not supported.
    unified_crl_on_existing_paths: bool,
}

impl Kept for CrlSettings {
    const FOLDER: &str = "config/crl";
}

impl Default for CrlSettings {
    fn default() -> Self {
        Self {
            expiry: "72h".to_owned(),
            disable: false,
            ocsp_disable: false,
            ocsp_expiry: "12h".to_owned(),
            auto_rebuild: false,
            auto_rebuild_grace_period: "12h".to_owned(),
            enable_delta: false,
            delta_rebuild_interval: "15m".to_owned(),
            allow_expired_cert_revocation: false,
            max_crl_entries: None,
            cross_cluster_revocation: false,
            unified_crl: false,
            unified_crl_on_existing_paths: false,
        }
    }
}

/// Seconds in a text that was checked when it was stored.
pub(crate) fn seconds(text: &str) -> u64 {
    duration::parse(text).unwrap_or_default()
}

impl CrlSettings {
    pub(crate) async fn load(cx: Cx<'_>) -> Result<Self, Failure> {
        Ok(cx.store.get("").await?.unwrap_or_default())
    }

    /// `max_crl_entries`, if it is a limit.
    pub(crate) fn size_limit(&self) -> Option<usize> {
        usize::try_from(self.max_crl_entries?).ok()
    }

    /// Fails if a CRL may not have this many entries.
    pub(crate) fn check_size(&self, entries: usize) -> Result<(), Failure> {
        match self.size_limit().filter(|limit| entries > *limit) {
            Some(limit) => Err(Failure::Refused(format!(
                "revocation list size ({entries}) exceeds configured maximum ({limit}); raise max_crl_entries in config/crl, or run tidy"
            ))),
            None => Ok(()),
        }
    }

    /// The settings with the defaults that are not stored.
    fn response(mut self) -> Self {
        self.max_crl_entries.get_or_insert(-1);
        self
    }

    /// Finds what cannot be, in Vault's words.
    fn check(&self, level: u32) -> Result<(), Failure> {
        for (what, text) in [
            ("expiry", &self.expiry),
            ("ocsp_expiry", &self.ocsp_expiry),
            ("auto_rebuild_grace_period", &self.auto_rebuild_grace_period),
            ("delta_rebuild_interval", &self.delta_rebuild_interval),
        ] {
            if duration::parse(text).is_none() {
                return Err(Failure::BadRequest(format!(
                    "given {what} could not be decoded: time: invalid duration {text:?}"
                )));
            }
            duration::require_level(what, text, level)?;
        }
        if seconds(&self.expiry) == 0 {
            return Err(Failure::bad("expiry must be greater than 0"));
        }
        if self.auto_rebuild && seconds(&self.auto_rebuild_grace_period) >= seconds(&self.expiry) {
            return Err(Failure::BadRequest(format!(
                "with auto_rebuild, auto_rebuild_grace_period ({}) must be shorter than expiry ({})",
                self.auto_rebuild_grace_period, self.expiry
            )));
        }
        if self.cross_cluster_revocation || self.unified_crl || self.unified_crl_on_existing_paths {
            return Err(Failure::bad(
                "Cross-cluster revocation and unified CRLs are not available: replication between clusters is not supported",
            ));
        }
        if self.enable_delta && !self.auto_rebuild {
            return Err(Failure::bad(
                "enable_delta needs auto_rebuild: without it, every revocation rebuilds the complete CRL",
            ));
        }
        Ok(())
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_can_be_called_is_an_address() {
        for (text, is_one) in [
            ("http://x", true),
            ("ldap://x/y?z", true),
            ("foo", false),
            ("://x", false),
            ("http://", false),
            ("http://x y", false),
            ("1http://x", false),
        ] {
            assert_eq!(is_url(text), is_one, "{text}");
        }
    }
}
