//! Reads issued certificates and those of the default issuer.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Cx, Data, Failure, KeyList, RawResponse, Response, StoredRecord as _};
use strongroom_responses::pki::{PkiCertificateListEntry, PkiCertificateResponse, PkiListResponse};

use crate::{
    asn1,
    authorities::{self, IssuerKeyRegistry, PkiIssuer},
    cert_store::{self, FOLDER},
    crl::{self, CrlKind},
    keys::PkiKeyType,
    revocation_store::CertificateRevocation,
    time, x509,
};

/// Selects a certificate.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct PkiCertificatePath {
    /// Serial number of the certificate, in hexadecimal with colons or hyphens.
    serial: String,
}

async fn load_default_issuer(cx: Cx<'_>) -> Result<PkiIssuer, Failure> {
    let registry = IssuerKeyRegistry::load(cx).await?;
    cx.store
        .get_or_not_found(registry.resolve_issuer("")?)
        .await
}

/// Removes the trailing newline.
fn trim_pem(pem: String) -> String {
    pem.trim_end().to_owned()
}

async fn default_chain_pem(cx: Cx<'_>) -> Result<String, Failure> {
    let chain = authorities::chain_pem(cx, &load_default_issuer(cx).await?).await?;
    Ok(trim_pem(chain.concat()))
}

/// Reads a certificate by serial number, or the default issuer's `ca`, `ca_chain`, `crl` or
/// `delta-crl`.
pub(crate) async fn read_certificate(
    cx: Cx<'_>,
    PkiCertificatePath { serial }: PkiCertificatePath,
) -> Result<Data<PkiCertificateResponse>, Failure> {
    let crl_kind = match serial.as_str() {
        "ca" => {
            return describe_certificate(&load_default_issuer(cx).await?.certificate_der()?)
                .map(Data);
        }
        "ca_chain" => {
            let ca_chain = default_chain_pem(cx).await?;
            return Ok(Data(PkiCertificateResponse {
                certificate: ca_chain.clone(),
                ca_chain,
                ..describe_certificate(&load_default_issuer(cx).await?.certificate_der()?)?
            }));
        }
        "crl" => CrlKind::Complete,
        "delta-crl" => CrlKind::Delta,
        serial => return read_stored_certificate(cx, &cert_store::normalize_serial(serial)).await,
    };

    let crl = crl::current_crl(cx, "", crl_kind).await?;
    Ok(Data(PkiCertificateResponse {
        certificate: crl.pem().await?.trim_end().to_owned(),
        ..PkiCertificateResponse::default()
    }))
}

fn describe_certificate(der: &[u8]) -> Result<PkiCertificateResponse, Failure> {
    Ok(PkiCertificateResponse {
        authority_key_id: x509::authority_key_id(der)?,
        certificate: trim_pem(x509::encode_pem("CERTIFICATE", der)),
        ..PkiCertificateResponse::default()
    })
}

async fn read_stored_certificate(
    cx: Cx<'_>,
    serial: &str,
) -> Result<Data<PkiCertificateResponse>, Failure> {
    let mut response = describe_certificate(
        &cert_store::get(cx, serial)
            .await?
            .ok_or(Failure::NotFound)?,
    )?;
    if let Some(revocation) = cx.store.get::<CertificateRevocation>(serial).await? {
        let registry = IssuerKeyRegistry::load(cx).await?;
        let issuer = authorities::find_issuer_for_crl(cx, &registry, &revocation.crl_id).await?;
        response.issuer_id = issuer.map(|(id, _)| id);
        response.revocation_time = time::ms_to_secs(revocation.revoked_at_ms);
        response.revocation_time_rfc3339 = time::ms_to_rfc3339(revocation.revoked_at_ms);
    }
    Ok(Data(response))
}

async fn load_certificate_der(cx: Cx<'_>, serial: &str) -> Result<Vec<u8>, Failure> {
    if serial == "ca" {
        return load_default_issuer(cx).await?.certificate_der();
    }
    Ok(cert_store::get(cx, &cert_store::normalize_serial(serial))
        .await?
        .unwrap_or_default())
}

/// Returns a certificate in DER. The body is empty if there is no such certificate.
pub(crate) async fn read_certificate_der(
    cx: Cx<'_>,
    PkiCertificatePath { serial }: PkiCertificatePath,
) -> Result<RawResponse, Failure> {
    Ok(RawResponse(
        "application/pkix-cert",
        load_certificate_der(cx, &serial).await?,
    ))
}

