//! Parses `cluster_cipher_suites`.

use rustls::SupportedCipherSuite;

use super::{
    listener_algorithms::find_cipher_suite,
    report::ConfigReport,
    section::ConfigSection,
    setting::{Setting, settings},
};

settings! {
    table:
    /// TLS 1.3 cipher suites of the cluster port and of DR replication, separated by commas:
    /// `TLS_AES_128_GCM_SHA256`, `TLS_AES_256_GCM_SHA384`, `TLS_CHACHA20_POLY1305_SHA256`. All
    /// nodes need one in common. Suites of TLS 1.2 have no effect
    CLUSTER_CIPHER_SUITES = Setting::with_default_text("cluster_cipher_suites", "all");
}

/// Returns the allowed suites, or none if the setting does not restrict TLS 1.3.
pub(super) fn take_cipher_suites(
    top: &mut ConfigSection,
    report: &mut ConfigReport,
) -> Vec<SupportedCipherSuite> {
    let key = CLUSTER_CIPHER_SUITES.key;
    let mut suites = Vec::new();
    let mut unknown = Vec::new();
    for name in top.take_list(CLUSTER_CIPHER_SUITES, report) {
        if let Some(suite @ SupportedCipherSuite::Tls13(_)) = find_cipher_suite(&name.value) {
            suites.push(suite);
        } else if name.value == "tls12" || name.value.contains("_WITH_") {
            let message = "TLS 1.2 suites have no effect: the cluster port uses only TLS 1.3";
            report.add_warning(&name.origin, format!("{key}: {message}"));
        } else if name.value != "tls13" {
            unknown.push(name);
        }
    }
    for name in unknown {
        let message = format!("{key}: this build has no TLS 1.3 suite {:?}", name.value);
        if suites.is_empty() {
            report.add_error(&name.origin, message);
        } else {
            report.add_warning(&name.origin, message);
        }
    }
    suites
}
