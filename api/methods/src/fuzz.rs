//! Fuzz targets for `deploy/fuzz`: valid seed inputs, and the properties that must hold for any
//! input.

/// A function that returns valid seed inputs, and one that checks an input and returns whether the
/// parser accepted it.
pub type AuthFuzzTarget = (fn() -> Vec<Vec<u8>>, fn(&[u8]) -> bool);

/// JWTs, key sets and PEM keys.
pub const JOSE: &[AuthFuzzTarget] = crate::jose::fuzz::PARSERS;
/// Client certificates, CRLs and OCSP responses.
pub const DER: &[AuthFuzzTarget] = crate::cert::fuzz::PARSERS;
/// LDAP responses, filters and DNs.
pub const LDAP: &[AuthFuzzTarget] = crate::ldap::fuzz::PARSERS;
/// PKCS #7 messages, role tags and responses of EC2.
pub const AWS: &[AuthFuzzTarget] = crate::aws::ec2::fuzz::PARSERS;

#[test]
fn every_parser_accepts_its_seeds() {
    for (parser, (seeds, check)) in [JOSE, DER, LDAP, AWS].concat().into_iter().enumerate() {
        for (index, seed) in seeds().iter().enumerate() {
            assert!(check(seed), "parser {parser}, seed {index}");
        }
    }
}
