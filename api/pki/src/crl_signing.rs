//! `resign-crls` and `sign-revocation-list`: CRLs whose entries come from the request. Nothing is stored.

use std::collections::{BTreeMap, btree_map::Entry};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Answer, Cx, Failure, Seconds, encoding, pem};
use x509_parser::{prelude::FromDer as _, revocation_list::CertificateRevocationList};

use crate::{
    asn1::{self, Extension},
    authorities::Signer,
    crl::{self, CrlResponse},
    heavy, keys, time,
    x509::{self, Crl, Revoked},
};

/// CRLs from which verifying their signatures is heavy work.
const MANY_CRLS: usize = 8;

/// Declares a request with the fields that both endpoints have.
macro_rules! crl_request {
    ($(#[$about:meta])* $name:ident { $($(#[$field_about:meta])* $field:ident: $kind:ty,)* }) => {
        $(#[$about])*
        #[derive(Default, Deserialize, JsonSchema)]
        #[serde(default)]
        pub(crate) struct $name {
            /// ID or name of the issuer, or `default`.
            issuer_ref: String,
            /// Value of the CRL number extension.
            crl_number: u64,
            /// Number of the complete CRL on which this delta CRL is based. -1 creates a complete CRL.
            #[schemars(extend("default" = -1))]
            delta_crl_base_number: Option<i64>,
            /// Validity period of the CRL.
            #[schemars(extend("default" = 259200))]
            next_update: Option<Seconds>,
            /// Format of the returned CRL. `der` is base64-encoded.
            #[schemars(extend("enum" = ["pem", "der"], "default" = "pem"))]
            format: String,
            $($(#[$field_about])* $field: $kind,)*
        }

        impl $name {
            fn options(&self) -> Result<Options, Failure> {
                Options::new(self.crl_number, self.delta_crl_base_number, self.next_update, &self.format)
            }
        }
    };
}

crl_request! {
    /// CRLs to combine and sign.
    ResignRequest {
        /// CRLs to combine, one in each item, in PEM format. This issuer must have signed them.
        crls: Vec<String>,
    }
}

crl_request! {
    /// The contents of a CRL to sign.
    SignRequest {
        /// Entries of the CRL: objects with `serial_number`, `revocation_time` and optionally `extensions`.
        revoked_certs: Vec<RequestedEntry>,
        /// Further extensions of the CRL: objects with `id`, `critical` and `value`.
        extensions: Vec<RequestedExtension>,
    }
}

#[derive(Deserialize, JsonSchema)]
struct RequestedEntry {
    /// Serial number of the revoked certificate, in hexadecimal, optionally with colons or hyphens.
    serial_number: String,
    /// Revocation time, in RFC 3339 format or in seconds since the Unix epoch.
    revocation_time: String,
    /// Extensions of the entry, such as its reason code.
    #[serde(default)]
    extensions: Vec<RequestedExtension>,
}

#[derive(Deserialize, JsonSchema)]
struct RequestedExtension {
    /// OID of the extension.
    id: String,
    /// Marks the extension as critical: clients that do not recognize it must reject the CRL.
    #[serde(default)]
    critical: bool,
    /// Base64-encoded DER value of the extension.
    value: String,
}

/// Signs one CRL with the entries of several.
pub(crate) async fn resign(cx: Cx<'_>, request: ResignRequest) -> Result<Answer, Failure> {
    let options = request.options()?;
    let signer = Signer::find(cx, &request.issuer_ref, "crl-signing").await?;
    let (crls, issuer) = (request.crls, signer.der.clone());
    let is_heavy = crls.len() >= MANY_CRLS
        || crls.iter().map(String::len).sum::<usize>() >= heavy::LARGE_BYTES;
    let (entries, has_conflict) = heavy::run_if(is_heavy, move || merge(&crls, &issuer)).await??;
    let answer = options.sign(cx, &signer, entries, Vec::new()).await?;
    if has_conflict {
        return Ok(answer.warn("Duplicate serial numbers with different revocation times detected, using the oldest revocation time"));
    }
    Ok(answer)
}

/// The encoded entries of all `crls`, and whether a serial number had several revocation times.
fn merge(crls: &[String], issuer: &[u8]) -> Result<(Vec<u8>, bool), Failure> {
    let (mut merged, mut has_conflict) = (BTreeMap::new(), false);
    for (index, text) in crls.iter().enumerate() {
        let entries = entries_of(text, issuer)
            .map_err(|why| Failure::BadRequest(format!("CRL index: {index} {why}")))?;
        for entry in entries {
            match merged.entry(entry.serial.clone()) {
                Entry::Vacant(place) => {
                    place.insert(entry);
                }
                Entry::Occupied(mut known) => {
                    has_conflict |= entry.at != known.get().at;
                    if entry.at < known.get().at {
                        known.insert(entry);
                    }
                }
            }
        }
    }
    Ok((
        merged.values().flat_map(Revoked::der).collect(),
        has_conflict,
    ))
}

/// The entries of a CRL that the owner of the certificate `issuer` has signed.
fn entries_of(text: &str, issuer: &[u8]) -> Result<Vec<Revoked>, Failure> {
    let blocks = pem::blocks(text).unwrap_or_default();
    let [block] = blocks.as_slice() else {
        return Err(Failure::bad("should be exactly one PEM block"));
    };
    let Ok(([], crl)) = CertificateRevocationList::from_der(&block.der) else {
        return Err(Failure::bad("could not be parsed"));
    };
    let issuer = x509::certificate(issuer)?;
    let (signed, signature) = (crl.tbs_cert_list.as_ref(), &crl.signature_value.data);
    if crl.issuer().as_raw() != issuer.subject().as_raw()
        || !keys::verifies(
            issuer.public_key(),
            &crl.signature_algorithm,
            signed,
            signature,
        )
    {
        return Err(Failure::bad("was not signed by requested issuer"));
    }
    let entries = crl.iter_revoked_certificates().map(|entry| Revoked {
        serial: entry.raw_serial().to_vec(),
        at: entry.revocation_date.timestamp(),
        extensions: entry
            .extensions()
            .iter()
            .filter_map(x509::taken_over)
            .collect(),
    });
    Ok(entries.collect())
}

/// Signs a CRL with the entries and extensions of the request.
pub(crate) async fn sign(cx: Cx<'_>, request: SignRequest) -> Result<Answer, Failure> {
    let options = request.options()?;
    let requested = request.revoked_certs;
    let is_heavy = requested.len() >= heavy::MANY_ENTRIES;
    let entries = heavy::run_if(is_heavy, move || encode_entries(&requested)).await??;
    let extensions = parse_extensions(&request.extensions)?;
    let signer = Signer::find(cx, &request.issuer_ref, "crl-signing").await?;
    options.sign(cx, &signer, entries, extensions).await
}

fn encode_entries(requested: &[RequestedEntry]) -> Result<Vec<u8>, Failure> {
    let mut der = Vec::new();
    for (index, entry) in requested.iter().enumerate() {
        let revoked = entry
            .parse()
            .map_err(|why| Failure::BadRequest(format!("revoked_certs entry {index}: {why}")))?;
        der.extend(revoked.der());
    }
    Ok(der)
}

impl RequestedEntry {
    fn parse(&self) -> Result<Revoked, Failure> {
        let serial = hex::decode(self.serial_number.trim().replace([':', '-'], ""));
        let serial = serial.ok().filter(|serial| !serial.is_empty());
        let at = self.revocation_time.trim();
        Ok(Revoked {
            serial: serial.ok_or_else(|| {
                Failure::bad("serial_number must be bytes in hexadecimal, such as 0a:1b")
            })?,
            at: at.parse().or_else(|_| time::parse(at))?,
            extensions: parse_extensions(&self.extensions)?,
        })
    }
}

fn parse_extensions(requested: &[RequestedExtension]) -> Result<Vec<Extension>, Failure> {
    let reserved = [asn1::AUTHORITY_KEY_ID, asn1::CRL_NUMBER, asn1::DELTA_CRL];
    let mut extensions: Vec<Extension> = Vec::new();
    for (index, extension) in requested.iter().enumerate() {
        let invalid = |why: &str| {
            Failure::BadRequest(format!("failed parsing extension entry {index}: {why}"))
        };
        let id = asn1::oid(&extension.id).ok_or_else(|| invalid("id is not a valid OID"))?;
        if reserved.iter().any(|known| x509::is(&id, known)) {
            return Err(invalid("its object identifier is reserved"));
        }
        if extensions.iter().any(|earlier| earlier.id == id) {
            return Err(invalid("duplicate extension id"));
        }
        let value =
            encoding::base64(&extension.value).map_err(|_| invalid("value is not base64"))?;
        extensions.push(Extension {
            id,
            critical: extension.critical,
            value: value.to_vec(),
        });
    }
    Ok(extensions)
}

struct Options {
    number: u64,
    base: Option<u64>,
    /// Seconds.
    lifetime: i64,
    is_der: bool,
}

impl Options {
    fn new(
        number: u64,
        base: Option<i64>,
        next_update: Option<Seconds>,
        format: &str,
    ) -> Result<Self, Failure> {
        if base.is_some_and(|base| base < -1) {
            return Err(Failure::bad(
                "delta_crl_base_number parameter must be -1 or greater",
            ));
        }
        let Seconds(lifetime @ 1..) = next_update.unwrap_or(Seconds(72 * 3600)) else {
            return Err(Failure::bad("next_update parameter must be greater than 0"));
        };
        let is_der = match format.to_ascii_lowercase().as_str() {
            "" | "pem" => false,
            "der" => true,
            _ => return Err(Failure::bad("format must be pem or der")),
        };
        Ok(Self {
            number,
            base: base.and_then(|base| u64::try_from(base).ok()),
            lifetime: i64::try_from(lifetime).unwrap_or(i64::MAX),
            is_der,
        })
    }

    async fn sign(
        &self,
        cx: Cx<'_>,
        signer: &Signer,
        entries: Vec<u8>,
        extra: Vec<Extension>,
    ) -> Result<Answer, Failure> {
        let issuer = x509::certificate(&signer.der)?;
        let mut extensions = crl::standard_extensions(signer, self.number, self.base)?;
        extensions.extend(extra);
        let now = time::seconds(cx.request.now_ms);
        let crl = Crl {
            issuer: issuer.subject().as_raw().to_vec(),
            this_update: now,
            next_update: now.saturating_add(self.lifetime),
            extensions,
        };
        let (scheme, is_heavy) = (
            signer.revocation_scheme(),
            entries.len() >= heavy::LARGE_BYTES,
        );
        let unsigned = heavy::run_if(is_heavy, move || crl.unsigned(scheme, &entries)).await?;
        let der = signer.key.signed(scheme, unsigned).await?;
        let is_der = self.is_der;
        let format = move || {
            if is_der {
                BASE64_STANDARD.encode(der)
            } else {
                x509::pem("X509 CRL", &der)
            }
        };
        let crl = heavy::run_if(is_heavy, format).await?;
        Answer::of(&CrlResponse { crl })
    }
}
