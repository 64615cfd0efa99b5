//! The stanzas and variables of the cloud seals.

use std::sync::Arc;

use super::{Files, STATIC, load_text};
use crate::{CloudSealConfig, CloudSealKey, SealSettings};

fn load(stanza: &str, variables: &[(&str, &str)]) -> Result<Arc<CloudSealConfig>, String> {
    let text = format!("{}{stanza}\n", STATIC.split("seal").next().unwrap());
    let loaded = load_text(&text, variables).map_err(|error| format!("{error:?}"))?;
    let SealSettings::Cloud(seal) = loaded.config.seal else {
        panic!("another seal")
    };
    Ok(seal)
}

#[test]
fn the_environment_alone_configures_each_seal() {
    let variables = [
        ("VAULT_AWSKMS_SEAL_KEY_ID", "alias/a"),
        ("GOOGLE_PROJECT", "p"),
        ("GOOGLE_REGION", "global"),
        ("VAULT_GCPCKMS_SEAL_KEY_RING", "r"),
        ("GCPCKMS_WRAPPER_CRYPTO_KEY", "k"),
        ("VAULT_AZUREKEYVAULT_VAULT_NAME", "Bank"),
        ("VAULT_AZUREKEYVAULT_KEY_NAME", "Seal"),
        ("AZURE_ENVIRONMENT", "AZURECHINACLOUD"),
    ];
    for (kind, name) in [
        ("awskms", "alias/a"),
        (
            "gcpckms",
            "projects/p/locations/global/keyRings/r/cryptoKeys/k",
        ),
        ("azurekeyvault", "https://bank.vault.azure.cn/keys/seal"),
    ] {
        let seal = load("", &[&variables[..], &[("VAULT_SEAL_TYPE", kind)]].concat()).unwrap();
        assert_eq!(
            (seal.kind().seal_type(), seal.key_name().as_str()),
            (kind, name)
        );
    }
}

#[test]
fn variables_override_the_file_and_end_with_the_name_of_a_named_seal() {
    let files = Files::new();
    let secret = files.write("secret", "hunter2\n");
    let settings = format!(
        "kms_key_id = \"k\"\nregion = \"file\"\naccess_key = \"a\"\nsecret_key = \"file://{}\"\nendpoint = \"kms.example.org/\"",
        secret.display()
    );
    let variables = [("AWS_REGION", "plain"), ("AWS_REGION_dr", "named")];
    for (name, region) in [("awskms", "plain"), ("dr", "named"), ("other", "file")] {
        let stanza = format!("seal \"awskms\" {{\nname = \"{name}\"\n{settings}\n}}");
        let seal = load(&stanza, &variables).unwrap();
        assert!(
            matches!(&seal.key, CloudSealKey::Aws(key) if key.region.as_deref() == Some(region))
        );
        assert_eq!(seal.endpoint.as_deref(), Some("https://kms.example.org"));
        assert_eq!(seal.variable("AWS_SECRET_ACCESS_KEY").unwrap(), "hunter2");
        assert!(!format!("{seal:?}").contains("hunter2"));
    }
}

#[test]
fn a_named_seal_without_a_region_uses_that_of_its_arn_or_the_machine() {
    for (id, region) in [
        ("alias/a", Some("eu-west-1")),
        ("arn:aws:kms:us-east-2:1:key/1", None),
    ] {
        let stanza = format!("seal \"awskms\" {{\nname = \"dr\"\nkms_key_id = \"{id}\"\n}}");
        let seal = load(&stanza, &[("AWS_REGION", "eu-west-1")]).unwrap();
        assert!(matches!(&seal.key, CloudSealKey::Aws(key) if key.region.as_deref() == region));
    }
}

#[test]
fn mistakes_are_named() {
    for (kind, setting, expected) in [
        ("awskms", "", "kms_key_id must be set"),
        ("awskms", "access_key = \"a\"", "must be set together"),
        ("awskms", "region = \"a.b\"", "region may contain only"),
        ("awskms", "endpoint = \"ftp://a\"", "endpoint must be a URL"),
        ("awskms", "secret_key = \"env://NONE\"", "NONE is not set"),
        (
            "gcpckms",
            "key_ring = \"../a\"",
            "key_ring may contain only",
        ),
        (
            "azurekeyvault",
            "vault_name = \"a/\"",
            "vault_name may contain only",
        ),
        (
            "azurekeyvault",
            "environment = \"x\"",
            "environment must be",
        ),
        (
            "azurekeyvault",
            "client_secret = \"s\"",
            "requires tenant_id",
        ),
    ] {
        let error = load(&format!("seal \"{kind}\" {{\n{setting}\n}}"), &[]).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
