//! Selects the cipher suites and key exchange groups of a listener by their names in Go.
//!
//! The selection only narrows what the build supports, so it cannot lead out of FIPS mode.

use rustls::{
    SupportedCipherSuite,
    crypto::{SupportedKxGroup, aws_lc_rs},
};

use super::TlsVersion;

pub(super) fn version_of(suite: SupportedCipherSuite) -> TlsVersion {
    match suite {
        SupportedCipherSuite::Tls12(_) => TlsVersion::Tls12,
        SupportedCipherSuite::Tls13(_) => TlsVersion::Tls13,
    }
}

/// rustls begins the names of TLS 1.3 suites with `TLS13_`.
fn standard_name(suite: &str) -> String {
    suite.to_ascii_uppercase().replace("TLS13_", "TLS_")
}

/// Returns `None` if this build does not support the suite.
pub(super) fn find_cipher_suite(name: &str) -> Option<SupportedCipherSuite> {
    let mut name = standard_name(name);
    // Go's older names of the ChaCha20 suites omit the hash.
    if name.ends_with("_POLY1305") {
        name.push_str("_SHA256");
    }
    let mut suites = aws_lc_rs::DEFAULT_CIPHER_SUITES.iter().copied();
    suites.find(|suite| {
        let rustls_name = suite.suite().as_str();
        rustls_name.is_some_and(|rustls_name| standard_name(rustls_name) == name)
    })
}

/// Returns the supported suites among `names`, in that order. Vault applies the list only to
/// TLS 1.2, so a list that names no suite of TLS 1.3 leaves that version unrestricted.
pub(super) fn select_cipher_suites(names: &[&str]) -> Vec<SupportedCipherSuite> {
    let restricts_tls13 = names.iter().any(|name| {
        let name = standard_name(name);
        name.starts_with("TLS_AES_") || name.starts_with("TLS_CHACHA20_")
    });
    let defaults = aws_lc_rs::DEFAULT_CIPHER_SUITES.iter().copied();
    let unrestricted = defaults.filter(|suite| match version_of(*suite) {
        TlsVersion::Tls12 => names.is_empty(),
        TlsVersion::Tls13 => !restricts_tls13,
    });
    let named = names.iter().copied().filter_map(find_cipher_suite);
    unrestricted.chain(named).collect()
}

/// Returns `None` if this build does not support the group.
pub(super) fn find_key_exchange(name: &str) -> Option<&'static dyn SupportedKxGroup> {
    let name = name.to_ascii_lowercase();
    let name = match name.as_str() {
        "curvep256" | "p-256" | "p256" => "secp256r1",
        "curvep384" | "p-384" | "p384" => "secp384r1",
        other => other,
    };
    aws_lc_rs::ALL_KX_GROUPS.iter().copied().find(|group| {
        let rustls_name = group.name().as_str();
        rustls_name.is_some_and(|rustls_name| rustls_name.eq_ignore_ascii_case(name))
            && (group.fips() || !strongroom_kit::fips::ENABLED)
    })
}
