//! Certificates of the cluster port. The cluster CA is generated at initialization and stored in
//! the keyring. Each node issues its own certificate from it at startup, in memory only.
//!
//! The CAs in the decrypted keyring, the node's Raft ID and the cluster ID yield rustls
//! configurations for mutual TLS 1.3, which follow changes to the keyring's CAs
//! ([`NodeTlsIdentity::reload_trusted_cas`]).
//!
//! Invariants
//! - No private key of the cluster port is ever on disk outside the keyring.
//! - Node N's certificate names exactly `n<N>.<cluster id in hex>.strongroom`. Peers verify that
//!   name, so they reject a node of another cluster or with another ID.
//! - Certificates deliberately do not expire in practice (they are valid until 4096): trust comes
//!   from holding the CA's key, which needs the seal, and from membership, and an expiry would
//!   eventually cause an outage. A node replaces its certificate at each unseal and at each step of
//!   a CA rotation.

use std::{fmt, sync::Arc};

use arc_swap::ArcSwap;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, date_time_ymd,
};
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig,
    SignatureScheme,
    client::{
        ResolvesClientCert, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    server::{
        ClientHello, ResolvesServerCert, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use sha2::{Digest as _, Sha256};
use strongroom_raft::RaftId;
use strongroom_seal::keyring::Keyring;
use zeroize::Zeroizing;

use super::cluster_ciphers;

/// The type of all keys of the cluster port. Every release reads a stored CA key as this type.
pub(crate) static KEY_ALGORITHM: &rcgen::SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;

/// A newly generated cluster CA.
pub(crate) struct ClusterCa {
    /// Self-signed certificate, DER.
    pub(crate) certificate: Vec<u8>,
    /// PKCS#8 private key, DER.
    pub(crate) key: Zeroizing<Vec<u8>>,
}

/// Why certificates could not be generated or used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterTlsError {
    #[error("generating a cluster certificate failed")]
    Generate(#[from] rcgen::Error),
    #[error("the cluster CA in the keyring is not usable")]
    Ca(#[source] rustls::Error),
    #[error("the cluster CA in the keyring cannot verify peers")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    #[error("cluster_cipher_suites allows no usable suite")]
    CipherSuites(#[source] rustls::Error),
}

/// Server and client side of the cluster port.
pub(crate) struct ClusterTls {
    /// For incoming connections; requires and verifies the peer's certificate.
    pub(crate) server: Arc<ServerConfig>,
    /// For outgoing connections; the caller sets the ALPN name.
    pub(crate) client: Arc<ClientConfig>,
    /// The certificate and the trusted CAs that both configurations use.
    pub(crate) identity: Arc<NodeTlsIdentity>,
}

/// A node's certificate and trusted CAs. A replacement applies to all later handshakes.
pub(crate) struct NodeTlsIdentity {
    name: String,
    current: ArcSwap<ClusterTlsMaterial>,
}

/// The CAs that a node trusts.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TrustedCaState {
    /// Digest of all trusted CAs. Members compare it to learn whether they are at the same step of
    /// a rotation.
    pub(crate) digest: String,
    /// Whether a CA rotation is in progress.
    pub(crate) is_rotating: bool,
}

struct ClusterTlsMaterial {
    /// Digest of all trusted CAs, the signing CA first.
    ca_digest: String,
    /// Whether more than one CA is trusted.
    is_rotating: bool,
    certified_key: Arc<CertifiedKey>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    server_verifier: Arc<WebPkiServerVerifier>,
}

/// Generates the CA of a new cluster (ECDSA P-256).
pub(crate) fn generate_ca(cluster_id: &[u8; 16]) -> Result<ClusterCa, ClusterTlsError> {
    generate_named_ca(&format!("strongroom cluster {}", hex::encode(cluster_id)))
}

/// Generates a CA with this common name.
pub(crate) fn generate_named_ca(name: &str) -> Result<ClusterCa, ClusterTlsError> {
    let key = KeyPair::generate_for(KEY_ALGORITHM)?;
    let mut params = base_params(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params.self_signed(&key)?;
    Ok(ClusterCa {
        certificate: certificate.der().to_vec(),
        key: Zeroizing::new(key.serialize_der()),
    })
}

/// Issues this node's certificate and builds both TLS configurations. The server accepts the
/// protocols in `alpn`.
pub(crate) fn node_tls(
    keyring: &Keyring,
    cluster_id: &[u8; 16],
    raft_id: RaftId,
    alpn: &[&str],
) -> Result<ClusterTls, ClusterTlsError> {
    let name = node_dns_name(cluster_id, raft_id);
    let identity = Arc::new(NodeTlsIdentity {
        current: ArcSwap::from_pointee(ClusterTlsMaterial::new(keyring, &name)?),
        name,
    });

    let mut server = cluster_ciphers::server_builder()
        .map_err(ClusterTlsError::CipherSuites)?
        .with_client_cert_verifier(Arc::clone(&identity) as Arc<dyn ClientCertVerifier>)
        .with_cert_resolver(Arc::clone(&identity) as Arc<dyn ResolvesServerCert>);
    server.alpn_protocols = alpn.iter().map(|a| a.as_bytes().to_vec()).collect();

    // `dangerous` is only needed to install the verifier: `identity` delegates to rustls' own.
    let client = cluster_ciphers::client_builder()
        .map_err(ClusterTlsError::CipherSuites)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(&identity) as Arc<dyn ServerCertVerifier>)
        .with_client_cert_resolver(Arc::clone(&identity) as Arc<dyn ResolvesClientCert>);

    Ok(ClusterTls {
        server: Arc::new(server),
        client: Arc::new(client),
        identity,
    })
}

impl ClusterTlsMaterial {
    fn new(keyring: &Keyring, name: &str) -> Result<Self, ClusterTlsError> {
        let mut roots = RootCertStore::empty();
        let mut digest = Sha256::new();
        let trusted = keyring.trusted_cas();
        for ca in &trusted {
            digest.update(Sha256::digest(ca));
            let der = CertificateDer::from(ca.to_vec());
            roots.add(der).map_err(ClusterTlsError::Ca)?;
        }
        let roots = Arc::new(roots);
        Ok(Self {
            ca_digest: hex::encode(digest.finalize()),
            is_rotating: trusted.len() > 1,
            certified_key: Arc::new(generate_node_certificate(keyring, name)?),
            client_verifier: WebPkiClientVerifier::builder_with_provider(
                Arc::clone(&roots),
                cluster_ciphers::provider(),
            )
            .build()?,
            server_verifier: WebPkiServerVerifier::builder_with_provider(
                roots,
                cluster_ciphers::provider(),
            )
            .build()?,
        })
    }
}

/// Generates a key, and issues a certificate for that key and `name` from the cluster CA.
fn generate_node_certificate(
    keyring: &Keyring,
    name: &str,
) -> Result<CertifiedKey, ClusterTlsError> {
    let key_pair = KeyPair::generate_for(KEY_ALGORITHM)?;
    let purposes = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let ca = (keyring.ca_certificate(), keyring.ca_key());
    let chain = vec![issue_certificate(ca, name, purposes, &key_pair)?];
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key_pair.serialize_der()));
    let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key);
    Ok(CertifiedKey::new(chain, key.map_err(ClusterTlsError::Ca)?))
}

