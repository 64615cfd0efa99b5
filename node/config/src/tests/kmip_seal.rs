//! The stanza and the variables of the KMIP seal.

use std::{sync::Arc, time::Duration};

use super::{STATIC, load_text};
use crate::{KmipSealConfig, SealSettings, TlsVersion, listener_algorithms::version_of};

const REQUIRED: &str = "endpoint = \"kms\"\nkms_key_id = 007\n";

/// The client certificate and its key come from the environment.
fn load(stanza: &str, variables: &[(&str, &str)]) -> Result<Arc<KmipSealConfig>, String> {
    let identity = rcgen::generate_simple_self_signed(["client".to_owned()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let pem = identity.cert.pem() + &identity.signing_key.serialize_pem();
    std::fs::write(&file, pem).unwrap();
    let path = file.path().to_str().unwrap();
    let files = [
        ("BAO_KMIP_CLIENT_CERT", path),
        ("BAO_KMIP_CLIENT_KEY", path),
    ];

    let text = format!("{}{stanza}\n", STATIC.split("seal").next().unwrap());
    let loaded = load_text(&text, &[&files[..], variables].concat());
    let SealSettings::Kmip(seal) = loaded.map_err(|error| format!("{error:?}"))?.config.seal else {
        panic!("another seal")
    };
    Ok(seal)
}

fn load_with(settings: &str, variables: &[(&str, &str)]) -> Result<Arc<KmipSealConfig>, String> {
    load(&format!("seal \"kmip\" {{\n{settings}\n}}"), variables)
}

#[test]
fn the_defaults_are_those_of_openbao() {
    let seal = load_with(REQUIRED, &[]).unwrap();
    assert_eq!(
        (&*seal.host, seal.port, &*seal.key_id),
        ("kms", 5696, "007")
    );
    assert_eq!(seal.timeout, Duration::from_secs(10));
}

#[test]
fn the_environment_alone_configures_the_seal() {
    let suites = "TLS_RSA_WITH_AES_128_CBC_SHA256, TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    let variables = [
        ("BAO_SEAL_TYPE", "kmip"),
        ("BAO_KMIP_ENDPOINT", "[::1]:1234"),
        ("BAO_KMIP_WRAPPER_KEY_ID", "first"),
        ("VAULT_KMIP_SEAL_KEY_ID", "second"),
        ("BAO_KMIP_TIMEOUT", "3"),
        ("BAO_KMIP_ENCRYPT_ALG", "AES_GCM"),
        ("BAO_KMIP_TLS12_CIPHERS", suites),
    ];
    let seal = load("", &variables).unwrap();
    assert_eq!(
        (&*seal.host, seal.port, &*seal.key_id),
        ("::1", 1234, "first")
    );
    assert_eq!(seal.timeout, Duration::from_secs(3));
    let suites = seal.cipher_suites.iter();
    let tls12 = suites.filter(|suite| version_of(**suite) == TlsVersion::Tls12);
    assert_eq!(tls12.count(), 1);
    assert!(seal.cipher_suites.len() > 1, "TLS 1.3 is not restricted");
}

#[test]
fn invalid_settings_are_errors() {
    let error = load_with("", &[]).unwrap_err();
    assert!(error.contains("endpoint must be set") && error.contains("kms_key_id must be set"));
    for (variable, value, expected) in [
        ("ENDPOINT", "https://kms:5696", "a host and a port"),
        ("ENDPOINT", "user@kms:5696", "a host and a port"),
        ("ENDPOINT", "kms:70000", "a host and a port"),
        ("ENDPOINT", ":5696", "a host and a port"),
        ("SEAL_KEY_ID", "a/keys/b", "kms_key_id must be"),
        ("TIMEOUT", "0", "from 1 to 300 seconds"),
        (
            "ENCRYPT_ALG",
            "RSA_OAEP_SHA256",
            "RSA keys are not supported",
        ),
        (
            "TLS12_CIPHERS",
            "TLS_RSA_WITH_AES_128_CBC_SHA256",
            "no supported cipher suite",
        ),
        ("CA_CERT", "/nonexistent/ca.pem", "ca.pem cannot be read"),
        ("SERVER_NAME", "a b", "not a valid TLS server name"),
    ] {
        let error = load_with(REQUIRED, &[(&format!("BAO_KMIP_{variable}"), value)]).unwrap_err();
        assert!(error.contains(expected), "{value}: {error}");
    }
}
