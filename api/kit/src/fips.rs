//! Whether this is the `fips` build, and which algorithms run outside the HSM and the FIPS module.

/// Whether this build uses the FIPS module of AWS-LC.
pub const ENABLED: bool = cfg!(feature = "fips");

/// A cryptographic algorithm that runs in the server's own memory, outside the FIPS module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Algorithm {
    /// Its standard name.
    pub name: &'static str,
    /// What it is used for.
    pub purpose: &'static str,
    /// The types of mounts and seals that use it. Empty: every cluster does.
    pub used_by: &'static [&'static str],
}

/// The algorithms that this build runs outside the HSM and the FIPS module.
#[must_use]
pub fn outside_module() -> Vec<Algorithm> {
    vec![Algorithm {
        name: "AES-SIV",
        purpose: "encryption of stored names",
        used_by: &[],
    }]
}