/// Issues a certificate for the DNS name `name`. `ca` is the CA's certificate and its PKCS#8 key,
/// both DER.
pub(crate) fn issue_certificate(
    ca: (&[u8], &[u8]),
    name: &str,
    purposes: Vec<ExtendedKeyUsagePurpose>,
    subject: &impl PublicKeyData,
) -> Result<CertificateDer<'static>, ClusterTlsError> {
    let (ca_certificate, ca_key) = ca;
    let ca_pair =
        KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(ca_key), KEY_ALGORITHM)?;
    let issuer = Issuer::from_ca_cert_der(&CertificateDer::from(ca_certificate), ca_pair)?;
    let mut params = base_params(name);
    params.subject_alt_names = vec![SanType::DnsName(name.to_owned().try_into()?)];
    params.extended_key_usages = purposes;
    Ok(params.signed_by(subject, &issuer)?.der().clone())
}

impl NodeTlsIdentity {
    /// Switches to the CAs of `keyring` if they have changed. Open connections are not affected.
    pub(crate) fn reload_trusted_cas(&self, keyring: &Keyring) -> Result<(), ClusterTlsError> {
        let material = ClusterTlsMaterial::new(keyring, &self.name)?;
        if material.ca_digest != self.current.load().ca_digest {
            self.current.store(Arc::new(material));
            tracing::info!("updated the set of trusted cluster CAs");
        }
        Ok(())
    }

    pub(crate) fn ca_state(&self) -> TrustedCaState {
        let current = self.current.load();
        TrustedCaState {
            digest: current.ca_digest.clone(),
            is_rotating: current.is_rotating,
        }
    }
}

impl fmt::Debug for NodeTlsIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeIdentity")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl ResolvesServerCert for NodeTlsIdentity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.load().certified_key))
    }
}

