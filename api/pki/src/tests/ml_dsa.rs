//! ML-DSA. Debian's OpenSSL lacks it, so `node/tests/peers/test_ml_dsa.py` has the checks by other
//! programs.

use aws_lc_rs::{
    encoding::{AsRawBytes as _, PqdsaPrivateKeyRaw},
    signature::{ML_DSA_44_SIGNING, PqdsaKeyPair},
};
use serde_json::{Value, json};
use strongroom_kit::testing::TestMount;
use yasna::{DERWriter, Tag};

use super::{block_on, issuing_mount, mount_of, patch, raw, read, refusal, text, write};
use crate::{
    asn1::{self, sequence, to_oid},
    endpoints,
    keys::{self, PkiKeyType, PkiPrivateKey},
    ml_dsa::MlDsaParameters,
    x509,
};

const DIGITAL_SIGNATURE: u16 = 0x8000;
const KEY_ENCIPHERMENT: u16 = 0x2000;
const CERT_AND_CRL_SIGN: u16 = 0x0600;

fn der(response: &Value) -> Vec<u8> {
    x509::first_certificate_der(text(response, "certificate")).unwrap()
}

fn key_usage(response: &Value) -> u16 {
    let der = der(response);
    let certificate = x509::parse_certificate(&der).unwrap();
    let usage = certificate.key_usage().unwrap().unwrap();
    usage.value.flags.reverse_bits()
}

fn ml_dsa_root(mount: &TestMount<'_>, bits: u32) -> Value {
    let body = json!({
        "common_name": "Root", "key_type": "mldsa", "key_bits": bits, "ttl": "700h",
        "key_usage": "KeyAgreement",
    });
    write(mount, "root/generate/exported", body)
}

/// A CSR for a new ML-DSA key, which requests the key usage `usage`.
fn csr(bits: u32, usage: u16) -> String {
    let key_type = PkiKeyType::parse("mldsa", bits).unwrap();
    let key = block_on(PkiPrivateKey::generate(key_type)).unwrap();
    let subject = asn1::DistinguishedName::default().to_der();
    let extensions = [asn1::key_usage(usage)];
    let scheme = key.default_signature_scheme();
    let der = block_on(x509::build_csr(&subject, &extensions, &key, scheme)).unwrap();
    x509::encode_pem("CERTIFICATE REQUEST", &der)
}

