//! Wycheproof's and NIST's vectors, through the functions that the endpoints call.
//!
//! Vectors with parameters that transit does not offer (other nonce sizes, labels, salts, contexts) are passed over; each file must have some
//! that are not. Encrypting and most signing are randomised, so `tests.rs` checks them by the decrypting and verifying that is checked here.
//! Vault's counter-mode derivation counts from 0, so NIST has no vectors for it.

use aws_lc_rs::{
    agreement,
    encoding::{AsDer as _, Pkcs8V1Der},
};
use serde_json::Value;
use strongroom_kit::tools;

use super::{
    crypto::Bytes,
    import::{taken, taken_public, unwrapped},
    kind::{Family, Kind},
    manner::{Manner, Salt},
    material::{Material, mac},
    rsa_encryption::{self, Padding},
};

/// The name and text of one of Wycheproof's files.
macro_rules! vectors {
    ($module:ident, $($name:tt)+) => {{
        let name = format!($($name)+);
        let file: wycheproof::$module::TestName = name.parse().expect(&name);
        (name, file.json_data())
    }};
}

/// `accepts(group, test)` must say what the file says; `None`: transit has no such parameters.
fn check((name, text): (String, &str), accepts: impl Fn(&Value, &Value) -> Option<bool>) {
    let file: Value = serde_json::from_str(text).unwrap();
    let (mut count, mut wrong) = (0, Vec::new());
    for group in file["testGroups"].as_array().unwrap() {
        for test in group["tests"].as_array().unwrap() {
            let Some(accepted) = accepts(group, test) else {
                continue;
            };
            count += 1;
            if test["result"] == if accepted { "invalid" } else { "valid" } {
                wrong.push(format!("{} {}", test["tcId"], test["comment"]));
            }
        }
    }
    eprintln!("{name}: {count} vectors");
    assert!(count > 0 && wrong.is_empty(), "{name}: {wrong:#?}");
}

fn bytes(value: &Value) -> Vec<u8> {
    hex::decode(value.as_str().unwrap_or_default()).unwrap()
}

fn kind(name: String) -> Kind {
    name.try_into().unwrap()
}

/// Whether there is an output; it must be the right one.
fn gives(output: Option<Bytes>, right: &[u8]) -> bool {
    output
        .inspect(|output| assert_eq!(**output, right))
        .is_some()
}

fn derived(key: &[u8], context: &[u8], len: usize) -> Option<Bytes> {
    let mut material = Material::plain(Kind::Aes256, key);
    material.context = Some(context);
    material.secret(len).ok()
}

fn manner(group: &Value) -> Manner {
    let hash = group["sha"].as_str().unwrap_or("none").to_ascii_lowercase();
    Manner {
        hash: hash.replace("sha-1", "sha1").replace("sha-", "sha2-"),
        prehashed: false,
        pkcs1: group["type"] == "RsassaPkcs1Verify",
        salt: group["sLen"]
            .as_u64()
            .map_or(Salt::Auto, |len| Salt::Bytes(len.try_into().unwrap())),
        jws: group["type"] == "EcdsaP1363Verify",
    }
}

fn check_signatures(file: (String, &str), kind: Kind) {
    check(file, |group, test| {
        let has_two_hashes = group.get("mgfSha").is_some_and(|mgf| *mgf != group["sha"]);
        if has_two_hashes || !bytes(&test["ctx"]).is_empty() {
            return None;
        }
        let Ok(public) = taken_public(kind, &bytes(&group["publicKeyDer"])) else {
            return Some(false);
        };
        let mut material = Material::plain(kind, &[]);
        material.public = &public;
        Some(
            material
                .verify(&bytes(&test["msg"]), &bytes(&test["sig"]), &manner(group))
                .unwrap(),
        )
    });
}

#[test]
fn ciphers() {
    for (name, kind, key_bits, nonce_bits) in [
        ("aes_gcm", Kind::Aes128, 128, 96),
        ("aes_gcm", Kind::Aes256, 256, 96),
        ("chacha20_poly1305", Kind::ChaCha20, 256, 96),
        ("xchacha20_poly1305", Kind::XChaCha20, 256, 192),
    ] {
        check(vectors!(aead, "{name}"), |group, test| {
            (group["keySize"] == key_bits && group["ivSize"] == nonce_bits).then(|| {
                let sealed = ["iv", "ct", "tag"].map(|part| bytes(&test[part])).concat();
                let opened = Material::plain(kind, &bytes(&test["key"]))
                    .decrypt(&sealed, &bytes(&test["aad"]));
                gives(opened.ok(), &bytes(&test["msg"]))
            })
        });
    }
}

#[test]
fn key_wrapping() {
    check(vectors!(keywrap, "aes_kwp"), |group, test| {
        let opened = unwrapped(&bytes(&test["key"]), &bytes(&test["ct"]));
        (group["keySize"] == 256).then(|| gives(opened.ok(), &bytes(&test["msg"])))
    });
}

#[test]
fn derivation() {
    check(vectors!(hkdf, "hkdf_sha256"), |_, test| {
        let len = test["size"].as_u64().unwrap().try_into().unwrap();
        let key = derived(&bytes(&test["ikm"]), &bytes(&test["info"]), len);
        (test["salt"] == "").then(|| gives(key, &bytes(&test["okm"])))
    });
}

