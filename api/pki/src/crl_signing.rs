//! `resign-crls` and `sign-revocation-list`: CRLs whose entries come from the request. Nothing is
//! stored.

use std::collections::{BTreeMap, btree_map::Entry};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Cx, Failure, Response, Seconds, encoding, pem};
use x509_parser::{prelude::FromDer as _, revocation_list::CertificateRevocationList};

use crate::{
    asn1::{self, DerExtension},
    authorities::SigningIssuer,
    cpu_work,
    crl::{self, CrlResponse},
    keys, time,
    x509::{self, CrlHeader, RevokedCertificateEntry},
};

/// The number of CRLs from which verifying their signatures runs in the CPU pool.
const MIN_CRLS_FOR_CPU_POOL: usize = 8;

/// Declares a request with the fields that both endpoints have.
macro_rules! crl_request {
    (
        $(#[$attribute:meta])*
        $name:ident { $($(#[$field_attribute:meta])* $field:ident: $field_type:ty,)* }
    ) => {
        $(#[$attribute])*
        #[derive(Default, Deserialize, JsonSchema)]
        #[serde(default)]
        pub(crate) struct $name {
            /// ID or name of the issuer, or `default`.
            issuer_ref: String,
            /// Value of the CRL number extension.
            crl_number: u64,
            /// Number of the complete CRL on which this delta CRL is based. -1 creates a complete
            /// CRL.
            #[schemars(extend("default" = -1))]
            delta_crl_base_number: Option<i64>,
            /// Validity period of the CRL.
            #[schemars(extend("default" = 259200))]
            next_update: Option<Seconds>,
            /// Format of the returned CRL. `der` is base64-encoded.
            #[schemars(extend("enum" = ["pem", "der"], "default" = "pem"))]
            format: String,
            $($(#[$field_attribute])* $field: $field_type,)*
        }

        impl $name {
            fn options(&self) -> Result<CrlSigningOptions, Failure> {
                CrlSigningOptions::new(
                    self.crl_number,
                    self.delta_crl_base_number,
                    self.next_update,
                    &self.format,
                )
            }
        }
    };
}

crl_request! {
    /// CRLs to combine and sign.
    ResignCrlsRequest {
        /// CRLs to combine, one in each item, in PEM format. This issuer must have signed them.
        crls: Vec<String>,
    }
}

crl_request! {
    /// The contents of a CRL to sign.
    SignRevocationListRequest {
        /// Entries of the CRL: objects with `serial_number`, `revocation_time` and optionally
        /// `extensions`.
        revoked_certs: Vec<RequestedCrlEntry>,
        /// Further extensions of the CRL: objects with `id`, `critical` and `value`.
        extensions: Vec<RequestedCrlExtension>,
    }
}

#[derive(Deserialize, JsonSchema)]
struct RequestedCrlEntry {
    /// Serial number of the revoked certificate, in hexadecimal, optionally with colons or hyphens.
    serial_number: String,
    /// Revocation time, in RFC 3339 format or in seconds since the Unix epoch.
    revocation_time: String,
    /// Extensions of the entry, such as its reason code.
    #[serde(default)]
    extensions: Vec<RequestedCrlExtension>,
}

#[derive(Deserialize, JsonSchema)]
struct RequestedCrlExtension {
    /// OID of the extension.
    id: String,
    /// Marks the extension as critical: clients that do not recognize it must reject the CRL.
    #[serde(default)]
    critical: bool,
    /// Base64-encoded DER value of the extension.
    value: String,
}

/// Signs one CRL with the entries of several.
pub(crate) async fn resign_crls(
    cx: Cx<'_>,
    params: ResignCrlsRequest,
) -> Result<Response, Failure> {
    let options = params.options()?;
    let signer = SigningIssuer::load(cx, &params.issuer_ref, "crl-signing").await?;
    let crls = params.crls;
    let issuer = signer.certificate_der.clone();
    let is_heavy = crls.len() >= MIN_CRLS_FOR_CPU_POOL
        || crls.iter().map(String::len).sum::<usize>() >= cpu_work::MIN_POOL_BYTES;
    let MergedCrls {
        entries,
        has_conflict,
    } = cpu_work::run_on_pool_if(is_heavy, move || merge_crls(&crls, &issuer)).await??;
    let response = options.sign(cx, &signer, entries, Vec::new()).await?;
    if has_conflict {
        return Ok(response.with_warning(
            "Duplicate serial numbers with different revocation times detected, using the oldest \
             revocation time",
        ));
    }
    Ok(response)
}

struct MergedCrls {
    /// The DER-encoded entries of all CRLs.
    entries: Vec<u8>,
    /// Whether a serial number had several revocation times. The earliest one is used.
    has_conflict: bool,
}

fn merge_crls(crls: &[String], issuer: &[u8]) -> Result<MergedCrls, Failure> {
    let mut merged = BTreeMap::new();
    let mut has_conflict = false;
    for (index, text) in crls.iter().enumerate() {
        let entries = verify_and_read_entries(text, issuer)
            .map_err(|reason| Failure::BadRequest(format!("CRL index: {index} {reason}")))?;
        for entry in entries {
            match merged.entry(entry.serial.clone()) {
                Entry::Vacant(vacant) => {
                    vacant.insert(entry);
                }
                Entry::Occupied(mut existing) => {
                    has_conflict |= entry.revoked_at_secs != existing.get().revoked_at_secs;
                    if entry.revoked_at_secs < existing.get().revoked_at_secs {
                        existing.insert(entry);
                    }
                }
            }
        }
    }

    Ok(MergedCrls {
        entries: merged
            .values()
            .flat_map(RevokedCertificateEntry::to_der)
            .collect(),
        has_conflict,
    })
}

/// Verifies that a PEM-encoded CRL was signed by the CA certificate `issuer`, and returns its
/// entries.
fn verify_and_read_entries(
    text: &str,
    issuer: &[u8],
) -> Result<Vec<RevokedCertificateEntry>, Failure> {
    let blocks = pem::blocks(text).unwrap_or_default();
    let [block] = blocks.as_slice() else {
        return Err(Failure::bad_request("should be exactly one PEM block"));
    };
    let Ok(([], crl)) = CertificateRevocationList::from_der(&block.der) else {
        return Err(Failure::bad_request("could not be parsed"));
    };

    let issuer = x509::parse_certificate(issuer)?;
    let tbs_cert_list = crl.tbs_cert_list.as_ref();
    let signature = &crl.signature_value.data;
    if crl.issuer().as_raw() != issuer.subject().as_raw()
        || !keys::verify_signature(
            issuer.public_key(),
            &crl.signature_algorithm,
            tbs_cert_list,
            signature,
        )
    {
        return Err(Failure::bad_request("was not signed by requested issuer"));
    }

    let entries = crl
        .iter_revoked_certificates()
        .map(|entry| RevokedCertificateEntry {
            serial: entry.raw_serial().to_vec(),
            revoked_at_secs: entry.revocation_date.timestamp(),
            extensions: entry
                .extensions()
                .iter()
                .filter_map(x509::copy_extension)
                .collect(),
        });
    Ok(entries.collect())
}

/// Signs a CRL with the entries and extensions of the request.
pub(crate) async fn sign_revocation_list(
    cx: Cx<'_>,
    params: SignRevocationListRequest,
) -> Result<Response, Failure> {
    let options = params.options()?;
    let requested = params.revoked_certs;
    let is_heavy = requested.len() >= cpu_work::MIN_POOL_CRL_ENTRIES;
    let entries = cpu_work::run_on_pool_if(is_heavy, move || encode_entries(&requested)).await??;
    let extensions = parse_extensions(&params.extensions)?;
    let signer = SigningIssuer::load(cx, &params.issuer_ref, "crl-signing").await?;
    options.sign(cx, &signer, entries, extensions).await
}

fn encode_entries(requested: &[RequestedCrlEntry]) -> Result<Vec<u8>, Failure> {
    let mut der = Vec::new();
    for (index, entry) in requested.iter().enumerate() {
        let revoked = entry.parse().map_err(|reason| {
            Failure::BadRequest(format!("revoked_certs entry {index}: {reason}"))
        })?;
        der.extend(revoked.to_der());
    }
    Ok(der)
}

impl RequestedCrlEntry {
    fn parse(&self) -> Result<RevokedCertificateEntry, Failure> {
        let serial = hex::decode(self.serial_number.trim().replace([':', '-'], ""));
        let serial = serial.ok().filter(|serial| !serial.is_empty());
        let revocation_time = self.revocation_time.trim();
        Ok(RevokedCertificateEntry {
            serial: serial.ok_or_else(|| {
                Failure::bad_request("serial_number must be bytes in hexadecimal, such as 0a:1b")
            })?,
            revoked_at_secs: revocation_time
                .parse()
                .or_else(|_| time::parse_rfc3339(revocation_time))?,
            extensions: parse_extensions(&self.extensions)?,
        })
    }
}

fn parse_extensions(requested: &[RequestedCrlExtension]) -> Result<Vec<DerExtension>, Failure> {
    // The server writes these extensions itself.
    let reserved = [
        asn1::AUTHORITY_KEY_ID,
        asn1::CRL_NUMBER,
        asn1::DELTA_CRL_INDICATOR,
    ];
    let mut extensions: Vec<DerExtension> = Vec::new();
    for (index, extension) in requested.iter().enumerate() {
        let invalid = |reason: &str| {
            Failure::BadRequest(format!("failed parsing extension entry {index}: {reason}"))
        };
        let id = asn1::parse_oid(&extension.id).ok_or_else(|| invalid("id is not a valid OID"))?;
        if reserved
            .iter()
            .any(|reserved_oid| x509::oid_equals(&id, reserved_oid))
        {
            return Err(invalid("its object identifier is reserved"));
        }
        if extensions.iter().any(|earlier| earlier.oid == id) {
            return Err(invalid("duplicate extension id"));
        }

        let value =
            encoding::base64(&extension.value).map_err(|_| invalid("value is not base64"))?;
        extensions.push(DerExtension {
            oid: id,
            critical: extension.critical,
            value: value.to_vec(),
        });
    }
    Ok(extensions)
}

struct CrlSigningOptions {
    crl_number: u64,
    delta_base_number: Option<u64>,
    validity_secs: i64,
    is_der: bool,
}

impl CrlSigningOptions {
    fn new(
        crl_number: u64,
        delta_base_number: Option<i64>,
        next_update: Option<Seconds>,
        format: &str,
    ) -> Result<Self, Failure> {
        if delta_base_number.is_some_and(|delta_base_number| delta_base_number < -1) {
            return Err(Failure::bad_request(
                "delta_crl_base_number parameter must be -1 or greater",
            ));
        }
        let Seconds(validity_secs @ 1..) = next_update.unwrap_or(Seconds(72 * 3600)) else {
            return Err(Failure::bad_request(
                "next_update parameter must be greater than 0",
            ));
        };
        let is_der = match format.to_ascii_lowercase().as_str() {
            "" | "pem" => false,
            "der" => true,
            _ => return Err(Failure::bad_request("format must be pem or der")),
        };

        Ok(Self {
            crl_number,
            delta_base_number: delta_base_number
                .and_then(|delta_base_number| u64::try_from(delta_base_number).ok()),
            validity_secs: i64::try_from(validity_secs).unwrap_or(i64::MAX),
            is_der,
        })
    }

    async fn sign(
        &self,
        cx: Cx<'_>,
        signer: &SigningIssuer,
        entries: Vec<u8>,
        extra_extensions: Vec<DerExtension>,
    ) -> Result<Response, Failure> {
        let issuer = x509::parse_certificate(&signer.certificate_der)?;
        let mut extensions =
            crl::standard_extensions(signer, self.crl_number, self.delta_base_number)?;
        extensions.extend(extra_extensions);
        let now = time::ms_to_secs(cx.request.now_ms);
        let crl = CrlHeader {
            issuer: issuer.subject().as_raw().to_vec(),
            this_update: now,
            next_update: now.saturating_add(self.validity_secs),
            extensions,
        };

        let scheme = signer.revocation_scheme();
        let is_heavy = entries.len() >= cpu_work::MIN_POOL_BYTES;
        let tbs = cpu_work::run_on_pool_if(is_heavy, move || crl.tbs_der(scheme, &entries)).await?;
        let der = signer.key.sign_tbs(scheme, tbs).await?;

        let is_der = self.is_der;
        let encode_output = move || {
            if is_der {
                BASE64_STANDARD.encode(der)
            } else {
                x509::encode_pem("X509 CRL", &der)
            }
        };
        let crl = cpu_work::run_on_pool_if(is_heavy, encode_output).await?;
        Response::from_data(&CrlResponse { crl })
    }
}
