//! Reads issued certificates and those of the default issuer.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use strongroom_kit::{Answer, Cx, Data, Failure, Kept as _, Keys, Raw};

use crate::{
    asn1,
    authorities::{self, Issuer, Register},
    cert_store::{self, FOLDER},
    crl::{self, Which},
    keys::Kind,
    revoked::Revocation,
    time, x509,
};

/// A certificate, CA chain or CRL.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Shown {
    /// Authority key identifier of the certificate, in colon-separated hexadecimal.
    #[serde(skip_serializing_if = "String::is_empty")]
    authority_key_id: String,
    /// CA chain of the default issuer, in PEM format. Returned only for `ca_chain`.
    #[serde(skip_serializing_if = "String::is_empty")]
    ca_chain: String,
    /// Requested certificate, chain or CRL, in PEM format.
    certificate: String,
    /// ID of the issuer whose CRL lists the certificate. Returned only if it is revoked.
    #[serde(skip_serializing_if = "Option::is_none")]
    issuer_id: Option<String>,
    /// Revocation time, in seconds since the Unix epoch. 0 if the certificate is not revoked.
    revocation_time: i64,
    /// Revocation time, in RFC 3339 format. Empty if the certificate is not revoked.
    revocation_time_rfc3339: String,
}

/// Selects a certificate.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Serial {
    /// Serial number of the certificate, in hexadecimal with colons or hyphens.
    serial: String,
}

async fn default_issuer(cx: Cx<'_>) -> Result<Issuer, Failure> {
    let register = Register::load(cx).await?;
    cx.store.need(register.issuer("")?).await
}

/// PEM without the newline at its end.
fn short(pem: String) -> String {
    pem.trim_end().to_owned()
}

async fn default_chain(cx: Cx<'_>) -> Result<String, Failure> {
    let chain = authorities::chain(cx, &default_issuer(cx).await?).await?;
    Ok(short(chain.concat()))
}

/// A certificate by its serial number, or what the words `ca`, `ca_chain`, `crl` and `delta-crl` mean.
pub(crate) async fn show(cx: Cx<'_>, Serial { serial }: Serial) -> Result<Data<Shown>, Failure> {
    let which = match serial.as_str() {
        "ca" => return Shown::of(&default_issuer(cx).await?.der()?).map(Data),
        "ca_chain" => {
            let ca_chain = default_chain(cx).await?;
            return Ok(Data(Shown {
                certificate: ca_chain.clone(),
                ca_chain,
                ..Shown::of(&default_issuer(cx).await?.der()?)?
            }));
        }
        "crl" => Which::Complete,
        "delta-crl" => Which::Delta,
        serial => return stored(cx, &cert_store::normal(serial)).await,
    };
    let crl = crl::current(cx, "", which).await?;
    Ok(Data(Shown {
        certificate: crl.pem().await?.trim_end().to_owned(),
        ..Shown::default()
    }))
}

impl Shown {
    fn of(der: &[u8]) -> Result<Self, Failure> {
        Ok(Self {
            authority_key_id: x509::authority_key_id(der)?,
            certificate: short(x509::pem("CERTIFICATE", der)),
            ..Self::default()
        })
    }
}

async fn stored(cx: Cx<'_>, serial: &str) -> Result<Data<Shown>, Failure> {
    let mut shown = Shown::of(
        &cert_store::find(cx, serial)
            .await?
            .ok_or(Failure::NotFound)?,
    )?;
    if let Some(revocation) = cx.store.get::<Revocation>(serial).await? {
        let register = Register::load(cx).await?;
        let issuer = authorities::issuer_of_crl(cx, &register, &revocation.crl).await?;
        shown.issuer_id = issuer.map(|(id, _)| id);
        shown.revocation_time = time::seconds(revocation.at);
        shown.revocation_time_rfc3339 = time::of_ms(revocation.at);
    }
    Ok(Data(shown))
}

async fn raw(cx: Cx<'_>, serial: &str) -> Result<Vec<u8>, Failure> {
    if serial == "ca" {
        return default_issuer(cx).await?.der();
    }
    Ok(cert_store::find(cx, &cert_store::normal(serial))
        .await?
        .unwrap_or_default())
}

