//! The certificates and activation tokens of replication, which are issued by the primary's
//! replication CA, not by the CA for its own nodes.
//!
//! Invariants
//! - A secondary's certificate is valid only for a client, so it cannot pose as the primary.
//! - A certificate alone authorizes nothing: the primary's replication state must list it, and the
//!   secondary must present the secret that it chose at its activation.

use std::sync::Arc;

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD as BASE64, URL_SAFE_NO_PAD},
};
use rcgen::{ExtendedKeyUsagePurpose, KeyPair, PublicKeyData, SubjectPublicKeyInfo};
use rustls::{ClientConfig, RootCertStore, ServerConfig, server::WebPkiClientVerifier};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use strongroom_kit::{Secret, encoding, random};
use zeroize::Zeroizing;

use super::{
    error::{Refusal, ReplicationError, internal},
    wire::ALPN,
};
use crate::{
    keys::replication::{Authority, KnownSecondary, ReplicationState, Upstream},
    net::{cluster_ciphers, cluster_tls},
};

/// The DNS name in the certificate of every node of a primary.
pub(crate) const PRIMARY_NAME: &str = "primary.dr.strongroom";
const SECONDARY_NAME: &str = "secondary.dr.strongroom";
pub(crate) const TOKEN_PREFIX: &str = "dra.";
const SECRET_LEN: usize = 43;

/// The contents of an activation token.
#[derive(Serialize, Deserialize)]
pub(crate) struct ActivationToken {
    pub(crate) set_id: String,
    pub(crate) epoch: u64,
    /// In an encoded token, `secret` is empty: the secondary generates it at activation. The
    /// private key is empty too if the secondary has generated its own key pair.
    pub(crate) upstream: Upstream,
}

impl ActivationToken {
    pub(crate) fn encode(&self) -> Result<Zeroizing<String>, ReplicationError> {
        let json = Zeroizing::new(serde_json::to_vec(self).map_err(internal)?);
        let text = Zeroizing::new(URL_SAFE_NO_PAD.encode(&*json));
        Ok(Zeroizing::new([TOKEN_PREFIX, &text].concat()))
    }

    pub(crate) fn decode(text: &str) -> Result<Self, Refusal> {
        let text = encoding::trimmed(text).strip_prefix(TOKEN_PREFIX);
        let json = text.and_then(|text| encoding::base64_url(text).ok());
        json.and_then(|json| serde_json::from_slice(&json).ok())
            .ok_or(Refusal::InvalidToken)
    }
}

/// Hex of SHA-256.
pub(crate) fn fingerprint(bytes: impl AsRef<[u8]>) -> String {
    hex::encode(Sha256::digest(bytes))
}

pub(crate) fn generate_secret() -> Result<Secret, ReplicationError> {
    Ok(random::base62(SECRET_LEN).map_err(internal)?.into())
}

/// A new CA without secondaries.
pub(crate) fn generate_authority() -> Result<Authority, ReplicationError> {
    let ca = cluster_tls::generate_named_ca("strongroom DR replication").map_err(internal)?;
    Ok(Authority {
        ca_certificate: BASE64.encode(&ca.certificate),
        ca_key: BASE64.encode(&*ca.key).into(),
        cluster_addr: String::new(),
        secondaries: std::collections::BTreeMap::new(),
    })
}

/// A new private key and its public key, both in base64.
pub(crate) fn generate_key() -> Result<(Secret, String), ReplicationError> {
    let pair = KeyPair::generate_for(cluster_tls::KEY_ALGORITHM).map_err(internal)?;
    let private = BASE64.encode(pair.serialized_der()).into();
    Ok((private, BASE64.encode(pair.subject_public_key_info())))
}

/// A secondary's certificate for `public_key`, in base64, and its [`fingerprint`].
pub(crate) fn issue_secondary(
    authority: &Authority,
    public_key: &str,
) -> Result<(String, String), ReplicationError> {
    let der = encoding::base64(encoding::trimmed(public_key)).ok();
    let key = der.and_then(|der| SubjectPublicKeyInfo::from_der(&der).ok());
    let key = key.ok_or(Refusal::InvalidPublicKey)?;
    let certificate = issue(
        authority,
        SECONDARY_NAME,
        ExtendedKeyUsagePurpose::ClientAuth,
        &key,
    )?;
    Ok((BASE64.encode(&certificate), fingerprint(&certificate)))
}

fn issue(
    authority: &Authority,
    name: &str,
    purpose: ExtendedKeyUsagePurpose,
    subject: &impl PublicKeyData,
) -> Result<CertificateDer<'static>, ReplicationError> {
    let certificate = der(&authority.ca_certificate)?;
    let key = der(authority.ca_key.reveal())?;
    cluster_tls::issue_certificate((&certificate, &key), name, vec![purpose], subject)
        .map_err(internal)
}

