use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, KeyPair, NameConstraints, PublicKeyData as _, SigningKey as _,
};
use rustls::{
    ServerConfig, SupportedProtocolVersion,
    version::{TLS12, TLS13},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::parse_x509_certificate;

use super::*;

type Ca = CertifiedIssuer<'static, KeyPair>;

struct Party {
    certificate: CertificateDer<'static>,
    key: KeyPair,
}

impl Party {
    /// For a certificate that rustls does not parse.
    fn identity_unchecked(&self) -> CertifiedKey {
        let key = self.key.serialize_der().try_into().unwrap();
        let key = PROVIDER.key_provider.load_private_key(key).unwrap();
        CertifiedKey::new(vec![self.certificate.clone()], key)
    }

    fn identity(&self) -> Result<CertifiedKey, TlsSetupError> {
        identity(
            vec![self.certificate.clone()],
            self.key.serialize_der().try_into().unwrap(),
        )
    }
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn ca(params: CertificateParams) -> Ca {
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn issue(params: &CertificateParams, ca: &Ca) -> Party {
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, ca).unwrap().der().clone();
    Party { certificate, key }
}

/// What `openssl x509 -req` writes without extensions.
fn version_1(ca: &Ca, not_after: &str) -> Party {
    let key = KeyPair::generate().unwrap();
    let (_, issuer) = parse_x509_certificate(ca.der()).unwrap();
    let sequence = |parts: &[&[u8]]| {
        yasna::construct_der(|out| {
            out.write_sequence(|out| parts.iter().for_each(|part| out.next().write_der(part)))
        })
    };
    let time = |text: &str| [&[0x17, 13], text.as_bytes()].concat();
    let ecdsa_with_sha256 = sequence(&[&[6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2]]);
    let validity = sequence(&[&time("000101000000Z"), &time(not_after)]);
    let name = issuer.subject().as_raw();
    let body = sequence(&[
        &[2, 1, 1],
        &ecdsa_with_sha256,
        name,
        &validity,
        name,
        &key.subject_public_key_info(),
    ]);
    let signature = ca.key().sign(&body).unwrap();
    let signature =
        yasna::construct_der(|out| out.write_bitvec_bytes(&signature, signature.len() * 8));
    let certificate = sequence(&[&body, &ecdsa_with_sha256, &signature]).into();
    Party { certificate, key }
}

async fn connects(
    version: &'static SupportedProtocolVersion,
    (server, clients): (CertifiedKey, ClientVerifier),
    (client, servers): (Option<CertifiedKey>, ServerVerifier),
) -> bool {
    let server = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[version])
        .unwrap()
        .with_client_cert_verifier(Arc::new(clients))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(server)));
    let client = client_config(Arc::new(servers), client).unwrap();
    let (near, far) = tokio::io::duplex(1 << 16);
    let (accepted, connected) = tokio::join!(
        TlsAcceptor::from(Arc::new(server)).accept(far),
        TlsConnector::from(Arc::new(client)).connect("host.test".try_into().unwrap(), near),
    );
    accepted.is_ok() && connected.is_ok()
}

async fn is_trusted_server(
    server: &Party,
    verification: ServerVerificationMode,
    trusted: &CertificateDer<'static>,
) -> bool {
    let mut outcomes = Vec::new();
    for version in [&TLS12, &TLS13] {
        let verifier = ServerVerifier::new(verification, vec![trusted.clone()]).unwrap();
        outcomes.push(
            connects(
                version,
                (server.identity().unwrap(), ClientVerifier::any()),
                (None, verifier),
            )
            .await,
        );
    }
    assert_eq!(outcomes[0], outcomes[1]);
    outcomes[0]
}

#[tokio::test]
async fn a_version_1_server_passes_every_verification_but_that_of_its_name() {
    let (ca, other) = (ca(ca_params("ca")), ca(ca_params("ca")));
    let server = version_1(&ca, "491231000000Z");
    assert!(is_trusted_server(&server, ServerVerificationMode::None, other.der()).await);
    assert!(is_trusted_server(&server, ServerVerificationMode::Chain, ca.der()).await);
    assert!(!is_trusted_server(&server, ServerVerificationMode::Chain, other.der()).await);
    assert!(!is_trusted_server(&server, ServerVerificationMode::Full, ca.der()).await);
    let expired = version_1(&ca, "010101000000Z");
    assert!(!is_trusted_server(&expired, ServerVerificationMode::Chain, ca.der()).await);
}

