//! Parses the `tls_*` settings of a listener.

use std::{ops::RangeInclusive, path::PathBuf, sync::Arc, time::Duration};

use rustls::{
    crypto::{CryptoProvider, aws_lc_rs},
    sign::CertifiedKey,
};

use super::{
    ListenerTls, TlsClientAuth, TlsVersion,
    listener_algorithms::{find_cipher_suite, find_key_exchange, select_cipher_suites, version_of},
    pem,
    report::ConfigReport,
    section::{ConfigSection, WithOrigin},
    setting::{Setting, settings},
};

settings! {
    table:
    /// PEM file with the server's certificate chain. Reloaded on SIGHUP
    TLS_CERT_FILE = Setting::with_default_text("tls_cert_file", "required");
    /// PEM file with the server's private key. Reloaded on SIGHUP
    TLS_KEY_FILE = Setting::with_default_text("tls_key_file", "required");
    /// Serve plain HTTP. Use it only behind a proxy that encrypts the traffic
    TLS_DISABLE: bool = Setting::new("tls_disable", false);
    /// Minimum TLS version: `tls12` or `tls13`
    TLS_MIN_VERSION: TlsVersion = Setting::new("tls_min_version", TlsVersion::Tls12);
    /// Maximum TLS version: `tls12` or `tls13`
    TLS_MAX_VERSION: TlsVersion = Setting::new("tls_max_version", TlsVersion::Tls13);
    /// PEM file with the CA certificates for `tls_require_and_verify_client_cert` or
    /// `tls_verify_client_cert_if_given`. It has no effect without one of them. Reloaded on SIGHUP
    TLS_CLIENT_CA_FILE = Setting::with_default_text("tls_client_ca_file", "none");
    /// Reject connections without a valid client certificate
    TLS_REQUIRE_AND_VERIFY_CLIENT_CERT: bool = Setting::new("tls_require_and_verify_client_cert", false);
    /// Reject connections with an invalid client certificate, but accept those without one
    TLS_VERIFY_CLIENT_CERT_IF_GIVEN: bool = Setting::new("tls_verify_client_cert_if_given", false);
    /// Do not request client certificates. By default they are requested but optional, for the
    /// [cert auth method](../auth/cert.md)
    TLS_DISABLE_CLIENT_CERTS: bool = Setting::new("tls_disable_client_certs", false);
    /// Also reload the certificate, key and client CAs when their files change, without SIGHUP
    TLS_AUTO_RELOAD: bool = Setting::new("tls_auto_reload", false).env_if_not_in_file("TLS_AUTO_RELOAD");
    /// Pause between two reads of those files, at least 100 ms. A change applies at the second read
    /// that finds it
    TLS_AUTO_RELOAD_INTERVAL: Duration = Setting::new("tls_auto_reload_interval", Duration::from_secs(10));
    /// Allowed [cipher suites](../operations/tls.md#restrict-the-algorithms), as a list or a
    /// comma-separated string. TLS 1.3 is restricted only if one of its suites is named
    TLS_CIPHER_SUITES = Setting::with_default_text("tls_cipher_suites", "all that are supported");
    /// Choose the cipher suite by the order of `tls_cipher_suites`, instead of the client's
    TLS_PREFER_SERVER_CIPHER_SUITES: bool = Setting::new("tls_prefer_server_cipher_suites", false);
    /// Allowed [key exchange groups](../operations/tls.md#restrict-the-algorithms). The client's
    /// order decides among them. From OpenBao
    TLS_KEY_EXCHANGE_PREFERENCES = Setting::with_default_text("tls_key_exchange_preferences", "`X25519`, `CurveP256`, `CurveP384`, `X25519MLKEM768`");
}

const MIN_AUTO_RELOAD_INTERVAL: Duration = Duration::from_millis(100);

