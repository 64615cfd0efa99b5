//! Stores the keys, issuers, certificates and revocations that `strongroom operator import` reads
//! from another server, with their IDs and times.
//!
//! Invariants
//! - No CRL is built. The state record of each CRL (its number and time) is written once, by
//!   [`PkiMountImport::finish`].
//! - Certificates and revocations are indexed as they are stored, and the import does not read them
//!   again.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use strongroom_kit::{Cx, Failure, RequestFields, fields, pem, time::UnixMillis};

use crate::{
    asn1::DELTA_CRL_INDICATOR,
    authorities::{
        ISSUER_USAGES, IssuerKeyRegistry, PkiIssuer, compute_crl_id, put_key,
        recompute_issuer_keys_and_chains,
    },
    cert_store,
    crl::{self, CrlKind},
    crl_log::{self, ImportedCrlState},
    expiry_index,
    keys::{PkiPrivateKey, oid_equals},
    orphans,
    revocation_store::{self, UNASSIGNED_CRL_ID},
    settings::PkiUrlsConfig,
    x509,
};

pub use crate::acme::import::{
    AcmeAccount, acme_account, acme_binding, acme_certificate, acme_settings,
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::import::*;
pub use crate::origin::PkiMountOrigin;

/// An issuer of the other server.
#[derive(Default)]
pub struct ImportedPkiIssuer {
    /// ID of the issuer.
    pub id: String,
    /// Name of the issuer. Empty if it has none.
    pub name: String,
    /// Certificate of the issuer, in PEM format.
    pub certificate: String,
    /// The allowed operations, named as in the issuer setting `usage`.
    pub usage: Vec<&'static str>,
    /// Value of the issuer setting `leaf_not_after_behavior`.
    pub leaf_not_after_behavior: &'static str,
    /// Value of the issuer setting `revocation_signature_algorithm`.
    pub revocation_signature_algorithm: &'static str,
    /// CA chain in PEM format. It only determines the order of the chain, which is ambiguous if
    /// there are cross-signed or reissued issuers.
    pub ca_chain: Vec<String>,
    /// IDs of the issuers in the manual chain.
    pub manual_chain: Vec<String>,
    /// Revocation time, in milliseconds since the Unix epoch. 0 if the issuer is not revoked.
    pub revoked_ms: u64,
    /// The issuer's own URLs, as the fields of `config/urls`.
    pub urls: RequestFields,
    /// An upper bound of the numbers of the issuer's CRLs so far.
    pub crl_number: u64,
}

/// The data of an imported issuer that revocations are matched against.
struct ImportedIssuerSummary {
    der: Vec<u8>,
    subject: Vec<u8>,
    crl_id: String,
    revoked_ms: u64,
    /// The DER-encoded CA chain, in the order of the other server.
    ca_chain: Vec<Vec<u8>>,
}

/// The import of one mount. Add keys and issuers, set the default issuer and key, add revocations
/// and add certificates, in this order, and then call [`Self::finish`]. The stored keys and issuers
/// must stay readable until then. A call that fails leaves this value unchanged.
#[derive(Default)]
pub struct PkiMountImport {
    registry: IssuerKeyRegistry,
    issuers: BTreeMap<String, ImportedIssuerSummary>,
    crls: BTreeMap<String, ImportedCrlState>,
    revoked_serials: BTreeSet<String>,
    orphans: u64,
}

impl PkiMountImport {
    /// Adds a private key in PEM format.
    pub fn add_key(
        &mut self,
        cx: Cx<'_>,
        id: &str,
        name: &str,
        key_pem: &str,
    ) -> Result<(), Failure> {
        let blocks = pem::blocks(key_pem).unwrap_or_default();
        let key = blocks
            .iter()
            .find_map(|block| PkiPrivateKey::parse_der_blocking(&block.der));
        let key = key.ok_or_else(|| {
            Failure::bad_request(
                "the key is not RSA of at least 2048 bits, P-256, P-384, P-521, Ed25519 or ML-DSA; \
                 its issuers cannot sign",
            )
        })?;
        put_key(cx, id, &key)?;
        self.registry.keys.insert(id.to_owned(), name.to_owned());
        Ok(())
    }

    /// Adds an issuer. Its key is found by the public key.
    pub fn add_issuer(&mut self, cx: Cx<'_>, imported: ImportedPkiIssuer) -> Result<(), Failure> {
        let der = x509::first_certificate_der(&imported.certificate)
            .ok_or_else(|| Failure::bad_request("failed to parse the certificate"))?;
        let parsed = x509::parse_certificate(&der)?;
        x509::check_subject_and_key(parsed.subject(), parsed.public_key())?;

        let has_usage = |usage: &&str| match *usage {
            "read-only" => true,
            "crl-signing" if !x509::may_sign_crls(&parsed) => false,
            usage => imported.usage.contains(&usage),
        };
        let usage = ISSUER_USAGES.into_iter().filter(has_usage);
        let usage = usage.map(str::to_owned).collect();
        let issuer = PkiIssuer {
            certificate: BASE64_STANDARD.encode(&der),
            crl_id: compute_crl_id(&parsed),
            manual_chain: imported.manual_chain,
            leaf_not_after: serde_json::from_value(imported.leaf_not_after_behavior.into())
                .map_err(|_| {
                    Failure::bad_request("its leaf_not_after_behavior is not supported")
                })?,
            usage,
            revocation_signature_algorithm: imported.revocation_signature_algorithm.to_owned(),
            revoked_at: imported.revoked_ms,
            urls: parse_urls(&imported.urls)?,
            ..PkiIssuer::default()
        };
        cx.store.put(&imported.id, &issuer)?;

        let state = self.crls.entry(issuer.crl_id.clone()).or_default();
        state.number = state.number.max(imported.crl_number);
        let ca_chain = imported.ca_chain.iter();
        let ca_chain = ca_chain.filter_map(|text| x509::first_certificate_der(text));
        let summary = ImportedIssuerSummary {
            subject: parsed.subject().as_raw().to_vec(),
            der: der.clone(),
            crl_id: issuer.crl_id,
            revoked_ms: imported.revoked_ms,
            ca_chain: ca_chain.collect(),
        };
        self.issuers.insert(imported.id.clone(), summary);
        self.registry.issuers.insert(imported.id, imported.name);
        Ok(())
    }

    /// Selects the default issuer, if it was added.
    pub fn set_default_issuer(&mut self, id: &str, follows_latest: bool) {
        if self.registry.issuers.contains_key(id) {
            id.clone_into(&mut self.registry.default_issuer);
        }
        self.registry.default_follows_latest_issuer = follows_latest;
    }

    /// Selects the default key, if it was added.
    pub fn set_default_key(&mut self, id: &str) {
        if self.registry.keys.contains_key(id) {
            id.clone_into(&mut self.registry.default_key);
        }
    }

    /// Adds a revoked certificate in DER. `issuer_id` may be empty or stale: the issuer is then
    /// searched for. If none is found, the certificate goes on the default issuer's CRL, unless it
    /// is itself an imported issuer.
    pub fn add_revocation(
        &mut self,
        cx: Cx<'_>,
        der: &[u8],
        issuer_id: &str,
        revoked_at_ms: u64,
    ) -> Result<(), Failure> {
        let (serial, not_after) = serial_and_expiry(der)?;
        if self.revoked_serials.contains(&serial) {
            return Ok(());
        }

        let named_issuer = self
            .issuers
            .get(issuer_id)
            .filter(|issuer| issuer.der != der);
        let signer = match named_issuer {
            Some(named_issuer) => Some(named_issuer),
            None => self.find_issuer_of(der)?,
        };
        let is_orphan = signer.is_none() && self.issuers.values().all(|issuer| issuer.der != der);
        let default_issuer = self.issuers.get(&self.registry.default_issuer);
        let crl_issuer = if is_orphan { default_issuer } else { signer };
        let crl_id = crl_issuer
            .map_or(UNASSIGNED_CRL_ID, |issuer| issuer.crl_id.as_str())
            .to_owned();

        cert_store::put(cx, &serial, der, not_after);
        if signer.is_none() {
            orphans::add(cx, &serial, der)?;
        }
        self.add_to_crl(cx, serial, not_after, crl_id, revoked_at_ms)?;
        self.orphans += u64::from(is_orphan);
        Ok(())
    }

    /// The number of revoked certificates whose issuer was not added.
    #[must_use]
    pub fn orphans(&self) -> u64 {
        self.orphans
    }

    /// Adds a certificate in DER, unless [`Self::add_revocation`] has already stored it.
    pub fn add_certificate(&self, cx: Cx<'_>, der: &[u8]) -> Result<(), Failure> {
        let (serial, not_after) = serial_and_expiry(der)?;
        if !self.revoked_serials.contains(&serial) {
            cert_store::put(cx, &serial, der, not_after);
        }
        Ok(())
    }

    /// Stores the IDs, names and defaults of issuers and keys, and the state of each CRL. Unless
    /// `has_all_revocations` is set, every issuer loses the usages `crl-signing` and
    /// `ocsp-signing`, because it would report revoked certificates as valid.
    pub async fn finish(mut self, cx: Cx<'_>, has_all_revocations: bool) -> Result<(), Failure> {
        self.add_revoked_issuers_to_crls(cx)?;
        for (crl_id, state) in &self.crls {
            crl_log::start_imported_crl(cx, crl_id, state)?;
        }

        if !has_all_revocations {
            for id in self.issuers.keys() {
                let mut issuer = cx.store.get_or_not_found::<PkiIssuer>(id).await?;
                issuer
                    .usage
                    .retain(|usage| !matches!(usage.as_str(), "crl-signing" | "ocsp-signing"));
                cx.store.put(id, &issuer)?;
            }
        }

        recompute_issuer_keys_and_chains(cx, &mut self.registry, None).await?;
        self.order_chains(cx).await?;
        expiry_index::skip_backfill(cx)?;
        self.registry.save(cx)
    }

    /// Sorts each CA chain as the other server did, so that clients keep receiving the same order.
    async fn order_chains(&self, cx: Cx<'_>) -> Result<(), Failure> {
        for (id, summary) in &self.issuers {
            let position_in_chain = |member: &String| {
                let member = self.issuers.get(member)?;
                summary.ca_chain.iter().position(|der| *der == member.der)
            };
            let mut issuer = cx.store.get_or_not_found::<PkiIssuer>(id).await?;
            if let Some((_, parents)) = issuer.chain.split_first_mut() {
                parents.sort_by_key(|member| position_in_chain(member).unwrap_or(usize::MAX));
            }
            cx.store.put(id, &issuer)?;
        }
        Ok(())
    }

    /// A revoked issuer is on its parent's CRL even if no revocation was imported for its
    /// certificate.
    fn add_revoked_issuers_to_crls(&mut self, cx: Cx<'_>) -> Result<(), Failure> {
        let mut revocations = Vec::new();
        for issuer in self
            .issuers
            .values()
            .filter(|candidate| candidate.revoked_ms > 0)
        {
            if let Some(parent) = self.find_issuer_of(&issuer.der)? {
                let (serial, not_after) = serial_and_expiry(&issuer.der)?;
                revocations.push((serial, not_after, parent.crl_id.clone(), issuer.revoked_ms));
            }
        }
        for (serial, not_after, crl_id, revoked_at_ms) in revocations {
            if !self.revoked_serials.contains(&serial) {
                self.add_to_crl(cx, serial, not_after, crl_id, revoked_at_ms)?;
            }
        }
        Ok(())
    }

    fn add_to_crl(
        &mut self,
        cx: Cx<'_>,
        serial: String,
        not_after: i64,
        crl_id: String,
        revoked_at_ms: u64,
    ) -> Result<(), Failure> {
        revocation_store::put(cx, &serial, not_after, &crl_id, UnixMillis(revoked_at_ms))?;
        let state = self.crls.entry(crl_id).or_default();
        state.last_revoked_ms = state.last_revoked_ms.max(revoked_at_ms);
        state.size += 1;
        self.revoked_serials.insert(serial);
        Ok(())
    }

    /// Finds the issuer of a certificate, other than itself. A matching key identifier suffices,
    /// because the signature algorithm may be obsolete.
    fn find_issuer_of(&self, der: &[u8]) -> Result<Option<&ImportedIssuerSummary>, Failure> {
        let certificate = x509::parse_certificate(der)?;
        let key_id = x509::authority_key_id(der)?;
        for summary in self.issuers.values() {
            if summary.subject != certificate.issuer().as_raw() || summary.der == der {
                continue;
            }
            let issuer = x509::parse_certificate(&summary.der)?;
            if x509::colon_hex(&x509::subject_key_id(&issuer)) == key_id
                || x509::is_signed_by(&certificate, &issuer)
            {
                return Ok(Some(summary));
            }
        }
        Ok(None)
    }
}

pub(crate) fn serial_and_expiry(der: &[u8]) -> Result<(String, i64), Failure> {
    let certificate = x509::parse_certificate(der)?;
    let serial = x509::serial_number(&certificate);
    if serial.is_empty() {
        return Err(Failure::bad_request("the certificate's serial number is 0"));
    }
    Ok((serial, certificate.validity().not_after.timestamp()))
}

fn parse_urls(url_fields: &RequestFields) -> Result<PkiUrlsConfig, Failure> {
    let mut urls: PkiUrlsConfig = fields::from_object((**url_fields).clone())?;
    if !urls.is_ascii() {
        return Err(Failure::bad_request(
            "an AIA, CRL or OCSP URL is not in ASCII",
        ));
    }
    Ok(urls)
}

/// Stores the fields of `config/urls`. Unlike the endpoint, it accepts URLs without a scheme.
pub fn urls(cx: Cx<'_>, url_fields: &RequestFields) -> Result<(), Failure> {
    cx.store.put("", &parse_urls(url_fields)?)
}

/// Whether the issuer exists, and no issuer of the mount can sign its CRL. Call it after
/// [`PkiMountImport::finish`].
pub async fn lacks_crl_signer(cx: Cx<'_>, issuer_id: &str) -> Result<bool, Failure> {
    let Some(issuer) = cx.store.get::<PkiIssuer>(issuer_id).await? else {
        return Ok(false);
    };
    let registry = IssuerKeyRegistry::load(cx).await?;
    let signer = crl::find_crl_signer(cx, &registry, issuer_id, &issuer.crl_id).await?;
    Ok(signer.is_none())
}

/// Stores a complete or delta CRL in DER, which is served while the issuer [`lacks_crl_signer`].
pub async fn last_crl(cx: Cx<'_>, issuer_id: &str, der: &[u8]) -> Result<(), Failure> {
    let (_, parsed) = x509_parser::parse_x509_crl(der)
        .map_err(|_| Failure::bad_request("failed to parse the CRL"))?;
    let mut extensions = parsed.extensions().iter();
    let is_delta = extensions.any(|extension| oid_equals(&extension.oid, DELTA_CRL_INDICATOR));
    let kind = if is_delta {
        CrlKind::Delta
    } else {
        CrlKind::Complete
    };
    let issuer = cx.store.get_or_not_found::<PkiIssuer>(issuer_id).await?;
    let path = crl::imported_crl_path(&issuer.crl_id, kind);
    cx.store.write(path, Some(der.to_vec().into()), false);
    Ok(())
}
