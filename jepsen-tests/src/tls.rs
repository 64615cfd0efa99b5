//! The certificates of a test cluster: its own CA, and one server certificate that all listeners on
//! this machine share.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::json;

use crate::launcher;

/// The certificate files, and a client configuration that trusts them.
#[derive(Clone, Debug)]
pub struct Tls {
    /// Certificate of the CA, PEM.
    pub ca_file: PathBuf,
    /// Server certificate for 127.0.0.1 and localhost, PEM.
    pub cert_file: PathBuf,
    /// The server's private key, PKCS#8 PEM.
    pub key_file: PathBuf,
    /// Certificate and key in one file, as HAProxy requires.
    pub both_file: PathBuf,
    /// A client configuration that trusts only the CA.
    pub client: Arc<ClientConfig>,
}

impl Tls {
    /// Generates a CA and a server certificate in `dir`, for this machine and for `addresses`.
    #[must_use]
    pub fn make(dir: &Path, addresses: &[IpAddr]) -> Self {
        let arguments = json!({"directory": dir, "addresses": addresses});
        launcher::call("certificates", &arguments);

        let ca_file = dir.join("ca.pem");
        let ca = CertificateDer::from_pem_file(&ca_file).expect("the CA's certificate");
        let mut roots = RootCertStore::empty();
        roots.add(ca).expect("our own CA");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("protocol versions of the provider")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Self {
            ca_file,
            cert_file: dir.join("server.pem"),
            key_file: dir.join("server-key.pem"),
            both_file: dir.join("lb.pem"),
            client: Arc::new(client),
        }
    }

    /// The directory of the files.
    pub(crate) fn dir(&self) -> &Path {
        self.ca_file.parent().expect("a directory")
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use rustls::client::{WebPkiServerVerifier, danger::ServerCertVerifier as _};
    use rustls_pki_types::UnixTime;

    use super::*;

    #[test]
    #[ignore = "needs Python"]
    fn a_node_with_a_shifted_clock_accepts_the_certificate_for_every_address() {
        let dir = tempfile::tempdir().unwrap();
        let tls = Tls::make(dir.path(), &[[192, 0, 2, 1].into()]);
        let read = |file| CertificateDer::from_pem_file(file).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(read(&tls.ca_file)).unwrap();
        let provider = Arc::clone(tls.client.crypto_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider);
        let (verifier, cert) = (verifier.build().unwrap(), read(&tls.cert_file));

        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
        // The largest shift of `suite/preload.c` in a run in which nodes join.
        let shift = Duration::from_secs(128 * 60);
        for time in [now - shift, now + shift].map(UnixTime::since_unix_epoch) {
            for name in ["localhost", "127.0.0.1", "192.0.2.1"] {
                let name = name.try_into().unwrap();
                let verified = verifier.verify_server_cert(&cert, &[], &name, &[], time);
                verified.unwrap();
            }
        }
    }
}