/// Takes the TLS settings of a Unix socket, where they have no effect.
pub(super) fn take_without_tls(section: &mut ConfigSection, report: &mut ConfigReport) {
    section.take_bool_or_default(TLS_DISABLE, report);
    section.take_bool_or_default(TLS_DISABLE_CLIENT_CERTS, report);
    if section.take_bool_or_default(TLS_REQUIRE_AND_VERIFY_CLIENT_CERT, report) {
        let message = "has no TLS, so it cannot require client certificates";
        report.add_error(&section.origin, format!("{} {message}", section.title));
    }

    for key in [
        TLS_CERT_FILE.key,
        TLS_KEY_FILE.key,
        TLS_CLIENT_CA_FILE.key,
        TLS_VERIFY_CLIENT_CERT_IF_GIVEN.key,
        TLS_MIN_VERSION.key,
        TLS_MAX_VERSION.key,
        TLS_AUTO_RELOAD.key,
        TLS_AUTO_RELOAD_INTERVAL.key,
        TLS_CIPHER_SUITES.key,
        TLS_PREFER_SERVER_CIPHER_SUITES.key,
        TLS_KEY_EXCHANGE_PREFERENCES.key,
    ] {
        for entry in section.take_all(key) {
            let message = "has no effect: a Unix socket has no TLS";
            report.add_warning(&entry.origin, format!("{}: {key} {message}", section.title));
        }
    }
}

/// Returns `Some(None)` for plain HTTP with `tls_disable`, and `None` after reporting an error.
#[expect(
    clippy::option_option,
    reason = "distinguishes invalid, disabled and enabled"
)]
pub(super) fn take_tls(
    section: &mut ConfigSection,
    report: &mut ConfigReport,
) -> Option<Option<ListenerTls>> {
    let initial_error_count = report.errors.len();
    let disabled = section.take_bool_or_default(TLS_DISABLE, report);
    let is_tls_disable_invalid = report.errors.len() > initial_error_count;
    let cert_file = take_path(section, TLS_CERT_FILE, report);
    let key_file = take_path(section, TLS_KEY_FILE, report);
    let min = take_tls_version(section, TLS_MIN_VERSION, report);
    let max = take_tls_version(section, TLS_MAX_VERSION, report);
    let client_auth = take_client_auth(section, disabled, report);
    let max_version = max
        .as_ref()
        .map_or(TLS_MAX_VERSION.default, |max| max.value);
    let min_version = min.map_or(TLS_MIN_VERSION.default, |min| min.value);
    let algorithms = take_algorithms(section, min_version..=max_version, report);
    let prefers_server_cipher_suites = report.with_errors_as_warnings(|report| {
        section.take_bool_or_default(TLS_PREFER_SERVER_CIPHER_SUITES, report)
    });
    let auto_reload_interval = take_auto_reload_interval(section, report);
    if disabled {
        return (report.errors.len() == initial_error_count).then_some(None);
    }

    if let Some(max) = max
        && max.value < min_version
    {
        report.add_error(
            &max.origin,
            format!(
                "{}: tls_max_version is below tls_min_version",
                section.title
            ),
        );
    }

    for (name, path) in [
        (TLS_CERT_FILE.key, &cert_file),
        (TLS_KEY_FILE.key, &key_file),
    ] {
        if path.is_none() && !is_tls_disable_invalid {
            report.add_error(
                &section.origin,
                format!(
                    "{}: {name} must be set (or tls_disable = true)",
                    section.title
                ),
            );
        }
    }

    let cert_file = cert_file?;
    let key_file = key_file?;
    let tls = ListenerTls {
        cert_file: cert_file.value,
        key_file: key_file.value,
        min_version,
        max_version,
        client_auth,
        algorithms: Arc::new(algorithms),
        prefers_server_cipher_suites,
        auto_reload_interval,
    };
    let errors = match pem::load_key_pair(&tls.cert_file, &tls.key_file) {
        Ok(identity) => {
            check_usable_suites(&tls, &identity, section, report);
            Vec::new()
        }
        Err(pem::KeyPairError::Certificate(cert)) => vec![(cert, &cert_file.origin)],
        Err(pem::KeyPairError::Key(key)) => vec![(key, &key_file.origin)],
        Err(pem::KeyPairError::Both { cert, key }) => {
            vec![(cert, &cert_file.origin), (key, &key_file.origin)]
        }
    };
    for (error, origin) in errors {
        report.add_error(origin, format!("{}: {error}", section.title));
    }

    (report.errors.len() == initial_error_count).then_some(Some(tls))
}

