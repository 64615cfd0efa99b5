//! `seal "kmip"`: the seal key is encrypted by an AES key on a KMIP server.
//!
//! Source: the settings and environment variables follow OpenBao's seal of the same name.

use std::time::Duration;

use http::uri::Authority;
use rustls::SupportedCipherSuite;
use rustls_pki_types::ServerName;
use strongroom_client::{ClientTlsSettings, PemSource};
use strongroom_seal::config::{KMIP_KEY_PREFIX, kmip_key_id};

use super::{
    KmipSealConfig, TlsVersion,
    listener_algorithms::{find_cipher_suite, select_cipher_suites, version_of},
    seal_reader::SealStanzaReader,
    setting::{Setting, settings},
    values::parse_duration,
};

settings! {
    table:
    /// Address of the KMIP server, `host:port`. Without a port, 5696 is used
    ENDPOINT = Setting::with_default_text("endpoint", "required").env("KMIP_ENDPOINT");
    /// Unique identifier of an active AES key that may encrypt and decrypt
    KMS_KEY_ID = Setting::with_default_text("kms_key_id", "required").unprefixed_env(&["BAO_KMIP_WRAPPER_KEY_ID"]).env("KMIP_SEAL_KEY_ID").keep_leading_zeros();
    /// PEM file with the client certificate. It is reread for every connection
    CLIENT_CERT = Setting::with_default_text("client_cert", "required").env("KMIP_CLIENT_CERT");
    /// PEM file with the private key of the client certificate
    CLIENT_KEY = Setting::with_default_text("client_key", "required").env("KMIP_CLIENT_KEY");
    /// PEM file with the CA certificate to verify the KMIP server with
    CA_CERT = Setting::with_default_text("ca_cert", "the system's CAs").env("KMIP_CA_CERT");
    /// Name to verify the KMIP server's certificate against
    SERVER_NAME = Setting::with_default_text("server_name", "the host in `endpoint`").env("KMIP_SERVER_NAME");
    /// Limit for one encryption or decryption, including its connection, from 1 to 300 seconds
    TIMEOUT: Duration = Setting::new("timeout", Duration::from_secs(10)).env("KMIP_TIMEOUT");
    /// Encryption algorithm. OpenBao's RSA algorithms are not supported
    ENCRYPT_ALG = Setting::with_default_text("encrypt_alg", "`AES_GCM`").env("KMIP_ENCRYPT_ALG");
    /// Allowed cipher suites of TLS 1.2, separated by commas. CBC suites are not supported
    TLS12_CIPHERS = Setting::with_default_text("tls12_ciphers", "all that are supported").env("KMIP_TLS12_CIPHERS");
}

const DEFAULT_PORT: u16 = 5696;
const MAX_TIMEOUT: Duration = Duration::from_secs(300);
/// With its prefix, it must fit in the 255 bytes that the stored seal configuration allows.
const MAX_KEY_ID_BYTES: usize = 220;

pub(super) fn parse_stanza(mut reader: SealStanzaReader<'_>) -> Option<KmipSealConfig> {
    let initial_error_count = reader.report.errors.len();
    let expected = "a host and a port, such as \"kms.example.org:5696\"";
    let endpoint = take_required_parsed(&mut reader, ENDPOINT, expected, parse_endpoint);
    let expected =
        format!("at most {MAX_KEY_ID_BYTES} bytes long, without control characters and \"/keys/\"");
    let key_id = take_required_parsed(&mut reader, KMS_KEY_ID, &expected, parse_key_id);
    let tls = take_tls(&mut reader);
    let cipher_suites = take_cipher_suites(&mut reader);
    let timeout = reader.take_parsed(TIMEOUT, "from 1 to 300 seconds", |text| {
        let allowed = Duration::from_secs(1)..=MAX_TIMEOUT;
        parse_duration(text).filter(|timeout| allowed.contains(timeout))
    });
    let expected = "\"AES_GCM\", because RSA keys are not supported";
    reader.take_parsed(ENCRYPT_ALG, expected, |name| {
        (name == "AES_GCM").then_some(())
    });

    let failed = reader.report.errors.len() > initial_error_count;
    reader.section.finish(&[], reader.report);
    if failed {
        return None;
    }
    let (host, port) = endpoint?;
    Some(KmipSealConfig {
        host,
        port,
        key_id: key_id?,
        tls: tls?,
        cipher_suites,
        timeout: timeout.unwrap_or(TIMEOUT.default),
    })
}

fn take_required_parsed<T>(
    reader: &mut SealStanzaReader<'_>,
    setting: Setting,
    expected: &str,
    parse: fn(&str) -> Option<T>,
) -> Option<T> {
    let text = reader.take_required(setting)?;
    let parsed = parse(&text.value);
    if parsed.is_none() {
        reader.add_error(&text.origin, format!("{} must be {expected}", setting.key));
    }
    parsed
}

fn parse_endpoint(text: &str) -> Option<(String, u16)> {
    let authority: Authority = text.parse().ok()?;
    let port = match text.strip_prefix(authority.host())? {
        "" => DEFAULT_PORT,
        rest => rest.strip_prefix(':')?.parse().ok()?,
    };
    let host = authority.host().trim_matches(['[', ']']);
    (port != 0 && ServerName::try_from(host).is_ok()).then(|| (host.to_owned(), port))
}

fn parse_key_id(id: &str) -> Option<String> {
    let is_valid = id.len() <= MAX_KEY_ID_BYTES
        && !id.contains(char::is_control)
        && kmip_key_id(&format!("{KMIP_KEY_PREFIX}{id}")).is_some();
    is_valid.then(|| id.to_owned())
}

fn take_tls(reader: &mut SealStanzaReader<'_>) -> Option<ClientTlsSettings> {
    let ca = reader.take_string(CA_CERT);
    let server_name = reader.take_string(SERVER_NAME);
    let cert = reader.take_required(CLIENT_CERT);
    let key = reader.take_required(CLIENT_KEY)?;
    if reader.list_secret_file(&key.value, &key.origin) {
        return None;
    }

    let file = |path: String| PemSource::File(path.into());
    let tls = ClientTlsSettings {
        ca: ca.map(|ca| file(ca.value)),
        client_identity: Some((file(cert?.value), file(key.value))),
        server_name: server_name.map(|name| name.value),
        ..ClientTlsSettings::default()
    };
    if let Err(error) = tls.validate() {
        reader.add_stanza_error(strongroom_base::errors::format_chain(&error));
    }
    Some(tls)
}

fn take_cipher_suites(reader: &mut SealStanzaReader<'_>) -> Vec<SupportedCipherSuite> {
    let Some(configured) = reader.take_string(TLS12_CIPHERS) else {
        return select_cipher_suites(&[]);
    };
    let is_supported = |name: &&str| {
        find_cipher_suite(name).is_some_and(|suite| version_of(suite) == TlsVersion::Tls12)
    };
    let names = configured.value.split(',').map(str::trim);
    let (supported, unsupported): (Vec<_>, Vec<_>) = names.partition(is_supported);
    if supported.is_empty() {
        let message = "tls12_ciphers names no supported cipher suite of TLS 1.2: only those with \
                       ECDHE and either GCM or ChaCha20 are supported";
        reader.add_error(&configured.origin, message);
    } else {
        for name in unsupported {
            let message = format!("tls12_ciphers: {name:?} is not supported, so it is not offered");
            reader.add_warning(&configured.origin, message);
        }
    }
    select_cipher_suites(&supported)
}
