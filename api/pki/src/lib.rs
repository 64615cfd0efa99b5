//! The `pki` secrets engine: manages CAs, and issues and revokes certificates according to roles.
//!
//! It is a separate crate, so that a change to another engine does not recompile it.
//!
//! | file | |
//! |---|---|
//! | `table.rs` | the endpoints |
//! | `asn1.rs`, `x509.rs` | DER encoding; parsing and building certificates, CSRs and CRLs |
//! | `keys.rs`, `ml_dsa.rs` | private keys, signatures; what is specific to ML-DSA |
//! | `csr.rs` | what the KMIP and transit engines need for their CSRs |
//! | `name_syntax.rs`, `time.rs` | the syntax of host names and URIs; time formats |
//! | `settings.rs`, `config.rs` | the stored settings of a mount; their endpoints |
//! | `cert_store.rs`, `revocation_store.rs` | stored certificates and revocations |
//! | `authorities.rs` | stored issuers and keys, and the resolution of references to them |
//! | `role.rs`, `name_rules.rs`, `template.rs` | roles; the names that a role allows; the contents of a new certificate |
//! | `issue.rs` | `issue`, `sign`, `sign-verbatim` |
//! | `ca.rs`, `issuers.rs`, `issuer_keys.rs` | creating CAs; managing issuers and their keys |
//! | `constraints.rs`, `ca_subject.rs` | name constraints; the exact subject of a renewed CA |
//! | `certs.rs`, `revocation.rs`, `ocsp.rs` | reading certificates; revoking them; the OCSP responder |
//! | `issuer_revocation.rs`, `orphans.rs` | keeping revocations when issuers are deleted and added; the index of those without an issuer |
//! | `crl.rs`, `crl_cache.rs`, `crl_signing.rs` | building and caching CRLs; signing those that a client supplies |
//! | `crl_log.rs`, `crl_entries.rs` | the stored state and recent changes of a CRL; its entries in memory |
//! | `crl_lock.rs` | the lock that queues revocations and tidy's removals |
//! | `tidy.rs`, `auto_tidy.rs` | removing expired records, on request or periodically |
//! | `tidy_settings.rs`, `tidy_bounds.rs` | what tidy removes; its limits and cutoff times |
//! | `expiry.rs`, `expiry_index.rs`, `time_index.rs` | removing expired certificates; their indexes by expiry; indexes by time |
//! | `import.rs` | the records of another server, for `strongroom operator import` |
//! | `origin.rs` | the server from which a mount was imported, and whose rules it keeps |
//! | `cpu_work.rs` | which work runs in the CPU pool |
//! | `acme/` | the ACME server (RFC 8555) |
//!
//! Feature level 1 is the stored format of version 0.1.0. Level 2 adds
//! [`Feature::VaultSettings`](strongroom_kit::Feature::VaultSettings), and with it the time
//! indexes, the CRL log and some stored fields. Level 4 adds ML-DSA.
//!
//! Invariants
//! - Stored private keys are seal-wrapped, whatever the mount's `seal_wrap` setting, unless the
//!   server's `disable_sealwrap` suspends seal wrap for all mounts.
//! - Issuing a leaf certificate takes at most one command, can run on any node, and does not get
//!   slower as the number of certificates grows.
#![cfg_attr(test, allow(clippy::wildcard_enum_match_arm))]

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
#[doc(hidden)]
pub mod csr;
mod expiry;
mod expiry_index;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod import;
mod imported_crl;
mod issue;
mod issuer_keys;
mod issuer_revocation;
mod issuers;
mod keys;
mod ml_dsa;
mod name_rules;
mod name_syntax;
mod ocsp;
mod origin;
mod orphans;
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

pub use self::{
    crl_log::{CRL_STATE_FOLDER, advance_restored_crl},
    table::endpoints,
};