#[tokio::test]
async fn a_version_1_client_needs_its_key_and_a_trusted_ca() {
    let (ca, other) = (ca(ca_params("ca")), ca(ca_params("ca")));
    let (server, client) = (
        issue(&ca_params("host.test"), &ca),
        version_1(&ca, "491231000000Z"),
    );
    let stolen = Party {
        certificate: client.certificate.clone(),
        key: KeyPair::generate().unwrap(),
    };
    assert_eq!(stolen.identity().err(), Some(TlsSetupError::KeyMismatch));
    let stolen = CertifiedKey::new(
        vec![client.certificate.clone()],
        server.identity().unwrap().key,
    );
    let issued_by = |ca: &Ca| ClientVerifier::issued_by(vec![ca.der().clone()]).unwrap();
    for version in [&TLS12, &TLS13] {
        for (identity, clients, want) in [
            (client.identity().ok(), ClientVerifier::any(), true),
            (client.identity().ok(), issued_by(&ca), true),
            (client.identity().ok(), issued_by(&other), false),
            (None, issued_by(&ca), false),
            (Some(stolen.clone()), ClientVerifier::any(), false),
        ] {
            let servers = ServerVerifier::new(ServerVerificationMode::None, Vec::new()).unwrap();
            let got = connects(
                version,
                (server.identity().unwrap(), clients),
                (identity, servers),
            );
            assert_eq!(got.await, want);
        }
    }
}

#[tokio::test]
async fn a_server_with_ca_true_is_held_to_its_name_usage_and_constraints() {
    let ca = ca(ca_params("ca"));
    let server = issue(&ca_params("host.test"), &ca);
    assert!(is_trusted_server(&server, ServerVerificationMode::Full, ca.der()).await);
    assert!(is_trusted_server(&server, ServerVerificationMode::Full, &server.certificate).await);
    let elsewhere = issue(&ca_params("other.test"), &ca);
    assert!(!is_trusted_server(&elsewhere, ServerVerificationMode::Full, ca.der()).await);

    let mut for_clients = ca_params("host.test");
    for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    assert!(
        !is_trusted_server(
            &issue(&for_clients, &ca),
            ServerVerificationMode::Full,
            ca.der()
        )
        .await
    );

    let mut constrained = ca_params("ca");
    constrained.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("other.test".to_owned())],
        excluded_subtrees: Vec::new(),
    });
    let constrained = self::ca(constrained);
    let server = issue(&ca_params("host.test"), &constrained);
    assert!(!is_trusted_server(&server, ServerVerificationMode::Full, constrained.der()).await);
}

#[tokio::test]
async fn a_wildcard_name_needs_a_wildcard_certificate() {
    let ca = ca(ca_params("ca"));
    for (name, want) in [("*.dev.test", true), ("a.dev.test", false)] {
        let server = issue(&CertificateParams::new([name.to_owned()]).unwrap(), &ca);
        let verifier =
            ServerVerifier::new(ServerVerificationMode::Full, vec![ca.der().clone()]).unwrap();
        let verifier = verifier.with_names(&["*.dev.test".to_owned()]).unwrap();
        let got = connects(
            &TLS13,
            (server.identity().unwrap(), ClientVerifier::any()),
            (None, verifier),
        );
        assert_eq!(got.await, want, "{name}");
    }
}

#[tokio::test]
async fn a_trusted_end_entity_certificate_signs_for_nobody() {
    let mut pinned = ca_params("pinned.test");
    pinned.is_ca = IsCa::ExplicitNoCa;
    let pinned = ca(pinned);
    let server = issue(
        &CertificateParams::new(["host.test".to_owned()]).unwrap(),
        &pinned,
    );
    assert!(!is_trusted_server(&server, ServerVerificationMode::Full, pinned.der()).await);
}

