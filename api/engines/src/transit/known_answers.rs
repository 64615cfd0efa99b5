//! Known-answer tests: runs the vectors of Wycheproof and NIST through the functions that the
//! endpoints call.
//!
//! Vectors with parameters that transit does not offer (other nonce sizes, labels, salts, contexts)
//! are skipped, but each file must have some that run. Encryption and most signing are randomized,
//! so `tests.rs` checks them against the decryption and verification that are tested here. Vault's
//! counter-mode derivation counts from 0, so NIST has no vectors for it.

use aws_lc_rs::{
    agreement,
    encoding::{AsDer as _, Pkcs8V1Der},
};
use serde_json::Value;
use strongroom_kit::tools;

use super::{
    crypto::ZeroizingBytes,
    import::{parse_private_key, parse_public_key, unwrap_aes_kwp},
    key_type::{TransitKeyFamily, TransitKeyType},
    material::{TransitKeyMaterial, compute_hmac},
    rsa_encryption::{self, RsaEncryptionPadding},
    signature_options::{PssSaltLength, TransitSignatureOptions},
};

/// Returns the name and the JSON text of a Wycheproof file.
macro_rules! vectors {
    ($module:ident, $($name:tt)+) => {{
        let name = format!($($name)+);
        let file: wycheproof::$module::TestName = name.parse().expect(&name);
        (name, file.json_data())
    }};
}

/// Asserts that `accepts(group, test)` agrees with each vector's expected result. `accepts` returns
/// `None` to skip a vector whose parameters transit does not offer.
fn check_vectors((name, text): (String, &str), accepts: impl Fn(&Value, &Value) -> Option<bool>) {
    let file: Value = serde_json::from_str(text).unwrap();
    let mut count = 0;
    let mut mismatches = Vec::new();
    for group in file["testGroups"].as_array().unwrap() {
        for test in group["tests"].as_array().unwrap() {
            let Some(accepted) = accepts(group, test) else {
                continue;
            };
            count += 1;
            if test["result"] == if accepted { "invalid" } else { "valid" } {
                mismatches.push(format!("{} {}", test["tcId"], test["comment"]));
            }
        }
    }
    eprintln!("{name}: {count} vectors");
    assert!(
        count > 0 && mismatches.is_empty(),
        "{name}: {mismatches:#?}"
    );
}

fn decode_hex(value: &Value) -> Vec<u8> {
    hex::decode(value.as_str().unwrap_or_default()).unwrap()
}

fn key_type(name: String) -> TransitKeyType {
    name.try_into().unwrap()
}

/// Returns whether there is an output, and asserts that any output equals `expected`.
fn check_output(output: Option<ZeroizingBytes>, expected: &[u8]) -> bool {
    output
        .inspect(|output| assert_eq!(**output, expected))
        .is_some()
}

fn derive_key(key: &[u8], context: &[u8], len: usize) -> Option<ZeroizingBytes> {
    let mut material = TransitKeyMaterial::new(TransitKeyType::Aes256, key);
    material.context = Some(context);
    material.secret_for_context(len).ok()
}

fn signature_options(group: &Value) -> TransitSignatureOptions {
    let hash = group["sha"].as_str().unwrap_or("none").to_ascii_lowercase();
    TransitSignatureOptions {
        hash: hash.replace("sha-1", "sha1").replace("sha-", "sha2-"),
        prehashed: false,
        pkcs1: group["type"] == "RsassaPkcs1Verify",
        salt_length: group["sLen"].as_u64().map_or(PssSaltLength::Auto, |len| {
            PssSaltLength::Bytes(len.try_into().unwrap())
        }),
        jws: group["type"] == "EcdsaP1363Verify",
    }
}

fn check_signatures(file: (String, &str), kind: TransitKeyType) {
    check_vectors(file, |group, test| {
        let has_two_hashes = group.get("mgfSha").is_some_and(|mgf| *mgf != group["sha"]);
        if has_two_hashes || !decode_hex(&test["ctx"]).is_empty() {
            return None;
        }
        let Ok(public) = parse_public_key(kind, &decode_hex(&group["publicKeyDer"])) else {
            return Some(false);
        };
        let mut material = TransitKeyMaterial::new(kind, &[]);
        material.public_key = &public;
        Some(
            material
                .verify(
                    &decode_hex(&test["msg"]),
                    &decode_hex(&test["sig"]),
                    &signature_options(group),
                )
                .unwrap(),
        )
    });
}