fn take_auto_reload_interval(
    section: &mut ConfigSection,
    report: &mut ConfigReport,
) -> Option<Duration> {
    let is_enabled = section.take_bool_or_default(TLS_AUTO_RELOAD, report);
    let configured = section.take_duration(TLS_AUTO_RELOAD_INTERVAL, report);
    if !is_enabled && let Some(configured) = &configured {
        let message = "tls_auto_reload_interval has no effect without tls_auto_reload";
        report.add_warning(&configured.origin, format!("{}: {message}", section.title));
    }
    let interval = configured
        .filter(|interval| !interval.value.is_zero())
        .map_or(TLS_AUTO_RELOAD_INTERVAL.default, |interval| interval.value);
    is_enabled.then_some(interval.max(MIN_AUTO_RELOAD_INTERVAL))
}

/// An unsupported name is only a warning: not offering it keeps the restriction.
fn take_algorithms(
    section: &mut ConfigSection,
    versions: RangeInclusive<TlsVersion>,
    report: &mut ConfigReport,
) -> CryptoProvider {
    let suites = section.take_list(TLS_CIPHER_SUITES, report);
    let groups = section.take_list(TLS_KEY_EXCHANGE_PREFERENCES, report);
    let unsupported_suites = suites
        .iter()
        .filter(|name| find_cipher_suite(&name.value).is_none())
        .map(|name| (TLS_CIPHER_SUITES.key, name));
    let unsupported_groups = groups
        .iter()
        .filter(|name| find_key_exchange(&name.value).is_none())
        .map(|name| (TLS_KEY_EXCHANGE_PREFERENCES.key, name));
    for (key, name) in unsupported_suites.chain(unsupported_groups) {
        let message = format!(
            "{}: {key}: {:?} is not supported, so it is not offered",
            section.title, name.value
        );
        report.add_warning(&name.origin, message);
    }

    let mut algorithms = aws_lc_rs::default_provider();
    let names: Vec<_> = suites.iter().map(|name| name.value.as_str()).collect();
    algorithms.cipher_suites = select_cipher_suites(&names);
    algorithms
        .cipher_suites
        .retain(|suite| versions.contains(&version_of(*suite)));
    if let Some(first) = groups.first() {
        algorithms.kx_groups = groups
            .iter()
            .filter_map(|name| find_key_exchange(&name.value))
            .collect();
        let newest = match versions.end() {
            TlsVersion::Tls12 => rustls::ProtocolVersion::TLSv1_2,
            TlsVersion::Tls13 => rustls::ProtocolVersion::TLSv1_3,
        };
        if !algorithms
            .kx_groups
            .iter()
            .any(|group| group.usable_for_version(newest))
        {
            let message = "tls_key_exchange_preferences has no supported group for the allowed \
                TLS versions";
            report.add_error(&first.origin, format!("{}: {message}", section.title));
        }
    }
    algorithms
}

/// Reports each allowed TLS version that `tls_cipher_suites` disables. It is an error if none is
/// left.
fn check_usable_suites(
    tls: &ListenerTls,
    identity: &CertifiedKey,
    section: &ConfigSection,
    report: &mut ConfigReport,
) {
    let usable = tls.suites_for(identity);
    for (version, name) in [(TlsVersion::Tls12, "1.2"), (TlsVersion::Tls13, "1.3")] {
        if !(tls.min_version..=tls.max_version).contains(&version)
            || usable.iter().any(|suite| version_of(*suite) == version)
        {
            continue;
        }
        let message = format!(
            "{}: no client can use TLS {name}: tls_cipher_suites has no supported suite for that \
             version and the type of the key",
            section.title
        );
        if usable.is_empty() {
            report.add_error(&section.origin, message);
        } else {
            report.add_warning(&section.origin, message);
        }
    }
}

