//! Unauthenticated clients for testing a node's listeners: idle connections and TLS handshakes that
//! must be rejected.

use std::{
    collections::VecDeque,
    io::Read,
    net::{SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme, StreamOwned,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::CryptoProvider,
    version::{TLS12, TLS13},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject};

use crate::tls::Tls;

/// How long to wait for the server to accept a connection or reject a handshake.
const PATIENCE: Duration = Duration::from_secs(3);

/// Keeps opening idle connections to a port until it is dropped.
pub struct Flood {
    stop: Arc<AtomicBool>,
    connections: Arc<AtomicUsize>,
}

impl Flood {
    /// Opens a new connection every `interval`. The most recent 400 stay open.
    #[must_use]
    pub fn of(addr: SocketAddr, interval: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let connections = Arc::new(AtomicUsize::new(0));
        let flood = Self {
            stop: Arc::clone(&stop),
            connections: Arc::clone(&connections),
        };
        thread::spawn(move || {
            let mut silent = VecDeque::new();
            while !stop.load(Ordering::Relaxed) {
                if let Ok(connection) = TcpStream::connect_timeout(&addr, PATIENCE) {
                    silent.push_back(connection);
                    connections.fetch_add(1, Ordering::Relaxed);
                }
                silent.drain(..silent.len().saturating_sub(400));
                thread::sleep(interval);
            }
        });
        flood
    }

    /// How many connections it has opened so far.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// The parameters of a TLS handshake attempt.
pub struct Knock<'a> {
    /// Whether to offer only TLS 1.2. Otherwise only TLS 1.3 is offered.
    pub tls12: bool,
    /// The ALPN protocol to request, if any.
    pub alpn: Option<&'a str>,
    /// The client certificate to present, from a CA that the cluster port does not trust.
    pub certificate: Option<&'a Tls>,
}

impl Knock<'_> {
    /// Performs a TLS handshake without verifying the server's certificate, and waits for a byte.
    ///
    /// # Errors
    /// The error with which the server rejected the connection. A connection that stays open and
    /// idle is `Ok`.
    pub fn at(&self, addr: SocketAddr) -> Result<(), String> {
        let tcp = TcpStream::connect_timeout(&addr, PATIENCE).map_err(|e| e.to_string())?;
        tcp.set_read_timeout(Some(PATIENCE))
            .map_err(|e| e.to_string())?;
        let name = ServerName::try_from("localhost").expect("a name");
        let tls = ClientConnection::new(Arc::new(self.config()), name).expect("a client");
        let mut stream = StreamOwned::new(tls, tcp);
        let mut byte = [0];
        match stream.read(&mut byte) {
            Ok(0) => Err("closed".to_owned()),
            Ok(_) => Ok(()),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    fn config(&self) -> ClientConfig {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let versions: &[_] = if self.tls12 { &[&TLS12] } else { &[&TLS13] };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(versions)
            .expect("versions of the provider")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(TrustsAnybody(provider)));

        let mut config = match self.certificate {
            None => builder.with_no_client_auth(),
            Some(tls) => {
                let chain = CertificateDer::from_pem_file(&tls.cert_file).expect("our certificate");
                let key = PrivateKeyDer::from_pem_file(&tls.key_file).expect("our key");
                builder
                    .with_client_auth_cert(vec![chain], key)
                    .expect("our certificate")
            }
        };

        config.alpn_protocols = self
            .alpn
            .iter()
            .map(|alpn| alpn.as_bytes().to_vec())
            .collect();
        config
    }
}

/// Accepts any server certificate. Used only to observe what the server rejects.
#[derive(Debug)]
struct TrustsAnybody(Arc<CryptoProvider>);

impl ServerCertVerifier for TrustsAnybody {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
