//! The stored settings of a mount: its URLs, and its CRL and OCSP configuration.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, StoredRecord, duration};

use crate::name_syntax::is_scheme;

/// AIA, CRL and OCSP URLs for issued certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct PkiUrlsConfig {
    /// URLs of the issuer's certificate, for the Authority Information Access (AIA) extension of
    /// issued certificates.
    pub(crate) issuing_certificates: Vec<String>,
    /// URLs of the CRL, for the CRL Distribution Points extension of issued certificates.
    pub(crate) crl_distribution_points: Vec<String>,
    /// URLs of the delta CRL, for the Freshest CRL extension.
    pub(crate) delta_crl_distribution_points: Vec<String>,
    /// URLs of OCSP responders, for the Authority Information Access (AIA) extension of issued
    /// certificates.
    pub(crate) ocsp_servers: Vec<String>,
    /// Expands `{{issuer_id}}`, `{{cluster_path}}` and `{{cluster_aia_path}}` in the AIA, CRL and
    /// OCSP URLs.
    pub(crate) enable_templating: bool,
}

impl StoredRecord for PkiUrlsConfig {
    const FOLDER: &str = "config/urls";
}

impl PkiUrlsConfig {
    /// Each list of URLs, with the name of its field.
    pub(crate) fn lists_mut(&mut self) -> [(&'static str, &mut Vec<String>); 4] {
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

    pub(crate) fn is_empty(&self) -> bool {
        self.issuing_certificates.is_empty()
            && self.crl_distribution_points.is_empty()
            && self.delta_crl_distribution_points.is_empty()
            && self.ocsp_servers.is_empty()
    }

    /// Whether all URLs are ASCII, as a certificate requires.
    pub(crate) fn is_ascii(&mut self) -> bool {
        let lists = self.lists_mut();
        lists
            .iter()
            .all(|(_, urls)| urls.iter().all(|url| url.is_ascii()))
    }

    /// Rejects invalid URLs with Vault's error message. Templates are checked when they are
    /// expanded.
    pub(crate) fn validate(&mut self) -> Result<(), Failure> {
        let is_template = self.enable_templating;
        for (field, urls) in self.lists_mut() {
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

/// Whether `text` has the form `scheme://…` and is printable ASCII without spaces.
pub(crate) fn is_url(text: &str) -> bool {
    text.split_once("://")
        .is_some_and(|(scheme, rest)| is_scheme(scheme) && !rest.is_empty())
        && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// External URLs of this mount. Vault calls them `config/cluster`; they do not concern Raft.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct PkiClusterConfig {
    /// External URL of this mount, such as `https://vault.example.com/v1/pki`. Required for ACME,
    /// and the value of `{{cluster_path}}` in URL templates.
    pub(crate) path: String,
    /// URL of this mount for downloading certificates and CRLs, which may use plain HTTP. The value
    /// of `{{cluster_aia_path}}` in URL templates.
    pub(crate) aia_path: String,
}

impl StoredRecord for PkiClusterConfig {
    const FOLDER: &str = "config/cluster";
}

/// CRL and OCSP configuration.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct CrlConfig {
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
    /// Enables delta CRLs, which list every revocation since the last complete CRL. Requires
    /// `auto_rebuild`.
    pub(crate) enable_delta: bool,
    /// Accepted for compatibility with Vault. Has no effect: delta CRLs are built on request.
    #[schemars(extend("format" = "duration"))]
    pub(crate) delta_rebuild_interval: String,
    /// Allows expired certificates to be revoked.
    pub(crate) allow_expired_cert_revocation: bool,
    /// Maximum number of entries in a CRL. A larger CRL is not built, and fetching it fails. -1
    /// means no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("default" = -1))]
    pub(crate) max_crl_entries: Option<i64>,
    /// Must be false: cross-cluster revocation is not supported.
    cross_cluster_revocation: bool,
    /// Must be false: unified CRLs are not supported.
    unified_crl: bool,
    /// Must be false: unified CRLs are not supported.
    unified_crl_on_existing_paths: bool,
}

impl StoredRecord for CrlConfig {
    const FOLDER: &str = "config/crl";
}

impl Default for CrlConfig {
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

/// Converts a duration to seconds. The text was validated when it was stored.
pub(crate) fn duration_secs(text: &str) -> u64 {
    duration::parse(text).unwrap_or_default()
}

impl CrlConfig {
    pub(crate) async fn load(cx: Cx<'_>) -> Result<Self, Failure> {
        Ok(cx.store.get("").await?.unwrap_or_default())
    }

    /// `max_crl_entries`, if it is a limit.
    pub(crate) fn max_entries(&self) -> Option<usize> {
        usize::try_from(self.max_crl_entries?).ok()
    }

    /// Fails if a CRL may not have this many entries.
    pub(crate) fn check_entry_count(&self, entry_count: usize) -> Result<(), Failure> {
        match self.max_entries().filter(|limit| entry_count > *limit) {
            Some(limit) => Err(Failure::Refused(format!(
                "revocation list size ({entry_count}) exceeds configured maximum ({limit}); raise \
                 max_crl_entries in config/crl, or run tidy"
            ))),
            None => Ok(()),
        }
    }

    /// The settings as a response shows them: an unset `max_crl_entries` becomes -1.
    pub(crate) fn with_response_defaults(mut self) -> Self {
        self.max_crl_entries.get_or_insert(-1);
        self
    }

    /// Rejects invalid settings with Vault's error messages.
    pub(crate) fn validate(&self, feature_level: u32) -> Result<(), Failure> {
        for (field, text) in [
            ("expiry", &self.expiry),
            ("ocsp_expiry", &self.ocsp_expiry),
            ("auto_rebuild_grace_period", &self.auto_rebuild_grace_period),
            ("delta_rebuild_interval", &self.delta_rebuild_interval),
        ] {
            if duration::parse(text).is_none() {
                return Err(Failure::BadRequest(format!(
                    "given {field} could not be decoded: time: invalid duration {text:?}"
                )));
            }
            duration::require_level(field, text, feature_level)?;
        }

        if duration_secs(&self.expiry) == 0 {
            return Err(Failure::bad_request("expiry must be greater than 0"));
        }
        if self.auto_rebuild
            && duration_secs(&self.auto_rebuild_grace_period) >= duration_secs(&self.expiry)
        {
            return Err(Failure::BadRequest(format!(
                "with auto_rebuild, auto_rebuild_grace_period ({}) must be shorter than expiry \
                 ({})",
                self.auto_rebuild_grace_period, self.expiry
            )));
        }

        if self.cross_cluster_revocation || self.unified_crl || self.unified_crl_on_existing_paths {
            return Err(Failure::bad_request(
                "Cross-cluster revocation and unified CRLs are not available: replication between \
                 clusters is not supported",
            ));
        }
        if self.enable_delta && !self.auto_rebuild {
            return Err(Failure::bad_request(
                "enable_delta needs auto_rebuild: without it, every revocation rebuilds the \
                 complete CRL",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_validated() {
        for (text, is_valid) in [
            ("http://x", true),
            ("ldap://x/y?z", true),
            ("foo", false),
            ("://x", false),
            ("http://", false),
            ("http://x y", false),
            ("1http://x", false),
        ] {
            assert_eq!(is_url(text), is_valid, "{text}");
        }
    }
}