/// Returns a certificate in PEM format. The body is empty if there is no such certificate.
pub(crate) async fn read_certificate_pem(
    cx: Cx<'_>,
    PkiCertificatePath { serial }: PkiCertificatePath,
) -> Result<RawResponse, Failure> {
    let text = match load_certificate_der(cx, &serial).await?.as_slice() {
        [] => String::new(),
        der => trim_pem(x509::encode_pem("CERTIFICATE", der)),
    };
    Ok(RawResponse(
        "application/pem-certificate-chain",
        text.into_bytes(),
    ))
}

/// Without a default issuer, `ca`, `ca/pem` and `ca_chain` return an empty body instead of an
/// error.
async fn has_default_issuer(cx: Cx<'_>) -> Result<bool, Failure> {
    Ok(!IssuerKeyRegistry::load(cx).await?.default_issuer.is_empty())
}

/// Returns the default issuer's certificate in DER.
pub(crate) async fn read_ca_der(cx: Cx<'_>, (): ()) -> Result<RawResponse, Failure> {
    let der = if has_default_issuer(cx).await? {
        load_default_issuer(cx).await?.certificate_der()?
    } else {
        Vec::new()
    };
    Ok(RawResponse("application/pkix-cert", der))
}

/// Returns the default issuer's certificate in PEM format.
pub(crate) async fn read_ca_pem(cx: Cx<'_>, (): ()) -> Result<RawResponse, Failure> {
    let text = if has_default_issuer(cx).await? {
        trim_pem(load_default_issuer(cx).await?.certificate_pem()?)
    } else {
        String::new()
    };
    Ok(RawResponse(
        "application/pem-certificate-chain",
        text.into_bytes(),
    ))
}

/// Returns the default issuer's CA chain in PEM format, starting with its own certificate.
pub(crate) async fn read_ca_chain(cx: Cx<'_>, (): ()) -> Result<RawResponse, Failure> {
    let text = if has_default_issuer(cx).await? {
        default_chain_pem(cx).await?
    } else {
        String::new()
    };
    Ok(RawResponse("application/pkix-cert", text.into_bytes()))
}

/// Lists the serial numbers of stored certificates.
pub(crate) async fn list_certificates(cx: Cx<'_>, (): ()) -> Result<Data<KeyList>, Failure> {
    KeyList::or_not_found(list_serials_page(cx, FOLDER).await?)
}

/// Lists the serial numbers of revoked certificates.
pub(crate) async fn list_revoked(cx: Cx<'_>, (): ()) -> Result<Data<KeyList>, Failure> {
    KeyList::or_not_found(list_serials_page(cx, CertificateRevocation::FOLDER).await?)
}

async fn list_serials_page(cx: Cx<'_>, folder: &str) -> Result<Vec<String>, Failure> {
    let mut page = cx.page()?;
    page.after = cert_store::normalize_serial(&page.after);
    cx.store.list_page(folder, &page).await
}

/// Maximum number of certificates in one detailed listing.
const MAX_DETAILED_CERTIFICATES: usize = 10_000;

/// Lists stored certificates with their names, key types and validity periods.
pub(crate) async fn list_certificates_detailed(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let keys = list_serials_page(cx, FOLDER).await?;
    if keys.is_empty() {
        return Err(Failure::NotFound);
    }
    if keys.len() > MAX_DETAILED_CERTIFICATES {
        return Err(Failure::BadRequest(format!(
            "there are {} certificates, and a detailed listing is limited to \
             {MAX_DETAILED_CERTIFICATES}: page through them with limit and after",
            keys.len()
        )));
    }

    let mut key_info = BTreeMap::new();
    for serial in &keys {
        if let Some(der) = cert_store::get_untracked(cx, serial).await? {
            key_info.insert(serial.clone(), certificate_details(&der)?);
        }
    }
    Response::from_data(&PkiListResponse { key_info, keys })
}

fn certificate_details(der: &[u8]) -> Result<PkiCertificateListEntry, Failure> {
    let certificate = x509::parse_certificate(der)?;
    let extensions = certificate.extensions().iter();
    let names = x509::parse_sans(extensions.map(|extension| extension.parsed_extension()))?;
    let key_type = PkiKeyType::from_spki(certificate.public_key());
    let validity = certificate.validity();
    Ok(PkiCertificateListEntry {
        common_name: x509::first_attribute(certificate.subject(), asn1::COMMON_NAME)
            .unwrap_or_default(),
        dns_names: names.dns,
        issuer: certificate.issuer().to_string(),
        key_type: key_type.map(|key_type| key_type.name().into()),
        key_bits: key_type.map(PkiKeyType::bits),
        not_before: time::secs_to_rfc3339(validity.not_before.timestamp()),
        not_after: time::secs_to_rfc3339(validity.not_after.timestamp()),
    })
}
