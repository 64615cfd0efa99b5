//! `pki`: certificate authorities, and certificates for the callers that a role allows.
//!
//! A crate of its own, so that work on another engine does not wait for it to compile.
//!
//! | file | |
//! |---|---|
//! | `table.rs` | the endpoints |
//! | `asn1.rs`, `x509.rs` | what is signed, in DER; reading what others have signed |
//! | `keys.rs` | private keys, signatures |
//! | `name_syntax.rs` | the syntax of host names and URIs |
//! | `settings.rs`, `config.rs` | the stored settings of a mount; their endpoints |
//! | `cert_store.rs`, `revoked.rs` | stored certificates and revocations |
//! | `authorities.rs` | issuers and keys as they are stored, and the one that a request means |
//! | `role.rs`, `names.rs`, `template.rs` | what may be asked for; from there to what a certificate says |
//! | `issue.rs` | `issue`, `sign`, `sign-verbatim` |
//! | `ca.rs`, `issuers.rs`, `issuer_keys.rs` | creating CAs; managing issuers and their keys |
//! | `constraints.rs`, `renewal.rs` | name constraints; the exact subject of a renewed CA |
//! | `certs.rs`, `revocation.rs`, `ocsp.rs` | what has been issued, and what of it is revoked |
//! | `crl.rs`, `crl_cache.rs`, `crl_signing.rs` | building and caching CRLs; signing those that a client supplies |
//! | `crl_log.rs`, `crl_entries.rs` | the stored state and recent changes of a CRL; its entries in memory |
//! | `crl_lock.rs` | the queue of revocations and tidy steps |
//! | `tidy.rs`, `auto_tidy.rs` | removing expired records, on request or periodically |
//! | `tidy_settings.rs`, `tidy_bounds.rs` | what tidy removes; its limits and cutoff times |
//! | `expiry.rs`, `expiry_index.rs`, `time_index.rs` | removing expired certificates; their indexes by expiry; indexes by time |
//! | `import.rs` | the records of another server, for `strongroom operator import` |
//! | `heavy.rs` | which work runs in the pool for CPU-heavy work |
//! | `acme/` | certificates for programs that prove that they control a name |
//!
//! Invariants
//! - Private keys lie behind the HSM's layer, whatever the mount was made with.
//! - Issuing is one command at most, on any node. Nothing gets slower with the number of certificates but listing them.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic,
        clippy::wildcard_enum_match_arm
    )
)]

mod acme;
mod asn1;
mod authorities;
mod auto_tidy;
mod ca;
mod ca_subject;
mod cert_store;
mod certs;
mod compat;
mod config;
mod constraints;
mod cpu_work;
mod crl;
mod crl_cache;
mod crl_entries;
mod crl_lock;
mod crl_log;
mod crl_signing;
mod expiry;
mod expiry_index;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod import;
mod issue;
mod issuer_keys;
mod issuers;
mod keys;
mod name_rules;
mod name_syntax;
mod ocsp;
mod revocation;
mod revocation_store;
mod role;
mod settings;
mod table;
mod template;
#[cfg(test)]
mod tests;
mod tidy;
mod tidy_bounds;
mod tidy_settings;
mod time;
mod time_index;
mod x509;

pub use self::table::endpoints;