/// The same in DER.
pub(crate) async fn der(cx: Cx<'_>, Serial { serial }: Serial) -> Result<Raw, Failure> {
    Ok(Raw("application/pkix-cert", raw(cx, &serial).await?))
}

/// The same in PEM.
pub(crate) async fn pem(cx: Cx<'_>, Serial { serial }: Serial) -> Result<Raw, Failure> {
    let text = match raw(cx, &serial).await?.as_slice() {
        [] => String::new(),
        der => short(x509::pem("CERTIFICATE", der)),
    };
    Ok(Raw("application/pem-certificate-chain", text.into_bytes()))
}

/// Where there is no issuer yet, there is nothing.
async fn has_issuer(cx: Cx<'_>) -> Result<bool, Failure> {
    Ok(!Register::load(cx).await?.default_issuer.is_empty())
}

/// The default issuer's certificate in DER.
pub(crate) async fn ca(cx: Cx<'_>, (): ()) -> Result<Raw, Failure> {
    let der = if has_issuer(cx).await? {
        default_issuer(cx).await?.der()?
    } else {
        Vec::new()
    };
    Ok(Raw("application/pkix-cert", der))
}

/// In PEM.
pub(crate) async fn ca_pem(cx: Cx<'_>, (): ()) -> Result<Raw, Failure> {
    let text = if has_issuer(cx).await? {
        short(default_issuer(cx).await?.pem()?)
    } else {
        String::new()
    };
    Ok(Raw("application/pem-certificate-chain", text.into_bytes()))
}

/// It and those that have signed it, in PEM.
pub(crate) async fn ca_chain(cx: Cx<'_>, (): ()) -> Result<Raw, Failure> {
    let text = if has_issuer(cx).await? {
        default_chain(cx).await?
    } else {
        String::new()
    };
    Ok(Raw("application/pkix-cert", text.into_bytes()))
}

/// Serial numbers of what has been issued.
pub(crate) async fn list(cx: Cx<'_>, (): ()) -> Result<Data<Keys>, Failure> {
    Keys::of(page_of(cx, FOLDER).await?)
}

/// Serial numbers of what is revoked.
pub(crate) async fn revoked(cx: Cx<'_>, (): ()) -> Result<Data<Keys>, Failure> {
    Keys::of(page_of(cx, Revocation::FOLDER).await?)
}

async fn page_of(cx: Cx<'_>, folder: &str) -> Result<Vec<String>, Failure> {
    let mut page = cx.page()?;
    page.after = cert_store::normal(&page.after);
    cx.store.list_page(folder, &page).await
}

/// Most certificates that are shown with their details.
const DETAILED: usize = 10_000;

/// The same with what they are about.
pub(crate) async fn detailed(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let keys = page_of(cx, FOLDER).await?;
    if keys.is_empty() {
        return Err(Failure::NotFound);
    }
    if keys.len() > DETAILED {
        return Err(Failure::BadRequest(format!(
            "there are {} certificates, and a detailed listing is limited to {DETAILED}: page through them with limit and after",
            keys.len()
        )));
    }
    let mut info = Map::new();
    for serial in &keys {
        if let Some(der) = cert_store::glance(cx, serial).await? {
            info.insert(serial.clone(), details(&der)?);
        }
    }
    Answer::of(&json!({ "keys": keys, "key_info": info }))
}

fn details(der: &[u8]) -> Result<Value, Failure> {
    let certificate = x509::certificate(der)?;
    let extensions = certificate.extensions().iter();
    let names = x509::alt_names(extensions.map(|one| one.parsed_extension()))?;
    let kind = Kind::of_public(certificate.public_key());
    let validity = certificate.validity();
    Ok(json!({
        "common_name": x509::part(certificate.subject(), asn1::COMMON_NAME).unwrap_or_default(),
        "dns_names": names.dns,
        "issuer": certificate.issuer().to_string(),
        "key_type": kind.map(Kind::name),
        "key_bits": kind.map(Kind::bits),
        "not_before": time::text(validity.not_before.timestamp()),
        "not_after": time::text(validity.not_after.timestamp()),
    }))
}
