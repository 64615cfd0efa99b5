use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use strongroom_api::mounts::Mount;
use strongroom_kit::{Operation, pem};

use crate::{
    FindingEffect, SourceProduct,
    testing::{ConvertedTestMount, convert_mount, source_snapshot},
};

const KEY: &str = "MHcCAQEEIAwtePr0Ikx4PkoNqMXUOolgFUH8Jx08uV5KmCwXHJTEoAoGCCqGSM49AwEHoUQDQgAELzSeAVP+9gNvdOIBbYjBbLiIGX5UXn22dzx0Srk2ZK9T0X6+fNYmTXu8HmrVFpuADXkdt8HJVQ327/VsQqhNnQ==";
const ROOT: &str = "MIIBITCByKADAgECAgEBMAoGCCqGSM49BAMCMA8xDTALBgNVBAMMBFJvb3QwIBcNMjAwMTAxMDAwMDAwWhgPMjA2MDAxMDEwMDAwMDBaMA8xDTALBgNVBAMMBFJvb3QwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQvNJ4BU/72A2904gFtiMFsuIgZflRefbZ3PHRKuTZkr1PRfr581iZNe7weatUWm4ANeR23wclVDfbv9WxCqE2doxMwETAPBgNVHRMBAf8EBTADAQH/MAoGCCqGSM49BAMCA0gAMEUCIC0r0DSwo17KGYNMB4wyJtpFe5UwHuMGe2eMaO2T8qQzAiEAk3+GT+c9qVTTCDwyYqpHGeq1ZtP9kQmctkY37dhWiTo=";
/// Certificates of [`ROOT`] with the serial numbers `0a:0b` and `0c:0d`. The second has expired.
const LEAVES: [&str; 2] = [
    "MIIBGzCBw6ADAgECAgIKCzAKBggqhkjOPQQDAjAPMQ0wCwYDVQQDDARSb290MCAXDTIwMDEwMTAwMDAwMFoYDzIwNTAwMTAxMDAwMDAwWjAMMQowCAYDVQQDDAFhMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAELzSeAVP+9gNvdOIBbYjBbLiIGX5UXn22dzx0Srk2ZK9T0X6+fNYmTXu8HmrVFpuADXkdt8HJVQ327/VsQqhNnaMQMA4wDAYDVR0TAQH/BAIwADAKBggqhkjOPQQDAgNHADBEAiB+ZK0XZ5IVyXrW4OUAM203fyDNCjzy8CdJnbFII1byrQIgP0z2T+NdL58qfAjXpBeSd+bpLLlAW/59u9wo/NTwCyo=",
    "MIIBGjCBwaADAgECAgIMDTAKBggqhkjOPQQDAjAPMQ0wCwYDVQQDDARSb290MB4XDTIwMDEwMTAwMDAwMFoXDTIxMDEwMTAwMDAwMFowDDEKMAgGA1UEAwwBYjBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABC80ngFT/vYDb3TiAW2IwWy4iBl+VF59tnc8dEq5NmSvU9F+vnzWJk17vB5q1RabgA15HbfByVUN9u/1bEKoTZ2jEDAOMAwGA1UdEwEB/wQCMAAwCgYIKoZIzj0EAwIDSAAwRQIhANqEi2U+IbMFuZgbqbyid77PPOwmIz5RjiTkU0m5iFcBAiAklRoHmMuB+1R94/oCDdmPeACoedGzfqPpLG2dw+Wnbg==",
];

/// A mount from before there were several issuers, with these further records.
fn legacy_mount(more: &[(&str, Value)]) -> ConvertedTestMount {
    let text = |label, der| pem::encode(label, &BASE64_STANDARD.decode(der).unwrap()).to_string();
    let revoked = |der| json!({"certificate_bytes": der, "revocation_time": 1_600_000_000});
    let bundle = json!({"private_key": text("EC PRIVATE KEY", KEY), "certificate": text("CERTIFICATE", ROOT)});
    let records = [
        ("config/ca_bundle", bundle),
        ("revoked/0a:0b", revoked(LEAVES[0])),
        ("revoked/0c-0d", revoked(LEAVES[1])),
    ];
    let records = records.iter().chain(more);
    let source = source_snapshot(
        SourceProduct::Vault,
        records.map(|(path, json)| (*path, json.to_string())),
    );
    let converted = convert_mount(
        &source,
        Mount::new("pki/", "pki", ""),
        Vec::new(),
        super::convert,
    );
    assert!(
        converted.pending_paths.is_empty(),
        "{:?}",
        converted.pending_paths
    );
    converted
}

fn read(converted: &ConvertedTestMount, path: &str) -> Value {
    converted.mount.data(Operation::Read, path, "{}").unwrap()
}

/// Whether the CRL has each of [`LEAVES`].
fn listed(converted: &ConvertedTestMount) -> [bool; 2] {
    let der = pem::first(
        read(converted, "issuer/default/crl")["crl"]
            .as_str()
            .unwrap(),
    )
    .unwrap();
    [[2_u8, 2, 10, 11], [2, 2, 12, 13]].map(|serial| der.windows(4).any(|bytes| bytes == serial))
}

#[test]
fn legacy_revocations_are_on_the_first_crl_until_tidy_removes_them() {
    let converted = legacy_mount(&[]);
    assert_eq!(converted.findings, []);
    assert_eq!(
        read(&converted, "cert/0a:0b")["revocation_time"],
        1_600_000_000
    );
    assert_eq!(listed(&converted), [true, true]);
    let tidy = json!({"tidy_revoked_certs": true});
    converted
        .mount
        .run_blocking(Operation::Write, "tidy", tidy)
        .unwrap();
    assert_eq!(listed(&converted), [true, false]);
}

#[test]
fn a_malformed_revocation_disables_crls_and_ocsp() {
    let mut converted = legacy_mount(&[("revoked/0e", json!({"certificate_bytes": "AAAA"}))]);
    // The process caches CRLs by accessor.
    converted.mount.accessor = "pki_malformed";
    let effects: Vec<_> = converted.findings.iter().map(|it| it.effect).collect();
    assert_eq!(
        effects,
        [FindingEffect::NotImported, FindingEffect::Disabled]
    );
    assert_eq!(
        read(&converted, "issuer/default")["usage"],
        "issuing-certificates,read-only"
    );
    assert!(
        converted
            .mount
            .run_blocking(Operation::Read, "crl", "{}")
            .is_err()
    );
}

#[test]
fn a_legacy_role_gains_no_permissions_from_newer_defaults() {
    let role = json!({
        "lease": "1h", "max_ttl": "2h", "allowed_domains": "a.test,b.test", "allowed_base_domain": "c.test", "allow_base_domain": true,
        "key_type": "rsa", "key_bits": 2048,
    });
    let role = read(&legacy_mount(&[("role/old", role)]), "roles/old");
    let expected = json!({
        "ttl": 3600, "max_ttl": 7200, "allowed_domains": ["a.test", "b.test", "c.test"], "allow_bare_domains": true, "generate_lease": true,
        "allow_ip_sans": false, "allow_localhost": false, "use_csr_sans": false, "key_usage": [], "not_before_bound": "forbid",
    });
    for (field, value) in expected.as_object().unwrap() {
        assert_eq!(&role[field], value, "{field}");
    }
}
