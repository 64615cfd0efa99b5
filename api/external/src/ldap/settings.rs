//! How to reach a directory: the settings that the auth method and the engine have in common.

use std::{fmt::Display, sync::Arc};

use rustls::{
    ClientConfig,
    client::danger::ServerCertVerifier,
    crypto::aws_lc_rs,
    sign::SingleCertAndKey,
    version::{TLS12, TLS13},
};
use strongroom_kit::{
    Failure, Seconds, Secret, pem,
    remote::ServerTrust,
    tls::{self, ServerVerificationMode, ServerVerifier},
};
use url::Url;

/// The values of `tls_min_version` and `tls_max_version`.
pub const TLS_VERSIONS: [&str; 4] = ["tls10", "tls11", "tls12", "tls13"];
/// The default of `userfilter`.
pub const DEFAULT_USER_FILTER: &str = "({{.UserAttr}}={{.Username}})";
/// The default of `groupfilter`.
pub const DEFAULT_GROUP_FILTER: &str =
    "(|(memberUid={{.Username}})(member={{.UserDN}})(uniqueMember={{.UserDN}}))";

/// The servers of a directory, and the TLS settings for them.
pub struct LdapConnectionSettings {
    /// Comma-separated URLs, which are tried in order.
    pub url: String,
    /// Upgrades `ldap://` connections to TLS.
    pub starttls: bool,
    /// Accepts any server certificate.
    pub insecure_tls: bool,
    /// CA certificates in PEM. Empty uses the system's.
    pub certificate: String,
    /// The client certificate in PEM, or empty.
    pub client_tls_cert: String,
    /// Its private key in PEM.
    pub client_tls_key: Option<Secret>,
    /// One of [`TLS_VERSIONS`].
    pub tls_min_version: String,
    /// One of [`TLS_VERSIONS`].
    pub tls_max_version: String,
    /// The time limit for connecting to one server.
    pub connection_timeout: Seconds,
    /// The time limit for one request.
    pub request_timeout: Seconds,
}

/// Copies the [`LdapConnectionSettings`] from a configuration that has fields of the same names.
/// A configuration cannot embed them, because stored records must not use `serde(flatten)`.
#[macro_export]
macro_rules! ldap_connection_settings {
    ($config:ident) => {
        $crate::ldap::LdapConnectionSettings {
            url: $config.url.clone(),
            starttls: $config.starttls,
            insecure_tls: $config.insecure_tls,
            certificate: $config.certificate.clone(),
            client_tls_cert: $config.client_tls_cert.clone(),
            client_tls_key: $config.client_tls_key.clone(),
            tls_min_version: $config.tls_min_version.clone(),
            tls_max_version: $config.tls_max_version.clone(),
            connection_timeout: $config.connection_timeout,
            request_timeout: $config.request_timeout,
        }
    };
}

impl LdapConnectionSettings {
    /// A warning for the operator who writes these settings.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        self.insecure_tls
            .then(|| "insecure_tls is set: the directory's certificate is not verified".to_owned())
    }

    /// Validates the settings without connecting.
    pub fn validate(&self) -> Result<(), Failure> {
        let min = self.tls_min_version.as_str();
        let max = self.tls_max_version.as_str();
        for (is_valid, problem) in [
            (TLS_VERSIONS.contains(&min), "invalid 'tls_min_version'"),
            (TLS_VERSIONS.contains(&max), "invalid 'tls_max_version'"),
            (
                min <= max,
                "tls_max_version must not be below tls_min_version",
            ),
            (
                self.client_tls_cert.is_empty() == self.client_tls_key.is_none(),
                "both client_tls_cert and client_tls_key must be set",
            ),
        ] {
            if !is_valid {
                return Err(Failure::bad_request(problem));
            }
        }

        self.urls()?;
        if !self.certificate.is_empty() {
            ServerTrust::from_ca_pem(&self.certificate)
                .check()
                .map_err(invalid_certificate)?;
        }
        if !self.certificate.is_empty() || self.client_tls_key.is_some() {
            self.tls_config()?;
        }
        Ok(())
    }

    /// Parses `url`.
    pub fn urls(&self) -> Result<Vec<Url>, Failure> {
        let is_ldap = |url: &Url| matches!(url.scheme(), "ldap" | "ldaps") && url.has_host();
        let urls = self.url.split(',');
        let urls: Option<_> = urls
            .map(|url| Url::parse(url.trim()).ok().filter(is_ldap))
            .collect();
        urls.ok_or_else(|| Failure::bad_request("'url' must be ldaps:// or ldap:// URLs"))
    }

    fn verifier(&self) -> Result<Arc<dyn ServerCertVerifier>, Failure> {
        if !self.insecure_tls {
            return ServerTrust::from_ca_pem(&self.certificate)
                .verifier()
                .map_err(invalid_certificate);
        }
        let verifier = ServerVerifier::new(ServerVerificationMode::None, Vec::new());
        Ok(Arc::new(verifier.map_err(invalid_certificate)?))
    }

    pub(super) fn tls_config(&self) -> Result<ClientConfig, Failure> {
        let allowed = self.tls_min_version.as_str()..=self.tls_max_version.as_str();
        let versions = [("tls12", &TLS12), ("tls13", &TLS13)].into_iter();
        let versions: Vec<_> = versions
            .filter_map(|(name, version)| allowed.contains(&name).then_some(version))
            .collect();
        let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(&versions)
            .map_err(|_| Failure::bad_request("'tls_max_version' must be at least tls12"))?
            .dangerous()
            .with_custom_certificate_verifier(self.verifier()?);

        let Some(key) = &self.client_tls_key else {
            return Ok(builder.with_no_client_auth());
        };
        let chain = pem::certificates(&self.client_tls_cert).map_err(invalid_key_pair)?;
        let key = pem::private_key(key.reveal()).map_err(invalid_key_pair)?;
        let identity = tls::identity(chain, key).map_err(invalid_key_pair)?;
        Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))))
    }
}

fn invalid_certificate(error: impl Display) -> Failure {
    Failure::BadRequest(format!("invalid 'certificate': {error}"))
}

fn invalid_key_pair(error: impl Display) -> Failure {
    Failure::BadRequest(format!("failed to parse client X509 key pair: {error}"))
}
