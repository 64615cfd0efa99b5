//! Keeps the exact subject of a CA that is renewed or cross-signed.
//!
//! Certificates name their issuer by its encoded subject, so the same attributes in another order, or in another string type, are another
//! CA. Version 0.1.0 ordered attributes differently from Vault, and an imported CA may have any encoding.

use strongroom_kit::{Cx, Failure};
use x509_parser::{
    certificate::X509Certificate,
    prelude::{FromDer as _, X509Name},
};

use crate::{
    asn1::DistinguishedName,
    authorities::{PkiIssuer, PkiRegistry},
    cert_store,
    x509::{self, VerifiedCsr},
};

/// A mount with more stored certificates is not searched for an intermediate that it signed before.
const MAX_SEARCHED_CERTIFICATES: usize = 20_000;

/// The subject in DER for a root or a CSR with this `SubjectPublicKeyInfo`.
pub(crate) async fn subject_der_for_key(
    cx: Cx<'_>,
    subject: &DistinguishedName,
    public_key_der: &[u8],
) -> Result<Vec<u8>, Failure> {
    let mut search = PredecessorSearch::new(subject, public_key_der);
    search.search_issuers(cx).await?;
    Ok(search.best.map_or(search.standard_subject, |(_, der)| der))
}

/// The subject in DER for an intermediate, whose earlier certificate may be no issuer of this mount.
pub(crate) async fn subject_der_for_csr(
    cx: Cx<'_>,
    subject: &DistinguishedName,
    csr: &VerifiedCsr<'_>,
    warnings: &mut Vec<String>,
) -> Result<Vec<u8>, Failure> {
    let mut search = PredecessorSearch::new(subject, csr.public_key().raw);
    search.search_issuers(cx).await?;
    if search.legacy_subject != search.standard_subject && !search.has_same_key() {
        // Only a CA with a name of version 0.1.0 sends such a CSR.
        if csr.subject().as_raw() == search.legacy_subject {
            return Ok(search.legacy_subject);
        }
        if !search.search_stored_certificates(cx).await? {
            warnings.push("This mount stores too many certificates to look for an earlier one of this CA. If this is a renewal, check that the subject is unchanged; to keep it, import the earlier certificate at issuers/import/cert and sign again.".to_owned());
        }
    }
    Ok(search.best.map_or(search.standard_subject, |(_, der)| der))
}

/// Whether both have one key and the same attributes, and yet are different CAs to relying parties.
pub(crate) fn subjects_differ_in_encoding(
    first: &X509Certificate<'_>,
    second: &X509Certificate<'_>,
) -> bool {
    first.public_key().raw == second.public_key().raw
        && first.subject().as_raw() != second.subject().as_raw()
        && have_same_attributes(first.subject(), second.subject())
}

/// Has the same key, is the default issuer, start of validity: the greatest wins.
type PredecessorRank = (bool, bool, i64);

/// The search for the certificate that a new one succeeds.
struct PredecessorSearch<'a> {
    public_key_der: &'a [u8],
    /// The requested subject as Vault encodes it.
    standard_subject: Vec<u8>,
    /// The requested subject as version 0.1.0 encoded it.
    legacy_subject: Vec<u8>,
    best: Option<(PredecessorRank, Vec<u8>)>,
}

impl<'a> PredecessorSearch<'a> {
    fn new(subject: &DistinguishedName, public_key_der: &'a [u8]) -> Self {
        Self {
            public_key_der,
            standard_subject: subject.to_der(),
            legacy_subject: subject.in_legacy_order().to_der(),
            best: None,
        }
    }

    fn has_same_key(&self) -> bool {
        matches!(self.best, Some(((true, ..), _)))
    }

    async fn search_issuers(&mut self, cx: Cx<'_>) -> Result<(), Failure> {
        let registry = PkiRegistry::load(cx).await?;
        for id in registry.issuers.keys() {
            if let Some(issuer) = cx.store.get::<PkiIssuer>(id).await? {
                self.consider(&issuer.certificate_der()?, *id == registry.default_issuer)?;
            }
        }
        Ok(())
    }

    /// Returns whether they were few enough to be searched.
    async fn search_stored_certificates(&mut self, cx: Cx<'_>) -> Result<bool, Failure> {
        let serials = cert_store::list_serials(cx).await?;
        if serials.len() > MAX_SEARCHED_CERTIFICATES {
            return Ok(false);
        }
        for serial in serials {
            if let Some(der) = cert_store::get_untracked(cx, &serial).await? {
                self.consider(&der, false)?;
            }
        }
        Ok(true)
    }

    fn consider(&mut self, der: &[u8], is_default: bool) -> Result<(), Failure> {
        let ca = x509::parse_certificate(der)?;
        let has_same_key = ca.public_key().raw == self.public_key_der;
        let is_predecessor = if has_same_key {
            X509Name::from_der(&self.standard_subject)
                .is_ok_and(|(_, requested)| have_same_attributes(&requested, ca.subject()))
        } else {
            // A CA of version 0.1.0 keeps its name with a new key too.
            ca.subject().as_raw() == self.legacy_subject
        };
        let rank = (
            has_same_key,
            is_default,
            ca.validity().not_before.timestamp(),
        );
        let is_better = self.best.as_ref().is_none_or(|(best, _)| rank > *best);
        if is_predecessor && is_better && x509::ca_path_length(&ca).is_some() {
            self.best = Some((rank, ca.subject().as_raw().to_vec()));
        }
        Ok(())
    }
}

fn have_same_attributes(one: &X509Name<'_>, other: &X509Name<'_>) -> bool {
    let sorted = |name: &X509Name<'_>| {
        let attributes = name.iter_attributes();
        let mut attributes: Vec<_> = attributes
            .map(|one| (one.attr_type().to_id_string(), x509::attribute_text(one)))
            .collect();
        attributes.sort_unstable();
        attributes
    };
    sorted(one) == sorted(other)
}
