//! Certificates for transit keys: generates CSRs, and stores the certificate chains that a CA
//! issues for them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, pem};
use x509_parser::parse_x509_certificate;

use super::{
    crypto::crypto_failure,
    key_type::TransitKeyFamily,
    material::TransitKeyMaterial,
    named_key::{LoadedTransitKey, TransitKeyMetadata},
    signature_options::{PssSaltLength, TransitSignatureOptions},
};

fn build_csr(key: &TransitKeyMaterial<'_>, template: &str) -> Result<Vec<u8>, Failure> {
    let hash = match key.kind.family() {
        TransitKeyFamily::Ec(curve) => curve.hash_name,
        TransitKeyFamily::Rsa(_) => "sha2-256",
        TransitKeyFamily::Ed25519 | TransitKeyFamily::MlDsa(_) => "none",
        TransitKeyFamily::Aead(_)
        | TransitKeyFamily::XChaCha
        | TransitKeyFamily::Hmac
        | TransitKeyFamily::MlKem(_) => return Err(crypto_failure(())),
    };
    let options = TransitSignatureOptions {
        hash: hash.to_owned(),
        prehashed: false,
        pkcs1: true,
        salt_length: PssSaltLength::HashLength,
        jws: false,
    };
    strongroom_pki::csr::from_template(template, &key.public_key_der()?, |tbs| {
        key.sign(tbs, &options)
    })
}

/// Loads a key that can have certificates: a signing key without derivation.
async fn load_signing_key(cx: Cx<'_>, name: &str) -> Result<LoadedTransitKey, Failure> {
    let loaded_key = LoadedTransitKey::find(cx, name).await?;
    let loaded_key = loaded_key
        .ok_or_else(|| Failure::BadRequest(format!("key with provided name '{name}' not found")))?;
    if !loaded_key.metadata.kind.supports_signing() {
        return Err(Failure::BadRequest(format!(
            "key type '{}' does not support signing",
            loaded_key.metadata.kind.name()
        )));
    }
    if loaded_key.metadata.derived {
        return Err(Failure::bad_request(
            "operation not supported for keys with derivation enabled",
        ));
    }
    Ok(loaded_key)
}

/// Options for generating a CSR.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct GenerateTransitCsrRequest {
    /// Name of the key.
    name: String,
    /// Version of the key. Defaults to the latest version.
    version: Option<u32>,
    /// Template CSR in PEM format, whose subject and attributes are copied. Empty generates a CSR
    /// with an empty subject.
    csr: String,
}

/// A CSR for a key.
#[derive(Serialize, JsonSchema)]
pub(super) struct TransitCsrResponse {
    /// Name of the key.
    name: String,
    /// Type of the key.
    #[serde(rename = "type")]
    kind: &'static str,
    /// CSR signed by the key, in PEM format.
    csr: String,
}

pub(super) async fn generate_csr(
    cx: Cx<'_>,
    params: GenerateTransitCsrRequest,
) -> Result<Data<TransitCsrResponse>, Failure> {
    let mut loaded_key = load_signing_key(cx, &params.name).await?;
    let type_name = loaded_key.metadata.type_name();
    let version = params
        .version
        .unwrap_or(loaded_key.metadata.latest_version());
    if !loaded_key
        .metadata
        .version_creation_ms
        .contains_key(&version)
    {
        return Err(Failure::bad_request(
            "could not create the csr: no such key version",
        ));
    }

    loaded_key
        .load_versions(cx, &params.name, vec![version])
        .await?;
    let template = params.csr;
    let csr_der = loaded_key.run_operation(move |loaded_key| {
        build_csr(&loaded_key.underived_material(version)?, &template)
    });
    let csr = pem::encode("CERTIFICATE REQUEST", &csr_der.await?).to_string();
    Ok(Data(TransitCsrResponse {
        name: params.name,
        kind: type_name,
        csr,
    }))
}

/// A certificate chain to store with a key version.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct SetTransitCertificateRequest {
    /// Name of the key.
    name: String,
    /// Version of the key. Defaults to the latest version.
    version: Option<u32>,
    /// Certificate chain in PEM format, starting with the leaf certificate of the key.
    certificate_chain: String,
}

/// The stored certificate chain.
#[derive(Serialize, JsonSchema)]
pub(super) struct SetTransitCertificateResponse {
    /// Name of the key.
    name: String,
    /// Type of the key.
    #[serde(rename = "type")]
    kind: &'static str,
    /// Certificate chain in PEM format, starting with the leaf certificate of the key.
    certificate_chain: String,
}

/// Checks that the chain begins with a leaf certificate for `key`, and returns each certificate in
/// normalized PEM. No signature is verified.
fn validate_chain(text: &str, key: &TransitKeyMaterial<'_>) -> Result<Vec<String>, Failure> {
    let rejection = |reason: &str| {
        Failure::BadRequest(format!("failed to persist certificate chain: {reason}"))
    };
    let mut certificates = Vec::new();
    let invalid = || Failure::bad_request("could not decode a PEM block in the certificate chain");

    for block in pem::blocks(text).map_err(|_| invalid())? {
        if block.label != "CERTIFICATE" {
            return Err(invalid());
        }
        let certificate = parse_x509_certificate(&block.der);
        let (_, certificate) = certificate.map_err(|_| rejection("a certificate is malformed"))?;
        if certificates.is_empty() {
            if certificate.is_ca() {
                return Err(rejection("the chain must begin with a leaf certificate"));
            }
            if certificate.public_key().raw != key.public_key_der()? {
                return Err(rejection(
                    "the leaf certificate is not for this version of the key",
                ));
            }
        }
        let text = pem::encode("CERTIFICATE", &block.der);
        certificates.push(text.trim_end().to_owned());
    }

    if certificates.is_empty() {
        return Err(Failure::bad_request(if text.is_empty() {
            "certificate_chain has no valid certificate in PEM format"
        } else {
            "could not decode a PEM block in the certificate chain"
        }));
    }
    Ok(certificates)
}

/// Stores the certificate chain of a key version.
pub(super) async fn set_certificate(
    cx: Cx<'_>,
    params: SetTransitCertificateRequest,
) -> Result<Data<SetTransitCertificateResponse>, Failure> {
    let mut loaded_key = load_signing_key(cx, &params.name).await?;
    let version_number = params
        .version
        .unwrap_or(loaded_key.metadata.latest_version());
    if !loaded_key
        .metadata
        .version_creation_ms
        .contains_key(&version_number)
    {
        return Err(Failure::bad_request(
            "failed to persist certificate chain: no such key version",
        ));
    }
    loaded_key
        .load_versions(cx, &params.name, vec![version_number])
        .await?;

    let certificates = validate_chain(
        &params.certificate_chain,
        &loaded_key.underived_material(version_number)?,
    )?;
    let mut version =
        TransitKeyMetadata::load_version(cx.store, &params.name, version_number).await?;
    version.certificates = certificates;
    loaded_key.metadata.store_with_versions(
        cx.store,
        &params.name,
        [(version_number, &version)],
    )?;
    Ok(Data(SetTransitCertificateResponse {
        name: params.name,
        kind: loaded_key.metadata.type_name(),
        certificate_chain: params.certificate_chain,
    }))
}