#[test]
fn ciphers() {
    for (name, kind, key_bits, nonce_bits) in [
        ("aes_gcm", TransitKeyType::Aes128, 128, 96),
        ("aes_gcm", TransitKeyType::Aes256, 256, 96),
        ("chacha20_poly1305", TransitKeyType::ChaCha20, 256, 96),
        ("xchacha20_poly1305", TransitKeyType::XChaCha20, 256, 192),
    ] {
        check_vectors(vectors!(aead, "{name}"), |group, test| {
            if group["keySize"] != key_bits || group["ivSize"] != nonce_bits {
                return None;
            }
            let ciphertext = ["iv", "ct", "tag"]
                .map(|part| decode_hex(&test[part]))
                .concat();
            let plaintext = TransitKeyMaterial::new(kind, &decode_hex(&test["key"]))
                .decrypt(&ciphertext, &decode_hex(&test["aad"]));
            Some(check_output(plaintext.ok(), &decode_hex(&test["msg"])))
        });
    }
}

#[test]
fn key_wrapping() {
    check_vectors(vectors!(keywrap, "aes_kwp"), |group, test| {
        let plaintext = unwrap_aes_kwp(&decode_hex(&test["key"]), &decode_hex(&test["ct"]));
        if group["keySize"] != 256 {
            return None;
        }
        Some(check_output(plaintext.ok(), &decode_hex(&test["msg"])))
    });
}

#[test]
fn derivation() {
    check_vectors(vectors!(hkdf, "hkdf_sha256"), |_, test| {
        let len = test["size"].as_u64().unwrap().try_into().unwrap();
        let key = derive_key(&decode_hex(&test["ikm"]), &decode_hex(&test["info"]), len);
        if test["salt"] != "" {
            return None;
        }
        Some(check_output(key, &decode_hex(&test["okm"])))
    });
}

#[test]
fn hashes_and_hmacs() {
    // Digests of "abc", NIST's example message.
    #[rustfmt::skip]
    let digests = [
        ("sha2-224", "23097d223405d8228642a477bda255b32aadbce4bda0b3f7e36c9da7"),
        ("sha2-256", "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"),
        ("sha2-384", "cb00753f45a35e8bb5a03d699ac65007272c32ab0eded1631a8b605a43ff5bed8086072ba1e7cc2358baeca134c825a7"),
        ("sha2-512", "ddaf35a193617abacc417349ae20413112e6fa4e89a97ea20a9eeee64b55d39a2192992a274fc1a836ba3c23a3feebbd454d4423643ce80e2a9ac94fa54ca49f"),
        ("sha3-224", "e642824c3f8cf24ad09234ee7d3c766fc9a3a5168d0c94ad73b46fdf"),
        ("sha3-256", "3a985da74fe225b2045c172d6bd390bd855f086e3e9d525b46bfe24511431532"),
        ("sha3-384", "ec01498288516fc926459f58e2c6ad8df9b473cb0fc08c2596da7cf0e49be4b298d88cea927ac7f539f1edf228376d25"),
        ("sha3-512", "b751850b1a57168a5693cd924b6b096e08f621827444f70d884f5d0240d2712e10e116e9192af3c91a7ec57647e3934057340b4cf408d5a56592f8274eec53f0"),
    ];
    for (hash, digest) in digests {
        assert_eq!(hex::encode(tools::digest(hash, b"abc").unwrap()), digest);
    }
    for hash in digests.map(|(hash, _)| hash).into_iter().chain(["sha1"]) {
        let name = hash.replace("2-", "").replace('-', "_");
        check_vectors(vectors!(mac, "hmac_{name}"), |_, test| {
            let tag =
                compute_hmac(hash, &decode_hex(&test["key"]), &decode_hex(&test["msg"])).unwrap();
            Some(tag.starts_with(&decode_hex(&test["tag"])))
        });
    }
}

#[test]
fn curve_signatures() {
    check_signatures(vectors!(eddsa, "ed25519"), TransitKeyType::Ed25519);
    for (bits, hashes) in [
        (256, "sha256 sha256_p1363 sha512 sha3_256"),
        (384, "sha384 sha384_p1363 sha256 sha3_512"),
        (521, "sha512 sha512_p1363"),
    ] {
        for hash in hashes.split(' ') {
            check_signatures(
                vectors!(ecdsa, "ecdsa_secp{bits}r1_{hash}"),
                key_type(format!("ecdsa-p{bits}")),
            );
        }
    }
}

#[test]
fn key_agreement() {
    for bits in [256_usize, 384, 521] {
        let kind = key_type(format!("ecdsa-p{bits}"));
        let TransitKeyFamily::Ec(curve) = kind.family() else {
            panic!("not an elliptic-curve key type");
        };
        check_vectors(vectors!(ecdh, "ecdh_secp{bits}r1"), |_, test| {
            let padded = [vec![0; 66], decode_hex(&test["private"])].concat();
            let scalar = &padded[padded.len() - bits.div_ceil(8)..];
            let key = agreement::PrivateKey::from_private_key(curve.agreement, scalar).unwrap();
            let key: Pkcs8V1Der<'_> = key.as_der().unwrap();
            let agreed = TransitKeyMaterial::new(kind, key.as_ref())
                .derive_ecdh_key(&decode_hex(&test["public"]), 32)
                .unwrap();
            Some(check_output(
                agreed,
                &derive_key(&decode_hex(&test["shared"]), &[], 32).unwrap(),
            ))
        });
    }
}