fn take_path(
    section: &mut ConfigSection,
    setting: Setting,
    report: &mut ConfigReport,
) -> Option<WithOrigin<PathBuf>> {
    section
        .take_string(setting, report)
        .map(|path| WithOrigin::new(PathBuf::from(path.value), path.origin))
}

fn take_tls_version(
    section: &mut ConfigSection,
    setting: Setting<TlsVersion>,
    report: &mut ConfigReport,
) -> Option<WithOrigin<TlsVersion>> {
    let key = setting.key;
    let text = section.take_string(setting, report)?;
    let version = match text.value.as_str() {
        "tls12" => TlsVersion::Tls12,
        "tls13" => TlsVersion::Tls13,
        "tls10" | "tls11" => {
            report.add_error(
                &text.origin,
                format!(
                    "{}: {key}: TLS 1.0 and 1.1 are not supported",
                    section.title
                ),
            );
            return None;
        }
        _ => {
            report.add_error(
                &text.origin,
                format!("{}: {key} must be tls12 or tls13", section.title),
            );
            return None;
        }
    };
    Some(WithOrigin::new(version, text.origin))
}

fn take_client_auth(
    section: &mut ConfigSection,
    tls_disabled: bool,
    report: &mut ConfigReport,
) -> TlsClientAuth {
    let required = section.take_bool_or_default(TLS_REQUIRE_AND_VERIFY_CLIENT_CERT, report);
    let verify_if_given = section.take_bool(TLS_VERIFY_CLIENT_CERT_IF_GIVEN, report);
    let client_certs_disabled = section.take_bool_or_default(TLS_DISABLE_CLIENT_CERTS, report);
    let ca = take_path(section, TLS_CLIENT_CA_FILE, report);
    if tls_disabled {
        return TlsClientAuth::Off;
    }

    let verifying_setting = if required {
        Some(TLS_REQUIRE_AND_VERIFY_CLIENT_CERT.key)
    } else if verify_if_given == Some(true) {
        Some(TLS_VERIFY_CLIENT_CERT_IF_GIVEN.key)
    } else {
        None
    };
    if client_certs_disabled && let Some(key) = verifying_setting {
        report.add_error(
            &section.origin,
            format!(
                "{}: {key} and tls_disable_client_certs are mutually exclusive",
                section.title
            ),
        );
        return TlsClientAuth::Off;
    }

    if let Some(ca) = &ca
        && let Err(error) = pem::load_client_cas(&ca.value)
    {
        report.add_error(&ca.origin, format!("{}: {error}", section.title));
    }

    match (ca, verifying_setting) {
        (Some(ca), Some(_)) if required => TlsClientAuth::Required { ca_file: ca.value },
        (Some(ca), Some(_)) => TlsClientAuth::VerifiedIfGiven { ca_file: ca.value },
        (None, Some(key)) => {
            let message = format!("{}: {key} needs tls_client_ca_file", section.title);
            report.add_error(&section.origin, message);
            TlsClientAuth::Off
        }
        (_, None) if client_certs_disabled => TlsClientAuth::Off,
        (Some(ca), None) if verify_if_given.is_none() => {
            // Warn, because version 0.2.0 did verify client certificates in this case. An operator
            // may rely on that to block some roles of the cert auth method on this listener.
            let message = "tls_client_ca_file alone has no effect; to reject certificates of \
                other CAs, set tls_verify_client_cert_if_given or \
                tls_require_and_verify_client_cert";
            report.add_warning(&ca.origin, format!("{}: {message}", section.title));
            TlsClientAuth::Requested
        }
        (_, None) => TlsClientAuth::Requested,
    }
}