fn der(text: &str) -> Result<Zeroizing<Vec<u8>>, ReplicationError> {
    encoding::base64(text).map_err(|_| ReplicationError::DamagedCredentials)
}

fn roots(ca_certificate: &str) -> Result<RootCertStore, ReplicationError> {
    let mut roots = RootCertStore::empty();
    roots
        .add(der(ca_certificate)?.to_vec().into())
        .map_err(internal)?;
    Ok(roots)
}

fn private_key(der: &[u8]) -> PrivateKeyDer<'static> {
    PrivatePkcs8KeyDer::from(der.to_vec()).into()
}

/// The primary's TLS configuration, with a certificate that exists only in memory.
pub(crate) fn server_tls(authority: &Authority) -> Result<Arc<ServerConfig>, ReplicationError> {
    let own = KeyPair::generate_for(cluster_tls::KEY_ALGORITHM).map_err(internal)?;
    let certificate = issue(
        authority,
        PRIMARY_NAME,
        ExtendedKeyUsagePurpose::ServerAuth,
        &own,
    )?;
    let roots = Arc::new(roots(&authority.ca_certificate)?);
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, cluster_ciphers::provider());
    let mut config = cluster_ciphers::server_builder()
        .map_err(internal)?
        .with_client_cert_verifier(verifier.build().map_err(internal)?)
        .with_single_cert(vec![certificate], private_key(own.serialized_der()))
        .map_err(internal)?;
    config.alpn_protocols = vec![ALPN.into()];
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// The secondary's TLS configuration. Fails if its private key does not match its certificate.
pub(crate) fn client_tls(upstream: &Upstream) -> Result<Arc<ClientConfig>, ReplicationError> {
    let chain = vec![der(&upstream.certificate)?.to_vec().into()];
    let mut config = cluster_ciphers::client_builder()
        .map_err(internal)?
        .with_root_certificates(roots(&upstream.ca_certificate)?)
        .with_client_auth_cert(chain, private_key(&der(upstream.key.reveal())?))
        .map_err(internal)?;
    config.alpn_protocols = vec![ALPN.into()];
    Ok(Arc::new(config))
}

/// The ID and the record of the secondary whose certificate has this [`fingerprint`].
pub(crate) fn known<'s>(
    state: &'s ReplicationState,
    certificate: &str,
) -> Result<(&'s str, &'s KnownSecondary), Refusal> {
    let mut all = state
        .authority
        .iter()
        .flat_map(|authority| &authority.secondaries);
    match all.find(|(_, known)| known.certificate == certificate) {
        Some((id, known)) => Ok((id, known)),
        None => Err(Refusal::Revoked),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upstream(authority: &Authority) -> Upstream {
        let (key, public) = generate_key().unwrap();
        Upstream {
            secondary_id: "b".to_owned(),
            primary_id: "a".to_owned(),
            addresses: vec!["a:8201".to_owned()],
            is_pinned: false,
            ca_certificate: authority.ca_certificate.clone(),
            certificate: issue_secondary(authority, &public).unwrap().0,
            key,
            secret: Secret::default(),
        }
    }

    #[test]
    fn no_prefix_of_a_token_is_a_token() {
        let token = ActivationToken {
            set_id: "set".to_owned(),
            epoch: 3,
            upstream: upstream(&generate_authority().unwrap()),
        };
        let text = token.encode().unwrap();
        assert_eq!(
            ActivationToken::decode(&format!(" {}\n", *text))
                .unwrap()
                .epoch,
            3
        );
        assert!((0..text.len()).all(|len| ActivationToken::decode(&text[..len]).is_err()));
    }

    #[tokio::test]
    async fn only_a_secondary_of_the_same_ca_completes_a_handshake() {
        let (own, other) = (generate_authority().unwrap(), generate_authority().unwrap());
        let foreign = Upstream {
            ca_certificate: own.ca_certificate.clone(),
            ..upstream(&other)
        };
        for (upstream, connects) in [
            (upstream(&own), true),
            (upstream(&other), false),
            (foreign, false),
        ] {
            let (near, far) = tokio::io::duplex(64 << 10);
            let client = tokio_rustls::TlsConnector::from(client_tls(&upstream).unwrap());
            let server = tokio_rustls::TlsAcceptor::from(server_tls(&own).unwrap());
            let (client, server) = tokio::join!(
                client.connect(PRIMARY_NAME.try_into().unwrap(), near),
                server.accept(far)
            );
            assert_eq!(client.is_ok() && server.is_ok(), connects);
            if let Ok(server) = server {
                let group = server.get_ref().1.negotiated_key_exchange_group().unwrap();
                assert_eq!(group.name(), rustls::NamedGroup::X25519MLKEM768);
            }
        }
        let wrong_key = Upstream {
            key: generate_key().unwrap().0,
            ..upstream(&own)
        };
        assert!(client_tls(&wrong_key).is_err());
    }
}
