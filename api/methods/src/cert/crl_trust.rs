//! Decides whether a fetched CRL may replace the stored one, and so lift revocations. CRLs are
//! usually served over plain HTTP, where they can be forged, replayed or swapped for others.

use serde::{Deserialize, Serialize};
use strongroom_kit::{StoredRecord, crypto::Sha256};
use x509_parser::{
    certificate::X509Certificate,
    oid_registry::{OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT},
    parse_x509_certificate, parse_x509_crl,
    revocation_list::CertificateRevocationList,
};

use super::chain::is_signature_of;

/// Why a fetched CRL cannot lift revocations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UntrustedCrl {
    #[error("it is malformed")]
    Malformed,
    #[error("it has expired")]
    Expired,
    #[error("no role has the certificate of its CA, so its signature cannot be verified")]
    UnknownIssuer,
    #[error("its signature does not match the CA of that name in any role")]
    BadSignature,
    #[error("it is older than the stored one")]
    Older,
    #[error(
        "its CA or scope differs from the stored one's; write the CRL's URL again to accept that"
    )]
    OtherSeries,
}

impl UntrustedCrl {
    /// Whether the CRL is trusted all the same, because nothing shows that it is wrong, and TLS has
    /// authenticated the server that the operator chose.
    pub(super) fn is_excused_by_tls(self, url: &str) -> bool {
        matches!(self, Self::UnknownIssuer | Self::OtherSeries)
            && url.to_ascii_lowercase().starts_with("https://")
    }
}

/// Identifies the last verified CRL from a URL. It is stored under the CRL's name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VerifiedCrlVersion {
    /// A digest of what its successors share with it: the CA's key, the distribution point, and
    /// whether it is a delta CRL.
    series: String,
    /// Seconds since the Unix epoch.
    this_update: i64,
    /// Orders the CRLs of one second. 0 if it has no number, or one that is too large.
    number: u64,
}

impl StoredRecord for VerifiedCrlVersion {
    const FOLDER: &str = "crl-versions";
}

impl VerifiedCrlVersion {
    /// Verifies a CRL against the `trusted` certificates. `now` is in seconds since the Unix epoch.
    pub(super) fn verify(der: &[u8], trusted: &[Vec<u8>], now: u64) -> Result<Self, UntrustedCrl> {
        let (_, crl) = parse_x509_crl(der).map_err(|_| UntrustedCrl::Malformed)?;
        let now = i64::try_from(now).unwrap_or(i64::MAX);
        if crl.next_update().is_some_and(|time| time.timestamp() < now) {
            return Err(UntrustedCrl::Expired);
        }

        let cas: Vec<_> = trusted
            .iter()
            .filter_map(|der| Some(parse_x509_certificate(der).ok()?.1))
            .filter(|ca| ca.is_ca() && ca.subject().as_raw() == crl.issuer().as_raw())
            .collect();
        if cas.is_empty() {
            return Err(UntrustedCrl::UnknownIssuer);
        }
        let signer = cas
            .iter()
            .find(|ca| has_signed(ca, &crl))
            .ok_or(UntrustedCrl::BadSignature)?;

        let mut series = Sha256::new().chain_update(signer.public_key().raw);
        for extension in crl.extensions() {
            if extension.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT {
                series = series.chain_update(extension.value);
            } else if extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR {
                series = series.chain_update("delta");
            }
        }
        let number = crl
            .crl_number()
            .and_then(|number| u64::try_from(number).ok());
        Ok(Self {
            series: hex::encode(series.finalize()),
            // A CA whose clock was ahead must not make its later CRLs look old.
            this_update: crl.last_update().timestamp().min(now),
            number: number.unwrap_or(0),
        })
    }

    /// Fails unless this CRL is `previous` or one of its successors.
    pub(super) fn check_follows(&self, previous: &Self) -> Result<(), UntrustedCrl> {
        if self.series != previous.series {
            Err(UntrustedCrl::OtherSeries)
        } else if (self.this_update, self.number) < (previous.this_update, previous.number) {
            Err(UntrustedCrl::Older)
        } else {
            Ok(())
        }
    }
}

fn has_signed(ca: &X509Certificate<'_>, crl: &CertificateRevocationList<'_>) -> bool {
    crl.verify_signature(ca.public_key()).is_ok()
        || is_signature_of(ca, crl.tbs_cert_list.as_ref(), &crl.signature_value.data)
}
