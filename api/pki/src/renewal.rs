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
    asn1::Subject,
    authorities::{Issuer, Register},
    cert_store,
    x509::{self, Csr},
};

/// A mount with more stored certificates is not searched for an intermediate that it signed before.
const MAX_SEARCHED: usize = 20_000;

/// The subject in DER for a root or a CSR with this `SubjectPublicKeyInfo`.
pub(crate) async fn subject_for(
    cx: Cx<'_>,
    subject: &Subject,
    public: &[u8],
) -> Result<Vec<u8>, Failure> {
    let mut search = Search::new(subject, public);
    search.issuers(cx).await?;
    Ok(search.best.map_or(search.standard, |(_, der)| der))
}

/// The subject in DER for an intermediate, whose earlier certificate may be no issuer of this mount.
pub(crate) async fn subject_for_csr(
    cx: Cx<'_>,
    subject: &Subject,
    csr: &Csr<'_>,
    warnings: &mut Vec<String>,
) -> Result<Vec<u8>, Failure> {
    let mut search = Search::new(subject, csr.public().raw);
    search.issuers(cx).await?;
    if search.legacy != search.standard && !search.has_same_key() {
        // Only a CA with a name of version 0.1.0 sends such a CSR.
        if csr.subject().as_raw() == search.legacy {
            return Ok(search.legacy);
        }
        if !search.stored_certificates(cx).await? {
            warnings.push("This mount stores too many certificates to look for an earlier one of this CA. If this is a renewal, check that the subject is unchanged; to keep it, import the earlier certificate at issuers/import/cert and sign again.".to_owned());
        }
    }
    Ok(search.best.map_or(search.standard, |(_, der)| der))
}

/// Whether both have one key and the same attributes, and yet are different CAs to relying parties.
pub(crate) fn differ_in_encoding(one: &X509Certificate<'_>, other: &X509Certificate<'_>) -> bool {
    one.public_key().raw == other.public_key().raw
        && one.subject().as_raw() != other.subject().as_raw()
        && have_same_attributes(one.subject(), other.subject())
}

/// Has the same key, is the default issuer, start of validity: the greatest wins.
type Rank = (bool, bool, i64);

/// The search for the certificate that a new one succeeds.
struct Search<'a> {
    public: &'a [u8],
    /// The requested subject as Vault encodes it.
    standard: Vec<u8>,
    /// The requested subject as version 0.1.0 encoded it.
    legacy: Vec<u8>,
    best: Option<(Rank, Vec<u8>)>,
}

impl<'a> Search<'a> {
    fn new(subject: &Subject, public: &'a [u8]) -> Self {
        Self {
            public,
            standard: subject.der(),
            legacy: subject.in_legacy_order().der(),
            best: None,
        }
    }

    fn has_same_key(&self) -> bool {
        matches!(self.best, Some(((true, ..), _)))
    }

    async fn issuers(&mut self, cx: Cx<'_>) -> Result<(), Failure> {
        let register = Register::load(cx).await?;
        for id in register.issuers.keys() {
            if let Some(issuer) = cx.store.get::<Issuer>(id).await? {
                self.consider(&issuer.der()?, *id == register.default_issuer)?;
            }
        }
        Ok(())
    }

    /// Returns whether they were few enough to be searched.
    async fn stored_certificates(&mut self, cx: Cx<'_>) -> Result<bool, Failure> {
        let serials = cert_store::serials(cx).await?;
        if serials.len() > MAX_SEARCHED {
            return Ok(false);
        }
        for serial in serials {
            if let Some(der) = cert_store::glance(cx, &serial).await? {
                self.consider(&der, false)?;
            }
        }
        Ok(true)
    }

    fn consider(&mut self, der: &[u8], is_default: bool) -> Result<(), Failure> {
        let ca = x509::certificate(der)?;
        let has_same_key = ca.public_key().raw == self.public;
        let is_predecessor = if has_same_key {
            X509Name::from_der(&self.standard)
                .is_ok_and(|(_, requested)| have_same_attributes(&requested, ca.subject()))
        } else {
            // A CA of version 0.1.0 keeps its name with a new key too.
            ca.subject().as_raw() == self.legacy
        };
        let rank = (
            has_same_key,
            is_default,
            ca.validity().not_before.timestamp(),
        );
        let is_better = self.best.as_ref().is_none_or(|(best, _)| rank > *best);
        if is_predecessor && is_better && x509::authority(&ca).is_some() {
            self.best = Some((rank, ca.subject().as_raw().to_vec()));
        }
        Ok(())
    }
}

fn have_same_attributes(one: &X509Name<'_>, other: &X509Name<'_>) -> bool {
    let sorted = |name: &X509Name<'_>| {
        let attributes = name.iter_attributes();
        let mut attributes: Vec<_> = attributes
            .map(|one| (one.attr_type().to_id_string(), x509::text_of(one)))
            .collect();
        attributes.sort_unstable();
        attributes
    };
    sorted(one) == sorted(other)
}
