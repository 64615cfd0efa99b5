//! Publishes when the certificates that a listener uses expire.

use std::path::Path;

use rustls_pki_types::CertificateDer;
use strongroom_base::clock;
use x509_parser::certificate::X509Certificate;

const EXPIRY: &str = "strongroom.listener.certificate_expiry_timestamp_seconds";
/// The same as in the alert `StrongroomCertificateExpiresSoon`.
const WARNING_SECONDS: i64 = 14 * 86_400;

fn first_to_expire<'a>(certificates: &'a [CertificateDer<'_>]) -> Option<X509Certificate<'a>> {
    certificates
        .iter()
        .filter_map(|der| Some(x509_parser::parse_x509_certificate(der).ok()?.1))
        .min_by_key(|certificate| certificate.validity().not_after.timestamp())
}

/// The earliest expiry among `certificates`, in milliseconds since the Unix epoch.
pub(crate) fn earliest_ms(certificates: &[CertificateDer<'_>]) -> Option<u64> {
    let seconds = first_to_expire(certificates)?
        .validity()
        .not_after
        .timestamp();
    u64::try_from(seconds).ok()?.checked_mul(1000)
}

/// Logs and exports the earliest expiry among `certificates`, which were just loaded from `path`.
/// `file` is the setting that names it.
pub(super) fn publish(
    listener: &str,
    file: &'static str,
    path: &Path,
    certificates: &[CertificateDer<'_>],
) {
    metrics::describe_gauge!(
        EXPIRY,
        "When the first of the certificates loaded from a file expires"
    );
    let gauge = metrics::gauge!(EXPIRY, "listener" => listener.to_owned(), "file" => file);
    let path = path.display();
    let Some(certificate) = first_to_expire(certificates) else {
        // An unknown expiry must not look healthy.
        gauge.set(0.0);
        tracing::warn!(%listener, %path, "the expiry of the TLS certificates cannot be read");
        return;
    };

    let subject = certificate.subject().to_string();
    let validity = certificate.validity();
    let not_after = validity.not_after;
    let now = i64::try_from(clock::now_ms() / 1000).unwrap_or(i64::MAX);
    let seconds_left = not_after.timestamp().saturating_sub(now);
    if seconds_left < 0 {
        tracing::warn!(%listener, %path, subject, "a TLS certificate expired on {not_after}");
    } else if now < validity.not_before.timestamp() {
        let start = validity.not_before;
        tracing::warn!(%listener, %path, subject, "a TLS certificate is not valid before {start}");
    } else if seconds_left < WARNING_SECONDS {
        tracing::warn!(%listener, %path, subject, "a TLS certificate expires soon: {not_after}");
    } else {
        tracing::info!(%listener, %path, "the TLS certificates are valid until {not_after}");
    }
    gauge.set(not_after.timestamp() as f64);
}