#[test]
fn hashes_and_hmacs() {
    // Of "abc", NIST's example message.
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
        check(vectors!(mac, "hmac_{name}"), |_, test| {
            let made = mac(hash, &bytes(&test["key"]), &bytes(&test["msg"])).unwrap();
            Some(made.starts_with(&bytes(&test["tag"])))
        });
    }
}

#[test]
fn curve_signatures() {
    check_signatures(vectors!(eddsa, "ed25519"), Kind::Ed25519);
    for (bits, hashes) in [
        (256, "sha256 sha256_p1363 sha512 sha3_256"),
        (384, "sha384 sha384_p1363 sha256 sha3_512"),
        (521, "sha512 sha512_p1363"),
    ] {
        for hash in hashes.split(' ') {
            check_signatures(
                vectors!(ecdsa, "ecdsa_secp{bits}r1_{hash}"),
                kind(format!("ecdsa-p{bits}")),
            );
        }
    }
}

#[test]
fn key_agreement() {
    for bits in [256_usize, 384, 521] {
        let kind = kind(format!("ecdsa-p{bits}"));
        let Family::Ec(curve) = kind.family() else {
            panic!("no curve");
        };
        check(vectors!(ecdh, "ecdh_secp{bits}r1"), |_, test| {
            let padded = [vec![0; 66], bytes(&test["private"])].concat();
            let scalar = &padded[padded.len() - bits.div_ceil(8)..];
            let key = agreement::PrivateKey::from_private_key(curve.agreement, scalar).unwrap();
            let key: Pkcs8V1Der<'_> = key.as_der().unwrap();
            let agreed = Material::plain(kind, key.as_ref())
                .agreed(&bytes(&test["public"]), 32)
                .unwrap();
            Some(gives(
                agreed,
                &derived(&bytes(&test["shared"]), &[], 32).unwrap(),
            ))
        });
    }
}

#[test]
fn rsa_signatures() {
    for bits in [2048, 3072, 4096] {
        let kind = kind(format!("rsa-{bits}"));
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
            Kind::Rsa2048,
        );
    }
    check_signatures(vectors!(rsa_pss_verify, "rsa_pss_misc"), Kind::Rsa2048);
}

#[test]
fn rsa_decryption() {
    for bits in [2048, 3072, 4096] {
        let kind = kind(format!("rsa-{bits}"));
        check(
            vectors!(rsa_oaep, "rsa_oaep_{bits}_sha256_mgf1sha256"),
            |group, test| {
                (test["label"] == "").then(|| {
                    let key = taken(kind, &bytes(&group["privateKeyPkcs8"])).unwrap();
                    let opened = Material::plain(kind, &key).decrypt(&bytes(&test["ct"]), &[]);
                    gives(opened.ok(), &bytes(&test["msg"]))
                })
            },
        );
    }
}

#[test]
fn rsa_decryption_with_pkcs1v15() {
    check(
        vectors!(rsa_pkcs1_decrypt, "rsa_pkcs1_2048"),
        |group, test| {
            let (key, ciphertext) = (bytes(&group["privateKeyPkcs8"]), bytes(&test["ct"]));
            let opened = rsa_encryption::decrypt(&key, &ciphertext, Padding::Pkcs1v15);
            Some(gives(opened.ok(), &bytes(&test["msg"])))
        },
    );
}

#[test]
fn ml_dsa() {
    for size in [44, 65, 87] {
        let kind = kind(format!("mldsa-{size}"));
        check_signatures(vectors!(mldsa_verify, "mldsa_{size}_verify"), kind);
        check(
            vectors!(mldsa_sign, "mldsa_{size}_sign_seed"),
            |group, test| {
                let public = Material::plain(kind, &bytes(&group["privateSeed"])).public_der();
                bytes(&test["ctx"])
                    .is_empty()
                    // No seed at all is a version without a private key, which gives nothing.
                    .then(|| {
                        public.is_ok_and(|der| {
                            !der.is_empty() && der.ends_with(&bytes(&group["publicKey"]))
                        })
                    })
            },
        );
    }
}

#[test]
fn ml_kem() {
    for size in [512, 768, 1024] {
        let kind = kind(format!("mlkem-{size}"));
        let Family::MlKem(set) = kind.family() else {
            panic!("no ML-KEM");
        };
        check(vectors!(mlkem, "mlkem_{size}_keygen_seed"), |_, test| {
            let key = taken(kind, &bytes(&test["dk"])).unwrap();
            Some(set.public_of(&key).unwrap() == set.spki(&bytes(&test["ek"])))
        });
        check(vectors!(mlkem, "mlkem_{size}_encaps"), |_, test| {
            Some(taken_public(kind, &set.spki(&bytes(&test["ek"]))).is_ok())
        });
        check(
            vectors!(mlkem, "mlkem_{size}_semi_expanded_decaps"),
            |_, test| {
                let key = bytes(&test["dk"]);
                if test["comment"]
                    .as_str()
                    .unwrap()
                    .starts_with("Ciphertext too")
                {
                    return None;
                }
                let Some(secret) = test.get("K") else {
                    return Some(taken(kind, &key).is_ok());
                };
                let body = Material::plain(Kind::Aes256, &bytes(secret))
                    .encrypt(b"abc", &[])
                    .unwrap();
                let sealed = [bytes(&test["c"]), body].concat();
                Some(gives(
                    Material::plain(kind, &key).decrypt(&sealed, &[]).ok(),
                    b"abc",
                ))
            },
        );
    }
}