#[test]
fn a_trusted_client_certificate_admits_only_itself() {
    use rustls::server::danger::ClientCertVerifier as _;

    let mut pinned = ca_params("pinned.test");
    pinned.is_ca = IsCa::ExplicitNoCa;
    pinned
        .distinguished_name
        .push(rcgen::DnType::CommonName, "pinned");
    let (pinned, root) = (ca(pinned), ca(ca_params("root")));
    let leaf = CertificateParams::new(["client.test".to_owned()]).unwrap();

    for trusts_root in [false, true] {
        let mut trusted = vec![pinned.der().clone()];
        trusted.extend(trusts_root.then(|| root.der().clone()));
        let verifier = ClientVerifier::issued_by(trusted.clone()).unwrap();
        let admits = |certificate: &CertificateDer<'_>| {
            let now = rustls_pki_types::UnixTime::now();
            verifier.verify_client_cert(certificate, &[], now).is_ok()
        };
        assert_eq!(verifier.root_hint_subjects().len(), trusted.len());
        assert!(admits(pinned.der()));
        assert_eq!(admits(&issue(&leaf, &root).certificate), trusts_root);
        assert!(!admits(&issue(&leaf, &pinned).certificate));
        assert!(!admits(
            &issue(&ca_params("client.test"), &pinned).certificate
        ));
        assert!(!admits(&version_1(&pinned, "491231000000Z").certificate));
    }
    assert_eq!(
        ClientVerifier::issued_by(Vec::new()).err(),
        Some(TlsSetupError::NoRoots)
    );
}

fn with_critical(mut params: CertificateParams, oid: &[u64]) -> CertificateParams {
    let mut extension = CustomExtension::from_oid_content(oid, vec![5, 0]);
    extension.set_criticality(true);
    params.custom_extensions.push(extension);
    params
}

/// Ignores the extension 1.2.3.4, and tries to ignore name constraints.
async fn is_trusted_ignoring(
    server: &Party,
    intermediates: &[&Ca],
    trusted: &CertificateDer<'static>,
) -> bool {
    let mut identity = server.identity_unchecked();
    identity
        .cert
        .extend(intermediates.iter().map(|ca| ca.der().clone()));
    let verifier =
        ServerVerifier::new(ServerVerificationMode::Full, vec![trusted.clone()]).unwrap();
    let verifier = verifier.ignoring_extensions(&["1.2.3.4".to_owned(), "2.5.29.30".to_owned()]);
    connects(&TLS13, (identity, ClientVerifier::any()), (None, verifier)).await
}

#[tokio::test]
async fn an_ignored_critical_extension_weakens_no_other_check() {
    let listed = |params| with_critical(params, &[1, 2, 3, 4]);
    let leaf = |name: &str| listed(CertificateParams::new([name.to_owned()]).unwrap());
    let (root, other) = (ca(ca_params("root")), ca(ca_params("root")));
    let intermediate = |mut params: CertificateParams| {
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "intermediate");
        CertifiedIssuer::signed_by(params, KeyPair::generate().unwrap(), &root).unwrap()
    };

    for params in [leaf("host.test"), listed(ca_params("host.test"))] {
        let server = issue(&params, &root);
        assert!(is_trusted_ignoring(&server, &[], root.der()).await);
        assert!(is_trusted_ignoring(&server, &[], &server.certificate).await);
        assert!(!is_trusted_ignoring(&server, &[], other.der()).await);
        let strict =
            ServerVerifier::new(ServerVerificationMode::Full, vec![root.der().clone()]).unwrap();
        let server = (server.identity_unchecked(), ClientVerifier::any());
        assert!(!connects(&TLS13, server, (None, strict)).await);
    }

    let mut expired = leaf("host.test");
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let mut for_clients = leaf("host.test");
    for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let unlisted = with_critical(leaf("host.test"), &[1, 2, 3, 5]);
    for params in [expired, for_clients, unlisted, leaf("other.test")] {
        assert!(!is_trusted_ignoring(&issue(&params, &root), &[], root.der()).await);
    }

    let mut constrained = listed(ca_params("ca"));
    constrained.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("other.test".to_owned())],
        excluded_subtrees: Vec::new(),
    });
    for (params, want) in [
        (listed(ca_params("ca")), true),
        (with_critical(ca_params("ca"), &[1, 2, 3, 5]), false),
        (leaf("ca"), false),
        (constrained, false),
    ] {
        let issuer = intermediate(params);
        let server = issue(&leaf("host.test"), &issuer);
        assert_eq!(
            is_trusted_ignoring(&server, &[&issuer], root.der()).await,
            want
        );
        assert!(!is_trusted_ignoring(&server, &[&issuer], other.der()).await);
    }
}