/// An ML-DSA-44 key in PEM, whose `privateKey` is what `write_key` writes.
fn pkcs8(write_key: impl FnOnce(DERWriter<'_>)) -> Value {
    let key = yasna::construct_der(write_key);
    let algorithm = sequence(|der| der.next().write_oid(&to_oid(MlDsaParameters::ALL[0].oid)));
    let der = sequence(|der| {
        der.next().write_u8(0);
        der.next().write_der(&algorithm);
        der.next().write_bytes(&key);
    });
    json!({ "pem_bundle": x509::encode_pem("PRIVATE KEY", &der) })
}

fn expand(seed: &[u8]) -> Vec<u8> {
    let pair = PqdsaKeyPair::from_seed(&ML_DSA_44_SIGNING, seed).unwrap();
    let raw: PqdsaPrivateKeyRaw<'_> = pair.private_key().as_raw_bytes().unwrap();
    raw.as_ref().to_vec()
}

fn seed_only(seed: &[u8]) -> Value {
    pkcs8(|der| der.write_tagged_implicit(Tag::context(0), |der| der.write_bytes(seed)))
}

fn expanded_only(expanded: &[u8]) -> Value {
    pkcs8(|der| der.write_bytes(expanded))
}

fn both(seed: &[u8], expanded: &[u8]) -> Value {
    pkcs8(|der| {
        der.write_sequence(|der| {
            der.next().write_bytes(seed);
            der.next().write_bytes(expanded);
        });
    })
}

#[test]
fn a_ca_of_each_size_issues_and_revokes() {
    let table = endpoints();
    for (bits, name) in [(0, "MLDSA44"), (65, "MLDSA65"), (87, "MLDSA87")] {
        let mount = mount_of(&table);
        let root = ml_dsa_root(&mount, bits);
        assert_eq!(root["private_key_type"], "mldsa");
        assert_eq!(key_usage(&root), CERT_AND_CRL_SIGN);
        let issuer = read(&mount, "issuer/default");
        assert_eq!(issuer["revocation_signature_algorithm"], name);

        let role = json!({ "allow_any_name": true, "key_type": "mldsa", "key_bits": bits });
        write(&mount, "roles/r", role);
        let leaf = json!({ "common_name": "a", "ttl": "1h" });
        let leaf = write(&mount, "issue/r", leaf);
        assert_eq!(key_usage(&leaf), DIGITAL_SIGNATURE);
        let revoke = |key: &Value| json!({ "serial_number": leaf["serial_number"], "private_key": key["private_key"] });
        assert!(refusal(&mount, "revoke-with-key", revoke(&root)).contains("does not match"));
        write(&mount, "revoke-with-key", revoke(&leaf));

        let (root, crl) = (der(&root), raw(&mount, "crl"));
        let (_, crl) = x509_parser::parse_x509_crl(&crl).unwrap();
        assert_eq!(crl.iter_revoked_certificates().count(), 1);
        assert!(keys::verify_signature(
            x509::parse_certificate(&root).unwrap().public_key(),
            &crl.signature_algorithm,
            crl.tbs_cert_list.as_ref(),
            &crl.signature_value.data,
        ));
    }
}

#[test]
fn all_three_encodings_are_the_same_key_and_sign() {
    let table = endpoints();
    let (seed, expanded) = ([7; 32], expand(&[7; 32]));
    let encodings = [
        seed_only(&seed),
        expanded_only(&expanded),
        both(&seed, &expanded),
    ];
    for first in &encodings {
        let mount = mount_of(&table);
        let id = write(&mount, "keys/import", first.clone())["key_id"].take();
        for other in &encodings {
            assert_eq!(write(&mount, "keys/import", other.clone())["key_id"], id);
        }
        let root = json!({ "common_name": "Root" });
        let root = write(&mount, "root/generate/existing", root);
        assert!(crate::issue::is_self_signed(&der(&root)));
    }
}

#[test]
fn inconsistent_and_truncated_keys_are_rejected() {
    let table = endpoints();
    let mount = mount_of(&table);
    let seed = [7; 32];
    let changed_at = |offset: usize| {
        let mut expanded = expand(&seed);
        expanded[offset] ^= 1;
        expanded
    };
    // An expanded key has `K` at offset 32, `tr` at 64, and `t0` at its end.
    for key in [
        both(&[8; 32], &expand(&seed)),
        both(&seed, &changed_at(32)),
        both(&seed, &changed_at(2559)),
        expanded_only(&changed_at(64)),
        expanded_only(&expand(&seed)[1..]),
        seed_only(&seed[1..]),
    ] {
        for path in ["keys/import", "issuers/import/bundle"] {
            let error = refusal(&mount, path, key.clone());
            assert!(error.contains("do not belong to the same key"), "{error}");
        }
    }
}

#[test]
fn the_key_of_the_subject_determines_its_key_usages() {
    let table = endpoints();
    let mount = mount_of(&table);
    ml_dsa_root(&mount, 44);
    let role = json!({ "allow_any_name": true, "key_type": "any", "ttl": "1h" });
    write(&mount, "roles/any", role);
    let ec = json!({ "common_name": "a", "key_type": "ec" });
    assert_eq!(key_usage(&write(&mount, "issue/any", ec)), 0xa800);

    let request = |usage| json!({ "csr": csr(44, usage), "common_name": "a", "ttl": "1h", "use_csr_values": true });
    for (path, usage) in [
        ("sign/any", DIGITAL_SIGNATURE),
        ("sign-verbatim", DIGITAL_SIGNATURE),
        (
            "root/sign-intermediate",
            DIGITAL_SIGNATURE | CERT_AND_CRL_SIGN,
        ),
    ] {
        let signed = write(&mount, path, request(DIGITAL_SIGNATURE | KEY_ENCIPHERMENT));
        assert_eq!(key_usage(&signed), usage, "{path}");
    }
    let error = refusal(&mount, "sign-verbatim", request(KEY_ENCIPHERMENT));
    assert!(error.contains("can only sign"), "{error}");
}

#[test]
fn invalid_requests_are_refused_with_their_cause() {
    let table = endpoints();
    let mount = mount_of(&table);
    ml_dsa_root(&mount, 44);
    let role = json!({ "allow_any_name": true, "key_type": "mldsa", "key_bits": 65 });
    write(&mount, "roles/r", role);

    let mut forged = crate::issue::decode_csr_pem(&csr(65, DIGITAL_SIGNATURE)).unwrap();
    *forged.iter_mut().rev().nth(1000).unwrap() ^= 1;
    let forged = x509::encode_pem("CERTIFICATE REQUEST", &forged);
    let managed = json!({ "common_name": "a", "key_type": "mldsa", "managed_key_name": "k" });
    #[rustfmt::skip]
    let cases = [
        ("roles/s", json!({ "key_type": "mldsa", "key_bits": 2048 }), "must be 44, 65 or 87"),
        ("sign/r", json!({ "csr": csr(44, DIGITAL_SIGNATURE) }), "at least 65 bits"),
        ("sign/r", json!({ "csr": forged }), "request signature invalid"),
        ("issuer/default", json!({ "revocation_signature_algorithm": "mldsa65" }), "cannot sign with MLDSA65"),
        ("keys/generate/kms", managed.clone(), "cannot be an ML-DSA key"),
        ("root/generate/kms", managed, "cannot be an ML-DSA key"),
    ];
    for (path, body, cause) in cases {
        let error = refusal(&mount, path, body);
        assert!(error.contains(cause), "{path}: {error}");
    }
}

#[test]
fn below_level_4_only_a_ca_certificate_without_its_key_is_accepted() {
    let table = endpoints();
    let root = ml_dsa_root(&mount_of(&table), 44);
    let mount = issuing_mount(&table);
    mount.data.set_feature_level(3);
    patch(&mount, "roles/r", json!({ "key_type": "any" }));
    let certificate = json!({ "certificate": root["certificate"] });
    write(&mount, "root/sign-self-issued", certificate.clone());
    let imported = write(&mount, "issuers/import/cert", certificate);
    let issuer = format!(
        "issuer/{}",
        imported["imported_issuers"][0].as_str().unwrap()
    );

    let generate = json!({ "common_name": "a", "key_type": "mldsa" });
    let sign = json!({ "common_name": "a", "csr": csr(44, DIGITAL_SIGNATURE), "ttl": "1h" });
    let algorithm = json!({ "revocation_signature_algorithm": "MLDSA44" });
    for (path, body) in [
        ("root/generate/internal", &generate),
        ("intermediate/generate/internal", &generate),
        ("keys/generate/internal", &generate),
        ("roles/s", &generate),
        ("issue/r", &generate),
        ("sign/r", &sign),
        ("sign-verbatim", &sign),
        ("root/sign-intermediate", &sign),
        ("keys/import", &seed_only(&[7; 32])),
        ("issuers/import/bundle", &seed_only(&[7; 32])),
        (issuer.as_str(), &algorithm),
    ] {
        let error = refusal(&mount, path, body.clone());
        assert!(error.contains("needs feature level 4"), "{path}: {error}");
    }
}
