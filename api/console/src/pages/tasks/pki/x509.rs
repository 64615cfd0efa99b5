//! Reads the fields of a certificate for display. It verifies nothing.

use std::net::IpAddr;

use aws_lc_rs::digest::{SHA256, digest};
use maud::{Html, html};
use strongroom_kit::{encoding::colon_hex, time::UnixMillis};
use x509_parser::{
    extensions::GeneralName, pem::parse_x509_pem, public_key::PublicKey, x509::SubjectPublicKeyInfo,
};

use crate::{
    layout::text,
    pages::tasks::{duration::SECONDS_PER_DAY, output},
};

/// A certificate "expires soon" within this many days.
pub(super) const EXPIRY_WARNING_DAYS: u64 = 30;

/// What the console shows of a certificate.
#[derive(Default)]
pub(super) struct CertificateSummary {
    pub(super) common_name: String,
    pub(super) issuer: String,
    pub(super) serial: String,
    pub(super) is_ca: bool,
    /// Milliseconds since the Unix epoch.
    pub(super) not_after_ms: u64,
    not_before_ms: u64,
    subject: String,
    alt_names: Vec<String>,
    key_description: String,
    fingerprint: String,
}

impl CertificateSummary {
    /// Parses the first certificate in `pem`.
    pub(super) fn parse(pem: &str) -> Option<Self> {
        let (_, block) = parse_x509_pem(pem.as_bytes()).ok()?;
        let parsed = block.parse_x509().ok()?;
        let to_unix_ms = |seconds: i64| {
            u64::try_from(seconds)
                .unwrap_or_default()
                .saturating_mul(1_000)
        };
        let common_name = parsed.subject().iter_common_name().next();
        let common_name = common_name.and_then(|name| name.as_str().ok());
        let alt_names = parsed.subject_alternative_name().ok().flatten();
        let alt_names = alt_names
            .iter()
            .flat_map(|names| &names.value.general_names);
        Some(Self {
            common_name: common_name.unwrap_or_default().to_owned(),
            issuer: parsed.issuer().to_string(),
            serial: colon_hex(&parsed.serial.to_bytes_be()),
            is_ca: parsed.is_ca(),
            not_after_ms: to_unix_ms(parsed.validity().not_after.timestamp()),
            not_before_ms: to_unix_ms(parsed.validity().not_before.timestamp()),
            subject: parsed.subject().to_string(),
            alt_names: alt_names.map(format_alt_name).collect(),
            key_description: describe_key(parsed.public_key()),
            fingerprint: colon_hex(digest(&SHA256, &block.contents).as_ref()),
        })
    }

    /// The common name, or the serial number if there is none.
    pub(super) fn name(&self) -> &str {
        if self.common_name.is_empty() {
            &self.serial
        } else {
            &self.common_name
        }
    }

    /// Whether a CA is a root (it is its own issuer) or an intermediate.
    pub(super) fn ca_type(&self) -> &'static str {
        if self.subject == self.issuer {
            "Root"
        } else {
            "Intermediate"
        }
    }

    /// Its fields, as terms of a description list.
    pub(super) fn render_fields(&self) -> Html {
        html! {
            dt { "Subject" } dd { (self.subject) }
            @if !self.alt_names.is_empty() {
                dt { "SANs" } dd { span.mono.multiline { (self.alt_names.join("\n")) } }
            }
            dt { "Issuer" } dd { (self.issuer) }
            dt { "Valid from" } dd { (text::render_unix_ms(self.not_before_ms)) }
            dt { "Expires" } dd { (text::render_unix_ms(self.not_after_ms)) }
            dt { "Key" } dd { (self.key_description) }
            dt { "Serial number" } dd { (output::render_copyable(&self.serial)) }
            dt { "SHA-256 fingerprint" } dd { (output::render_copyable(&self.fingerprint)) }
        }
    }
}

/// The status of a certificate.
pub(super) fn render_status(not_after_ms: u64, is_revoked: bool, now: UnixMillis) -> Html {
    if is_revoked {
        html! { span.badge.error { "Revoked" } }
    } else {
        expiry_badge(not_after_ms, now).unwrap_or_else(|| html! { span.badge.success { "Valid" } })
    }
}

/// The [`render_status`] of a certificate that has expired or expires soon, and nothing for others.
pub(super) fn render_expiry_warning(not_after_ms: u64, now: UnixMillis) -> Html {
    expiry_badge(not_after_ms, now).unwrap_or_default()
}

fn expiry_badge(not_after_ms: u64, UnixMillis(now_ms): UnixMillis) -> Option<Html> {
    let Some(remaining_ms) = not_after_ms.checked_sub(now_ms) else {
        return Some(html! { span.badge.muted { "Expired" } });
    };
    let seconds = remaining_ms / 1_000;
    (seconds <= EXPIRY_WARNING_DAYS * SECONDS_PER_DAY).then(|| {
        html! { span.badge.warning { "Expires in " (text::format_rounded_duration(seconds)) } }
    })
}

/// Public PEM text, collapsed.
pub(super) fn render_pem(text: &str) -> Html {
    html! { details.collapsible { summary { "PEM" } (output::render_copyable(text)) } }
}

fn format_alt_name(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::DNSName(name) => format!("DNS: {name}"),
        GeneralName::RFC822Name(address) => format!("Email: {address}"),
        GeneralName::URI(uri) => format!("URI: {uri}"),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            format!(
                "IP: {}",
                address.map_or_else(|_| colon_hex(bytes), |ip| ip.to_string())
            )
        }
        GeneralName::OtherName(oid, _) => format!("Other name: {oid}"),
        GeneralName::X400Address(_)
        | GeneralName::DirectoryName(_)
        | GeneralName::EDIPartyName(_)
        | GeneralName::RegisteredID(_)
        | GeneralName::Invalid(..) => name.to_string(),
    }
}

fn describe_key(info: &SubjectPublicKeyInfo<'_>) -> String {
    let algorithm = info.algorithm.algorithm.to_id_string();
    match (info.parsed(), algorithm.as_str()) {
        (Ok(PublicKey::RSA(key)), _) => format!("RSA {}", key.key_size()),
        // `key_size` is in bits, rounded up to whole bytes, so it is 528 for P-521.
        (Ok(PublicKey::EC(point)), _) => format!("ECDSA P-{}", point.key_size().min(521)),
        (_, "1.3.101.112") => "Ed25519".to_owned(),
        (_, "2.16.840.1.101.3.4.3.17") => "ML-DSA-44".to_owned(),
        (_, "2.16.840.1.101.3.4.3.18") => "ML-DSA-65".to_owned(),
        (_, "2.16.840.1.101.3.4.3.19") => "ML-DSA-87".to_owned(),
        (_, oid) => format!("Algorithm {oid}"),
    }
}