#[test]
fn rsa_signatures() {
    for bits in [2048, 3072, 4096] {
        let kind = key_type(format!("rsa-{bits}"));
        check_signatures(
            vectors!(rsa_pkcs1_verify, "rsa_signature_{bits}_sha256"),
            kind,
        );
        check_signatures(
            vectors!(rsa_pss_verify, "rsa_pss_{bits}_sha256_mgf1_32"),
            kind,
        );
    }
    for hash in ["224", "384", "512", "3_224", "3_256", "3_384", "3_512"] {
        check_signatures(
            vectors!(rsa_pkcs1_verify, "rsa_signature_2048_sha{hash}"),
            TransitKeyType::Rsa2048,
        );
    }
    check_signatures(
        vectors!(rsa_pss_verify, "rsa_pss_misc"),
        TransitKeyType::Rsa2048,
    );
}

#[test]
fn rsa_decryption() {
    for bits in [2048, 3072, 4096] {
        let kind = key_type(format!("rsa-{bits}"));
        check_vectors(
            vectors!(rsa_oaep, "rsa_oaep_{bits}_sha256_mgf1sha256"),
            |group, test| {
                if test["label"] != "" {
                    return None;
                }
                let key = parse_private_key(kind, &decode_hex(&group["privateKeyPkcs8"])).unwrap();
                let plaintext =
                    TransitKeyMaterial::new(kind, &key).decrypt(&decode_hex(&test["ct"]), &[]);
                Some(check_output(plaintext.ok(), &decode_hex(&test["msg"])))
            },
        );
    }
}

#[test]
fn rsa_decryption_with_pkcs1v15() {
    check_vectors(
        vectors!(rsa_pkcs1_decrypt, "rsa_pkcs1_2048"),
        |group, test| {
            let key = decode_hex(&group["privateKeyPkcs8"]);
            let ciphertext = decode_hex(&test["ct"]);
            let plaintext =
                rsa_encryption::decrypt(&key, &ciphertext, RsaEncryptionPadding::Pkcs1v15);
            Some(check_output(plaintext.ok(), &decode_hex(&test["msg"])))
        },
    );
}

#[test]
fn ml_dsa() {
    for size in [44, 65, 87] {
        let kind = key_type(format!("mldsa-{size}"));
        check_signatures(vectors!(mldsa_verify, "mldsa_{size}_verify"), kind);
        check_vectors(
            vectors!(mldsa_sign, "mldsa_{size}_sign_seed"),
            |group, test| {
                let public = TransitKeyMaterial::new(kind, &decode_hex(&group["privateSeed"]))
                    .public_key_der();
                if !decode_hex(&test["ctx"]).is_empty() {
                    return None;
                }
                // An empty seed is treated as a version without a private key, and yields empty
                // DER.
                Some(public.is_ok_and(|der| {
                    !der.is_empty() && der.ends_with(&decode_hex(&group["publicKey"]))
                }))
            },
        );
    }
}

#[test]
fn ml_kem() {
    for size in [512, 768, 1024] {
        let kind = key_type(format!("mlkem-{size}"));
        let TransitKeyFamily::MlKem(ml_kem) = kind.family() else {
            panic!("not an ML-KEM key type");
        };

        check_vectors(vectors!(mlkem, "mlkem_{size}_keygen_seed"), |_, test| {
            let key = parse_private_key(kind, &decode_hex(&test["dk"])).unwrap();
            Some(
                ml_kem.spki_from_private_key(&key).unwrap()
                    == ml_kem.to_spki(&decode_hex(&test["ek"])),
            )
        });

        check_vectors(vectors!(mlkem, "mlkem_{size}_encaps"), |_, test| {
            Some(parse_public_key(kind, &ml_kem.to_spki(&decode_hex(&test["ek"]))).is_ok())
        });

        check_vectors(
            vectors!(mlkem, "mlkem_{size}_semi_expanded_decaps"),
            |_, test| {
                let key = decode_hex(&test["dk"]);
                if test["comment"]
                    .as_str()
                    .unwrap()
                    .starts_with("Ciphertext too")
                {
                    return None;
                }
                let Some(secret) = test.get("K") else {
                    return Some(parse_private_key(kind, &key).is_ok());
                };

                let body = TransitKeyMaterial::new(TransitKeyType::Aes256, &decode_hex(secret))
                    .encrypt(b"abc", &[])
                    .unwrap();
                let ciphertext = [decode_hex(&test["c"]), body].concat();
                Some(check_output(
                    TransitKeyMaterial::new(kind, &key)
                        .decrypt(&ciphertext, &[])
                        .ok(),
                    b"abc",
                ))
            },
        );
    }
}