impl ResolvesClientCert for NodeTlsIdentity {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.load().certified_key))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for NodeTlsIdentity {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // A node has only one certificate, so it needs no hint to choose.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let current = self.current.load();
        current
            .client_verifier
            .verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let current = self.current.load();
        current
            .client_verifier
            .verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let current = self.current.load();
        current
            .client_verifier
            .verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current
            .load()
            .client_verifier
            .supported_verify_schemes()
    }
}

impl ServerCertVerifier for NodeTlsIdentity {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let current = self.current.load();
        current.server_verifier.verify_server_cert(
            end_entity,
            intermediates,
            name,
            ocsp_response,
            now,
        )
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let current = self.current.load();
        current
            .server_verifier
            .verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let current = self.current.load();
        current
            .server_verifier
            .verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current
            .load()
            .server_verifier
            .supported_verify_schemes()
    }
}

/// The only DNS name in the certificate of node `raft_id`.
pub(crate) fn node_dns_name(cluster_id: &[u8; 16], raft_id: RaftId) -> String {
    format!("n{raft_id}.{}.strongroom", hex::encode(cluster_id))
}

fn base_params(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = date_time_ymd(1975, 1, 1);
    params.not_after = date_time_ymd(4096, 1, 1);
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: [u8; 16] = [7; 16];

    fn keyring() -> Keyring {
        let ca = generate_ca(&ID).unwrap();
        Keyring::generate(0, &ca.certificate, &ca.key).unwrap()
    }

    /// Whether `client` and `server` complete a TLS handshake, which must be post-quantum.
    fn handshake_succeeds(client: &ClusterTls, server: &ClusterTls) -> bool {
        let name = node_dns_name(&ID, RaftId(2)).try_into().unwrap();
        let client = Arc::clone(&client.client);
        let mut client = rustls::ClientConnection::new(client, name).unwrap();
        let mut server = rustls::ServerConnection::new(Arc::clone(&server.server)).unwrap();
        while client.is_handshaking() || server.is_handshaking() {
            let mut to_server = Vec::new();
            let mut to_client = Vec::new();
            client.write_tls(&mut to_server).unwrap();
            server.read_tls(&mut to_server.as_slice()).unwrap();
            if server.process_new_packets().is_err() {
                return false;
            }
            server.write_tls(&mut to_client).unwrap();
            client.read_tls(&mut to_client.as_slice()).unwrap();
            if client.process_new_packets().is_err() {
                return false;
            }
        }
        let group = client.negotiated_key_exchange_group().unwrap();
        assert_eq!(group.name(), rustls::NamedGroup::X25519MLKEM768);
        true
    }

    #[test]
    fn nodes_authenticate_each_other_at_every_step_of_a_ca_rotation() {
        let mut keyring = keyring();
        let one = node_tls(&keyring, &ID, RaftId(1), &["x/1"]).unwrap();
        let other = node_tls(&keyring, &ID, RaftId(2), &["x/1"]).unwrap();
        assert_eq!(one.server.alpn_protocols, vec![b"x/1".to_vec()]);
        assert!(handshake_succeeds(&one, &other));
        let before = one.identity.ca_state().digest;
        let new = generate_ca(&ID).unwrap();
        keyring.prepare_ca(&new.certificate, &new.key);
        for is_rotating in [true, true, false] {
            // One node is a step ahead of the other.
            one.identity.reload_trusted_cas(&keyring).unwrap();
            assert!(handshake_succeeds(&one, &other));
            other.identity.reload_trusted_cas(&keyring).unwrap();
            assert!(handshake_succeeds(&one, &other));
            assert_eq!(one.identity.ca_state(), other.identity.ca_state());
            assert_eq!(one.identity.ca_state().is_rotating, is_rotating);
            keyring.advance_ca();
        }
        assert_ne!(one.identity.ca_state().digest, before);
        let foreign = node_tls(&super::tests::keyring(), &ID, RaftId(1), &["x/1"]).unwrap();
        assert!(!handshake_succeeds(&foreign, &other) && !handshake_succeeds(&other, &foreign));
    }

    #[test]
    fn a_damaged_ca_is_an_error_not_a_panic() {
        let ca = generate_ca(&ID).unwrap();
        for (cert, key) in [
            (&b""[..], &ca.key[..]),
            (&ca.certificate[..], &b"junk"[..]),
            (&ca.certificate[..20], &ca.key[..]),
        ] {
            let keyring = Keyring::generate(0, cert, key).unwrap();
            assert!(node_tls(&keyring, &ID, RaftId(3), &["x/1"]).is_err());
        }
    }
}
