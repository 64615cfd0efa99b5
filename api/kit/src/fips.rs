//! FIPS mode: whether this is the `fips` build, which algorithms it rejects, and which run outside
//! the HSM and the FIPS module.

mod algorithms;

use crate::Failure;
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::fips::*;

/// Whether this build uses the FIPS module of AWS-LC.
pub const ENABLED: bool = cfg!(feature = "fips");

/// 112 bits (NIST SP 800-131A).
const MIN_HMAC_KEY_LEN: usize = 14;

/// A cryptographic algorithm that runs in the server's own memory, outside the FIPS module or its
/// approved services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NonFipsAlgorithm {
    /// Its standard name.
    pub name: &'static str,
    /// What the server uses it for.
    pub purpose: &'static str,
    /// The mount and seal types that use it. Empty if every cluster uses it.
    pub used_by: &'static [&'static str],
}

/// The algorithms that this build runs outside the HSM and the FIPS module's approved services.
#[must_use]
pub fn outside_module() -> Vec<NonFipsAlgorithm> {
    let build_specific = if ENABLED {
        algorithms::FIPS_BUILD
    } else {
        algorithms::DEFAULT_BUILD
    };
    [build_specific, algorithms::BOTH_BUILDS].concat()
}

/// The name and version of the FIPS module. `None` in the default build.
#[must_use]
pub fn module() -> Option<String> {
    ENABLED.then(|| format!("AWS-LC FIPS {}", aws_lc_rs::awslc_version()))
}

/// In the `fips` build, checks that the module is in FIPS mode and that TLS uses only its approved
/// algorithms.
pub fn check_mode(tls: &rustls::crypto::CryptoProvider) -> Result<(), &'static str> {
    if ENABLED && aws_lc_rs::try_fips_mode().is_err() {
        return Err("this is a FIPS build, but the AWS-LC module is not in FIPS mode");
    }
    if ENABLED && !tls.fips() {
        return Err("this is a FIPS build, but the TLS provider is not in FIPS mode");
    }
    Ok(())
}

/// In the `fips` build, returns a 400 saying that `subject`, such as "a key of type x", is not
/// approved. Always succeeds in the default build.
pub fn reject_unapproved(subject: &str) -> Result<(), Failure> {
    unapproved_message(subject).map_or(Ok(()), |reason| Err(Failure::BadRequest(reason)))
}

/// The message of [`reject_unapproved`]. `None` in the default build.
#[must_use]
pub fn unapproved_message(subject: &str) -> Option<String> {
    ENABLED.then(|| {
        format!("{subject} is not approved under FIPS 140-3, and this server runs in FIPS mode")
    })
}

/// In the `fips` build, rejects a new HMAC key of `len` bytes if it is too short.
pub fn check_hmac_key(len: usize) -> Result<(), Failure> {
    if len < MIN_HMAC_KEY_LEN {
        reject_unapproved(&format!(
            "an HMAC key of fewer than {MIN_HMAC_KEY_LEN} bytes"
        ))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_fips_build_has_a_fips_module_and_rejects_unapproved_cryptography() {
        assert_eq!(aws_lc_rs::try_fips_mode().is_ok(), ENABLED);
        assert_eq!(module().is_some(), ENABLED);
        assert_eq!(check_hmac_key(13).is_err(), ENABLED);
        assert!(check_hmac_key(14).is_ok());
        let mut tls = rustls::crypto::aws_lc_rs::default_provider();
        assert_eq!(check_mode(&tls), Ok(()));
        assert_eq!(tls.kx_groups[0].name(), rustls::NamedGroup::X25519MLKEM768);
        tls.kx_groups
            .push(rustls::crypto::aws_lc_rs::kx_group::X25519);
        assert_eq!(check_mode(&tls).is_err(), ENABLED);
    }

    #[test]
    fn the_manual_lists_every_algorithm_outside_the_fips_module() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/hsm/fips.md");
        let manual = std::fs::read_to_string(path).unwrap();
        for NonFipsAlgorithm { name, purpose, .. } in
            [algorithms::FIPS_BUILD, algorithms::BOTH_BUILDS].concat()
        {
            let row = format!("| {name} | {purpose} |");
            assert!(manual.contains(&row), "missing: {row}");
        }
    }
}
