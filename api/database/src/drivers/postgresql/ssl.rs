//! The TLS settings of a PostgreSQL connection: libpq's `ssl…` parameters, and the fields that
//! replace their files.

use std::{
    fs,
    io::{self, Read as _},
};

use strongroom_kit::{Failure, Secret, tls::ServerVerificationMode};
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres_rustls::MakeRustlsConnect;
use zeroize::Zeroizing;

use super::url::{ConnectionStringParameters, invalid_url};
use crate::{
    driver_api::root_namespace_only,
    drivers::tls::{self, PemSetting},
    records::connection::DatabaseConnection,
};

/// The size limit of a certificate or key file.
const MAX_PEM_FILE_BYTES: usize = 1 << 20;

pub(super) struct PostgresqlTls {
    pub(super) mode: SslMode,
    pub(super) connector: MakeRustlsConnect,
    /// Whether a connection that the server rejects over TLS is tried without.
    pub(super) allows_plaintext_fallback: bool,
    pub(super) warnings: Vec<String>,
}

impl PostgresqlTls {
    /// Removes the TLS parameters from `parameters` and applies them. Parameters can name files
    /// only with `may_use_host`, that is, in the root namespace.
    pub(super) fn take_from(
        parameters: &mut ConnectionStringParameters,
        connection: &DatabaseConnection,
        negotiation: SslNegotiation,
        may_use_host: bool,
    ) -> Result<Self, Failure> {
        let mut root_certificate = parameters.take("sslrootcert");
        let uses_system_roots = root_certificate
            .take_if(|root_certificate| root_certificate.as_str() == "system")
            .is_some();
        let paths = [
            root_certificate,
            parameters.take("sslcert"),
            parameters.take("sslkey"),
        ];
        if !may_use_host && paths.iter().any(Option::is_some) {
            return Err(root_namespace_only());
        }

        let [root_certificate, certificate, key] = paths;
        let read =
            |name, path: Option<Zeroizing<String>>| path.map(|path| read_pem_file(name, &path));
        let root_certificate = read("sslrootcert", root_certificate).transpose()?;
        let certificate = read("sslcert", certificate).transpose()?;
        let key = read("sslkey", key).transpose()?;

        // A field of the connection takes precedence over the corresponding file.
        let ca =
            PemSetting::from_field("tls_ca", connection.tls_ca.as_deref()).or(root_certificate
                .as_ref()
                .map(|text| PemSetting::from_file("sslrootcert", text)));
        let certificate =
            PemSetting::from_field("tls_certificate", connection.tls_certificate.as_deref()).or(
                certificate
                    .as_ref()
                    .map(|text| PemSetting::from_file("sslcert", text)),
            );
        let key = PemSetting::from_field(
            "private_key",
            connection.private_key.as_ref().map(Secret::reveal),
        )
        .or(key
            .as_ref()
            .map(|text| PemSetting::from_file("sslkey", text)));

        let sslmode = parameters.take("sslmode").unwrap_or_default();
        let mut mode_and_verification = parse_sslmode(&sslmode, ca.is_some())?;
        if uses_system_roots {
            // Anyone can get a certificate from a public CA, so the host name must be verified too.
            mode_and_verification = (SslMode::Require, ServerVerificationMode::Full);
        }
        let (mode, verification) = mode_and_verification;

        let identity = certificate
            .zip(key)
            .map(|(chain, key)| tls::certified_key(chain, key));
        let mut config = tls::client_config(verification, ca, identity.transpose()?)?;
        config.enable_sni = parameters
            .take("sslsni")
            .is_none_or(|sni| sni.as_str() != "0");
        if negotiation == SslNegotiation::Direct {
            config.alpn_protocols = vec![b"postgresql".to_vec()];
        }

        let mut warnings = Vec::new();
        if ca.is_some() && verification == ServerVerificationMode::None {
            warnings.push(
                "The CA certificate is not used: set sslmode=verify-full in \
                connection_url to verify the database's certificate."
                    .to_owned(),
            );
        }
        if certificate.is_some() != key.is_some() {
            warnings.push(
                "No client certificate is sent: it needs both a certificate and a private key."
                    .to_owned(),
            );
        }
        Ok(Self {
            mode,
            connector: MakeRustlsConnect::new(config),
            allows_plaintext_fallback: mode == SslMode::Prefer
                && ca.is_none()
                && certificate.is_none(),
            warnings,
        })
    }
}

fn parse_sslmode(
    sslmode: &str,
    has_ca: bool,
) -> Result<(SslMode, ServerVerificationMode), Failure> {
    Ok(match sslmode {
        "disable" => (SslMode::Disable, ServerVerificationMode::None),
        "" | "allow" | "prefer" => (SslMode::Prefer, ServerVerificationMode::None),
        "require" if !has_ca => (SslMode::Require, ServerVerificationMode::None),
        "require" | "verify-ca" => (SslMode::Require, ServerVerificationMode::Chain),
        "verify-full" => (SslMode::Require, ServerVerificationMode::Full),
        _ => {
            return Err(invalid_url(
                "sslmode must be disable, allow, prefer, require, verify-ca or verify-full",
            ));
        }
    })
}

fn read_pem_file(parameter: &str, path: &str) -> Result<Zeroizing<String>, Failure> {
    let unreadable = |error: io::Error| {
        Failure::BadRequest(format!("{parameter} cannot be read: {}", error.kind()))
    };
    // Checked before the file is opened, because opening a FIFO waits for a writer.
    let metadata = fs::metadata(path).map_err(unreadable)?;
    let size = usize::try_from(metadata.len()).unwrap_or(usize::MAX);
    if !metadata.is_file() || size > MAX_PEM_FILE_BYTES {
        return Err(Failure::BadRequest(format!(
            "{parameter} must be a regular file of at most {MAX_PEM_FILE_BYTES} bytes"
        )));
    }
    let mut content = Zeroizing::new(vec![0; size]);
    let mut file = fs::File::open(path).map_err(unreadable)?;
    file.read_exact(&mut content).map_err(unreadable)?;
    Ok(String::from_utf8_lossy(&content).into_owned().into())
}
