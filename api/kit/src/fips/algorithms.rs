//! The inventory behind [`super::outside_module`]. Assessors rely on it: add an entry, here and in docs/hsm/fips.md, for every new use of cryptography that is not an approved service of the module.

use super::NonFipsAlgorithm;

const fn row(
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
    row("AES-256-GCM", &[],
        "encryption of the barrier, the keyring, seal wrap envelopes, software seals, console sessions and OIDC login state"),
    row("HKDF-SHA-256", &[],
        "derivation of the keys of seal wrap envelopes and of transit keys"),
    row("HMAC", &[],
        "token IDs, audit hashes, nonces, secret IDs, one-time passwords, request signing and transit HMACs"),
    row("SHA-1, SHA-2, SHA-3", &[],
        "hashes in signatures, the audit chain, lookups and the hash endpoints"),
    row("TLS 1.2 and 1.3", &[],
        "listeners, cluster traffic and outgoing connections, with AES-GCM, ChaCha20-Poly1305, ECDHE, X25519 and ML-KEM"),
    row("Random number generators of the kernel, AWS-LC and the rand crate", &[],
        "keys, tokens, nonces and key shares"),
    row("RSA, ECDSA, Ed25519", &[],
        "key generation, signing and verification for certificates, SSH, JWTs and transit"),
    row("AES-GCM, AES-KWP, ECDH, ML-DSA, ML-KEM", &["transit"],
        "transit keys, and their import and export"),
];

/// What remains of [`DEFAULT_BUILD`] in the `fips` build.
#[rustfmt::skip]
pub(super) const FIPS_BUILD: &[NonFipsAlgorithm] = &[
    row("AES-256-GCM with an external IV", &[],
        "encryption of seal wrap envelopes, whose key is derived from the IV; runs in the module, but not as an approved service"),
    row("AES-GCM with a derived IV", &["transit"],
        "existing convergent transit keys; runs in the module, but not as an approved service"),
    row("RSA and ECDSA over a separate hash", &["transit", "pki"],
        "transit and PKI signatures of prehashed input, or by ECDSA with another hash than the curve's; run in the module, but not as an approved service"),
    row("RSA-PSS with a salt that is not as long as the hash", &["transit"],
        "transit signatures, unless salt_length is hash"),
    row("RSA with SHA-224, SHA-3 or no hash", &["transit"],
        "transit signatures"),
    row("SHA3-224", &[],
        "the hash endpoints and transit signatures"),
    row("HMAC-SHA-3", &["transit"],
        "transit HMACs"),
    row("Ed25519 and ML-DSA keys from a seed", &["transit", "ssh"],
        "generation of transit and SSH keys from the module's random numbers, instead of by its key generation service"),
    row("ECDH with HKDF and no context", &["transit"],
        "transit key agreement; runs in the module, but not as an approved service"),
    row("X25519 together with ML-KEM", &[],
        "TLS 1.3 key exchange with peers that prefer X25519MLKEM768; only its ML-KEM part is approved"),
    row("RSA with a public exponent below 65537", &["transit", "pki", "ssh"],
        "imported keys with such an exponent, which FIPS 186-5 does not allow"),
    row("SHA-256 outside the module", &[],
        "checksums of snapshots and replicas, cache keys, fingerprints of seal keys, and identifiers"),
    row("Random number generators of the kernel and the rand crate", &[],
        "identifiers, nonces of attempts and CLI logins, placeholder passwords of migrated users, password salts, OpenPGP, RSA padding outside the module and retry delays"),
];

/// Algorithms that both builds run outside the module.
#[rustfmt::skip]
pub(super) const BOTH_BUILDS: &[NonFipsAlgorithm] = &[
    row("AES-SIV", &[],
        "encryption of stored names"),
    row("Key derivation by HMAC-SHA-256", &[],
        "subkeys for tokens, nonces and sessions, and derived transit keys that were imported; not an approved key derivation service"),
    row("HMAC-based generators", &[],
        "entropy augmentation, and the drbg option of the random endpoints"),
    row("Shamir's secret sharing", &[],
        "unseal, recovery and break-glass key shares"),
    row("X25519", &[],
        "encryption for a break-glass key, if the cluster has one"),
    row("OpenPGP", &[],
        "encryption of key shares and root tokens, if PGP keys are given"),
    row("One-time pad", &[],
        "encoding of generated root tokens"),
    row("Argon2id", &["userpass"],
        "hashes of userpass passwords"),
    row("Argon2id of a PIN", &[],
        "recognition of PINs that an HSM has rejected, if a seal or a managed key uses one"),
    row("bcrypt", &["userpass"],
        "verification of imported password hashes"),
    row("RSA-OAEP", &["pkcs11", "transit"],
        "wrapping of data keys with rsa_encrypt_local, transit encryption, and key import and export"),
    row("RSA PKCS #1 v1.5 encryption", &["transit"],
        "transit encryption with that padding scheme"),
    row("ChaCha20-Poly1305, XChaCha20-Poly1305", &["transit"],
        "transit keys of these types"),
    row("RSA and ECDSA with SHA-1", &["transit", "ssh"],
        "transit signatures with sha1, and SSH certificates with ssh-rsa"),
    row("RSA key conversion", &["transit", "ssh"],
        "transit backups, and keys in OpenSSH format"),
    row("HMAC with a key of fewer than 112 bits", &["totp", "identity"],
        "one-time passwords of such keys"),
    row("DSA", &["aws"],
        "verification of EC2 instance identity documents"),
    row("SCRAM-SHA-256, MD5, SHA-1, SHA-256, RSA", &["database"],
        "password authentication and password hashes in the PostgreSQL and MySQL drivers"),
];
