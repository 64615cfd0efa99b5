//! The inventory behind [`super::outside_module`]. Compliance auditors rely on it: add an entry,
//! here and in docs/hsm/fips.md, for every new use of cryptography that is not an approved service
//! of the module.
//!
//! *The module* is the FIPS module of AWS-LC.

use super::NonFipsAlgorithm;

const fn algorithm(
    name: &'static str,
    used_by: &'static [&'static str],
    purpose: &'static str,
) -> NonFipsAlgorithm {
    NonFipsAlgorithm {
        name,
        purpose,
        used_by,
    }
}

/// Algorithms that run outside the FIPS module only because the default build has none.
#[rustfmt::skip]
pub(super) const DEFAULT_BUILD: &[NonFipsAlgorithm] = &[
    algorithm("AES-256-GCM", &[],
        "encryption of the barrier, the keyring, seal wrap envelopes, software seals, console sessions and OIDC login state"),
    algorithm("HKDF-SHA-256", &[],
        "derivation of the keys of seal wrap envelopes and of transit keys"),
    algorithm("HMAC", &[],
        "token IDs, audit hashes, nonces, secret IDs, one-time passwords, request signing and transit HMACs"),
    algorithm("SHA-1, SHA-2, SHA-3", &[],
        "hashes in signatures, the audit chain, lookups and the hash endpoints"),
    algorithm("TLS 1.2 and 1.3", &[],
        "listeners, cluster traffic and outgoing connections, with AES-GCM, ChaCha20-Poly1305, ECDHE, X25519 and ML-KEM"),
    algorithm("Random number generators of the kernel, AWS-LC and the rand crate", &[],
        "keys, tokens, nonces and key shares"),
    algorithm("RSA, ECDSA, Ed25519", &[],
        "key generation, signing and verification for certificates, SSH, JWTs and transit"),
    algorithm("AES-GCM, AES-KWP, ECDH, ML-DSA, ML-KEM", &["transit"],
        "transit keys, and their import and export"),
    algorithm("ML-DSA", &["pki"],
        "keys and signatures of certificates, CSRs, CRLs and OCSP responses"),
    algorithm("AES-GCM, AES-CBC, AES-CFB, AES-CTR, AES-ECB, AES-KW", &["kmip"],
        "the Encrypt and Decrypt operations of KMIP, and wrapped keys"),
];

/// The uses in [`DEFAULT_BUILD`] that are not an approved service even in the `fips` build.
#[rustfmt::skip]
pub(super) const FIPS_BUILD: &[NonFipsAlgorithm] = &[
    algorithm("AES-256-GCM with an external IV", &[],
        "encryption of seal wrap envelopes, whose key is derived from the IV; runs in the module, but not as an approved service"),
    algorithm("AES-GCM with a derived IV", &["transit"],
        "existing convergent transit keys; runs in the module, but not as an approved service"),
    algorithm("AES-GCM with an IV from outside the module", &["kmip"],
        "the Encrypt operation of KMIP; runs in the module, but not as an approved service"),
    algorithm("RSA and ECDSA over a separate hash", &["transit", "pki"],
        "transit and PKI signatures of prehashed input, or by ECDSA with another hash than the curve's; run in the module, but not as an approved service"),
    algorithm("RSA-PSS with a salt that is not as long as the hash", &["transit"],
        "transit signatures, unless salt_length is hash"),
    algorithm("RSA with SHA-224, SHA-3 or no hash", &["transit"],
        "transit signatures"),
    algorithm("SHA3-224", &[],
        "the hash endpoints and transit signatures"),
    algorithm("HMAC-SHA-3", &["transit"],
        "transit HMACs"),
    algorithm("Ed25519 and ML-DSA keys from a seed", &["transit", "pki", "ssh"],
        "generation of transit, PKI and SSH keys from the module's random numbers, instead of by its key generation service"),
    algorithm("ECDH with HKDF and no context", &["transit"],
        "transit key agreement; runs in the module, but not as an approved service"),
    algorithm("X25519 together with ML-KEM", &[],
        "TLS 1.3 key exchange with peers that prefer X25519MLKEM768; only its ML-KEM part is approved"),
    algorithm("RSA with a public exponent below 65537", &["transit", "pki", "ssh"],
        "imported keys with such an exponent, which FIPS 186-5 does not allow"),
    algorithm("SHA-256 outside the module", &[],
        "checksums of snapshots and replicas, cache keys, fingerprints of seal keys, and identifiers"),
    algorithm("Random number generators of the kernel and the rand crate", &[],
        "identifiers, nonces of attempts and CLI logins, placeholder passwords of migrated users, password salts, OpenPGP, RSA padding outside the module and retry delays"),
];

/// Algorithms that both builds run outside the module.
#[rustfmt::skip]
pub(super) const BOTH_BUILDS: &[NonFipsAlgorithm] = &[
    algorithm("AES-SIV", &[],
        "encryption of stored names"),
    algorithm("Key derivation by HMAC-SHA-256", &[],
        "subkeys for tokens, nonces and sessions, and derived transit keys that were imported; not an approved key derivation service"),
    algorithm("HMAC-based generators", &[],
        "entropy augmentation, and the drbg option of the random endpoints"),
    algorithm("Shamir's secret sharing", &[],
        "unseal, recovery and break-glass key shares"),
    algorithm("X25519", &[],
        "encryption for a break-glass key, if the cluster has one"),
    algorithm("OpenPGP", &[],
        "encryption of key shares and root tokens, if PGP keys are given"),
    algorithm("One-time pad", &[],
        "encoding of generated root tokens"),
    algorithm("Argon2id", &["userpass"],
        "hashes of userpass passwords"),
    algorithm("Argon2id of a PIN", &[],
        "recognition of PINs that an HSM has rejected, if a seal or a managed key uses one"),
    algorithm("bcrypt", &["userpass"],
        "verification of imported password hashes"),
    algorithm("RSA-OAEP", &["pkcs11", "transit"],
        "wrapping of data keys with rsa_encrypt_local, transit encryption, and key import and export"),
    algorithm("RSA PKCS #1 v1.5 encryption", &["transit"],
        "transit encryption with that padding scheme"),
    algorithm("ChaCha20-Poly1305, XChaCha20-Poly1305", &["transit"],
        "transit keys of these types"),
    algorithm("RSA and ECDSA with SHA-1", &["transit", "ssh"],
        "transit signatures with sha1, and SSH certificates with ssh-rsa"),
    algorithm("RSA key conversion", &["transit", "ssh"],
        "transit backups, and keys in OpenSSH format"),
    algorithm("HMAC with a key of fewer than 112 bits", &["totp", "identity"],
        "one-time passwords of such keys"),
    algorithm("DSA", &["aws"],
        "verification of EC2 instance identity documents"),
    algorithm("SCRAM-SHA-256, MD5, SHA-1, SHA-256, RSA", &["database"],
        "password authentication and password hashes in the PostgreSQL and MySQL drivers"),
];
