//! The TLS version and cipher suites of all connections to and from a cluster port.

use std::sync::{Arc, OnceLock};

use rustls::{
    ClientConfig, ConfigBuilder, ServerConfig, SupportedCipherSuite, WantsVerifier,
    crypto::{CryptoProvider, aws_lc_rs},
    version::TLS13,
};

static ALLOWED_SUITES: OnceLock<Vec<SupportedCipherSuite>> = OnceLock::new();

/// Applies `cluster_cipher_suites`, once per process. An empty list allows all suites.
pub(crate) fn restrict(suites: &[SupportedCipherSuite]) {
    if !suites.is_empty() {
        ALLOWED_SUITES.get_or_init(|| suites.to_vec());
    }
}

pub(crate) fn server_builder() -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, rustls::Error>
{
    ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])
}

pub(crate) fn client_builder() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, rustls::Error>
{
    ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    let installed = CryptoProvider::get_default().map(|provider| CryptoProvider::clone(provider));
    let mut provider = installed.unwrap_or_else(aws_lc_rs::default_provider);
    if let Some(allowed) = ALLOWED_SUITES.get() {
        provider
            .cipher_suites
            .retain(|suite| allowed.contains(suite));
    }
    Arc::new(provider)
}
