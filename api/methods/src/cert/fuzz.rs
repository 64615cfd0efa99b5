//! Fuzz targets for client certificates and CRLs, and the CA that issues their seeds.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::sync::LazyLock;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair,
    RevokedCertParams, SanType, date_time_ymd,
};

use super::{chain, crl, ocsp::fuzz as ocsp};
use crate::fuzz::AuthFuzzTarget;

pub(super) const NOW_SECONDS: u64 = 1_800_000_000;

pub(crate) const PARSERS: &[AuthFuzzTarget] = &[
    (|| vec![CLIENT_CERTIFICATE.clone()], fuzz_certificate),
    (crl_seeds, |input| crl::parse(input).is_some()),
    (ocsp::response_seeds, ocsp::fuzz_forged_response),
    (ocsp::data_seeds, ocsp::fuzz_signed_response),
];

pub(super) static CA: LazyLock<CertifiedIssuer<'static, KeyPair>> = LazyLock::new(|| {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, deterministic_key(1)).unwrap()
});
pub(super) static CLIENT_CERTIFICATE: LazyLock<Vec<u8>> =
    LazyLock::new(|| issue_certificate(&deterministic_key(2), ExtendedKeyUsagePurpose::ClientAuth));

/// An Ed25519 key that is the same in every run, as are its signatures.
pub(super) fn deterministic_key(seed: u8) -> KeyPair {
    let pkcs8 = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    KeyPair::try_from([&pkcs8[..], &[seed; 32]].concat()).unwrap()
}

pub(super) fn issue_certificate(key: &KeyPair, usage: ExtendedKeyUsagePurpose) -> Vec<u8> {
    let mut params = CertificateParams::new(["web.example.com".to_owned()]).unwrap();
    let name = &mut params.distinguished_name;
    name.push(DnType::CommonName, "web");
    name.push(DnType::OrganizationalUnitName, "ops");
    params.subject_alt_names.extend([
        SanType::Rfc822Name("bob@example.com".try_into().unwrap()),
        SanType::URI("spiffe://example.com/web".try_into().unwrap()),
    ]);
    params.extended_key_usages = vec![usage];
    params.use_authority_key_identifier_extension = true;
    let text = CustomExtension::from_oid_content(&[1, 2, 3, 4], b"\x0c\x02ab".to_vec());
    params.custom_extensions = vec![text];
    params.signed_by(key, &*CA).unwrap().der().to_vec()
}

/// Checks that only the certificate that the CA issued is trusted.
fn fuzz_certificate(input: &[u8]) -> bool {
    let trusted = chain::verify_chain(
        &[input.to_vec()],
        std::slice::from_ref(CA.der()),
        NOW_SECONDS,
    );
    let is_accepted = chain::CertificateAttributes::from_der(input).is_some() && trusted.is_some();
    assert_eq!(is_accepted, input == *CLIENT_CERTIFICATE);
    is_accepted
}

fn crl_seeds() -> Vec<Vec<u8>> {
    let revoked = RevokedCertParams {
        serial_number: 4711_u64.into(),
        revocation_time: date_time_ymd(2026, 1, 1),
        reason_code: Some(rcgen::RevocationReason::KeyCompromise),
        invalidity_date: None,
    };
    let params = CertificateRevocationListParams {
        this_update: date_time_ymd(2026, 1, 1),
        next_update: date_time_ymd(2051, 1, 1),
        crl_number: 1_u64.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let crl = params.signed_by(&*CA).unwrap();
    vec![crl.der().to_vec(), crl.pem().unwrap().into()]
}
