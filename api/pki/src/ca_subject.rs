//! Keeps the exact subject of a CA that is renewed or cross-signed.
//!
//! Certificates name their issuer by its encoded subject, so the same attributes in another order,
//! or in another ASN.1 string type, name a different CA. Version 0.1.0 ordered attributes
//! differently from Vault (the *legacy* order), and an imported CA may have any encoding. A new CA
//! certificate therefore reuses the subject of its *predecessor*, the certificate that it renews or
//! replaces, if there is one.

use strongroom_kit::{Cx, Failure};
use x509_parser::{
    certificate::X509Certificate,
    prelude::{FromDer as _, X509Name},
};

use crate::{
    asn1::DistinguishedName,
    authorities::{IssuerKeyRegistry, PkiIssuer},
    cert_store,
    x509::{self, VerifiedCsr},
};

/// If a mount stores more certificates than this, they are not searched for an earlier certificate
/// of an intermediate CA.
const MAX_SEARCHED_CERTIFICATES: usize = 20_000;

/// The DER-encoded subject for a new root or CSR with this `SubjectPublicKeyInfo`.
pub(crate) async fn subject_der_for_key(
    cx: Cx<'_>,
    subject: &DistinguishedName,
    public_key_der: &[u8],
) -> Result<Vec<u8>, Failure> {
    let mut search = PredecessorSearch::new(subject, public_key_der);
    search.search_issuers(cx).await?;
    Ok(search.best.map_or(search.standard_subject, |(_, der)| der))
}

/// The DER-encoded subject for an intermediate CA. Its earlier certificate may not be an issuer of
/// this mount, so stored certificates are searched too.
pub(crate) async fn subject_der_for_csr(
    cx: Cx<'_>,
    subject: &DistinguishedName,
    csr: &VerifiedCsr<'_>,
    warnings: &mut Vec<String>,
) -> Result<Vec<u8>, Failure> {
    let mut search = PredecessorSearch::new(subject, csr.public_key().raw);
    search.search_issuers(cx).await?;
    if search.legacy_subject != search.standard_subject && !search.has_same_key() {
        // A CSR in the legacy order is assumed to come from a CA that version 0.1.0 created.
        if csr.subject().as_raw() == search.legacy_subject {
            return Ok(search.legacy_subject);
        }
        if !search.search_stored_certificates(cx).await? {
            warnings.push(
                "This mount stores too many certificates to look for an earlier one of this CA. If \
                 this is a renewal, check that the subject is unchanged; to keep it, import the \
                 earlier certificate at issuers/import/cert and sign again."
                    .to_owned(),
            );
        }
    }
    Ok(search.best.map_or(search.standard_subject, |(_, der)| der))
}

/// Whether two CAs have the same key and subject attributes, but encode the subject differently.
/// Relying parties treat them as different CAs.
pub(crate) fn subjects_differ_in_encoding(
    first: &X509Certificate<'_>,
    second: &X509Certificate<'_>,
) -> bool {
    first.public_key().raw == second.public_key().raw
        && first.subject().as_raw() != second.subject().as_raw()
        && have_same_attributes(first.subject(), second.subject())
}

/// Orders the candidates for a predecessor. The fields are compared in this order, and the greatest
/// rank wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PredecessorRank {
    has_same_key: bool,
    /// Whether the candidate is the mount's default issuer.
    is_default: bool,
    not_before: i64,
}

/// The search for the CA certificate that a new one renews or replaces.
struct PredecessorSearch<'a> {
    public_key_der: &'a [u8],
    /// The requested subject as Vault encodes it.
    standard_subject: Vec<u8>,
    /// The requested subject as version 0.1.0 encoded it.
    legacy_subject: Vec<u8>,
    /// The rank and DER-encoded subject of the best candidate so far.
    best: Option<(PredecessorRank, Vec<u8>)>,
}

#[derive(PartialEq, Eq)]
enum PredecessorKind {
    DefaultIssuer,
    Other,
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
        self.best
            .as_ref()
            .is_some_and(|(rank, _)| rank.has_same_key)
    }

    async fn search_issuers(&mut self, cx: Cx<'_>) -> Result<(), Failure> {
        let registry = IssuerKeyRegistry::load(cx).await?;
        for id in registry.issuers.keys() {
            if let Some(issuer) = cx.store.get::<PkiIssuer>(id).await? {
                let kind = if *id == registry.default_issuer {
                    PredecessorKind::DefaultIssuer
                } else {
                    PredecessorKind::Other
                };
                self.consider(&issuer.certificate_der()?, kind)?;
            }
        }
        Ok(())
    }

    /// Returns `false`, without searching, if there are more than [`MAX_SEARCHED_CERTIFICATES`].
    async fn search_stored_certificates(&mut self, cx: Cx<'_>) -> Result<bool, Failure> {
        let serials = cert_store::list_serials(cx).await?;
        if serials.len() > MAX_SEARCHED_CERTIFICATES {
            return Ok(false);
        }
        for serial in serials {
            if let Some(der) = cert_store::get_untracked(cx, &serial).await? {
                self.consider(&der, PredecessorKind::Other)?;
            }
        }
        Ok(true)
    }

    /// Makes the certificate `der` the best candidate, if it is a predecessor and outranks the
    /// current one.
    fn consider(&mut self, der: &[u8], kind: PredecessorKind) -> Result<(), Failure> {
        let ca = x509::parse_certificate(der)?;
        let has_same_key = ca.public_key().raw == self.public_key_der;
        let is_predecessor = if has_same_key {
            X509Name::from_der(&self.standard_subject)
                .is_ok_and(|(_, requested)| have_same_attributes(&requested, ca.subject()))
        } else {
            // A CA created by version 0.1.0 keeps its subject even with a new key.
            ca.subject().as_raw() == self.legacy_subject
        };
        let rank = PredecessorRank {
            has_same_key,
            is_default: kind == PredecessorKind::DefaultIssuer,
            not_before: ca.validity().not_before.timestamp(),
        };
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
            .map(|attribute| {
                (
                    attribute.attr_type().to_id_string(),
                    x509::attribute_text(attribute),
                )
            })
            .collect();
        attributes.sort_unstable();
        attributes
    };
    sorted(one) == sorted(other)
}
