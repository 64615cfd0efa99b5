//! The TLS settings of a PostgreSQL connection: libpq's `ssl…` parameters, and the fields that replace their files.

use std::{
    fs,
    io::{self, Read as _},
};

use strongroom_kit::{Failure, Secret, tls::Verification};
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;
use zeroize::Zeroizing;

use super::url::{Parameters, invalid};
use crate::{
    drivers::tls::{self, Pem},
    records::connection::Connection,
    server::only_in_root,
};

/// Of certificates or a key, bytes.
const MAX_FILE: usize = 1 << 20;

pub(super) struct Ssl {
    pub(super) mode: SslMode,
    pub(super) connector: MakeRustlsConnect,
    /// Whether a connection that the server rejects over TLS is tried without.
    pub(super) allows_fallback: bool,
    pub(super) warnings: Vec<String>,
}

impl Ssl {
    /// Takes its parameters out of `parameters`. `is_direct`: `sslnegotiation=direct`.
    pub(super) fn take(
        parameters: &mut Parameters,
        connection: &Connection,
        is_direct: bool,
        may_use_host: bool,
    ) -> Result<Self, Failure> {
        let mut root = parameters.take("sslrootcert");
        let is_system = root.take_if(|root| root.as_str() == "system").is_some();
        let paths = [root, parameters.take("sslcert"), parameters.take("sslkey")];
        if !may_use_host && paths.iter().any(Option::is_some) {
            return Err(only_in_root());
        }
        let [root, certificate, key] = paths;
        let read = |name, path: Option<Zeroizing<String>>| path.map(|path| file(name, &path));
        let root = read("sslrootcert", root).transpose()?;
        let certificate = read("sslcert", certificate).transpose()?;
        let key = read("sslkey", key).transpose()?;
        let ca = Pem::field("tls_ca", connection.tls_ca.as_deref())
            .or(root.as_ref().map(|text| Pem::file("sslrootcert", text)));
        let certificate = Pem::field("tls_certificate", connection.tls_certificate.as_deref())
            .or(certificate.as_ref().map(|text| Pem::file("sslcert", text)));
        let key = Pem::field(
            "private_key",
            connection.private_key.as_ref().map(Secret::reveal),
        )
        .or(key.as_ref().map(|text| Pem::file("sslkey", text)));

        let sslmode = parameters.take("sslmode").unwrap_or_default();
        let mut level = level(&sslmode, ca.is_some())?;
        if is_system {
            // Anybody can get a certificate from a public CA, so only the name proves something.
            level = (SslMode::Require, Verification::Full);
        }
        let (mode, verification) = level;
        let identity = certificate
            .zip(key)
            .map(|(chain, key)| tls::identity(chain, key));
        let mut config = tls::client(verification, ca, identity.transpose()?)?;
        config.enable_sni = parameters
            .take("sslsni")
            .is_none_or(|sni| sni.as_str() != "0");
        if is_direct {
            config.alpn_protocols = vec![b"postgresql".to_vec()];
        }

        let mut warnings = Vec::new();
        if ca.is_some() && verification == Verification::None {
            warnings.push("The CA certificate is not used: set sslmode=verify-full in connection_url to verify the database's certificate.".to_owned());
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
            allows_fallback: mode == SslMode::Prefer && ca.is_none() && certificate.is_none(),
            warnings,
        })
    }
}

fn level(sslmode: &str, has_ca: bool) -> Result<(SslMode, Verification), Failure> {
    Ok(match sslmode {
        "disable" => (SslMode::Disable, Verification::None),
        "" | "allow" | "prefer" => (SslMode::Prefer, Verification::None),
        "require" if !has_ca => (SslMode::Require, Verification::None),
        "require" | "verify-ca" => (SslMode::Require, Verification::Chain),
        "verify-full" => (SslMode::Require, Verification::Full),
        _ => {
            return Err(invalid(
                "sslmode must be disable, allow, prefer, require, verify-ca or verify-full",
            ));
        }
    })
}

fn file(what: &str, path: &str) -> Result<Zeroizing<String>, Failure> {
    let cannot =
        |error: io::Error| Failure::BadRequest(format!("{what} cannot be read: {}", error.kind()));
    // Before it is opened: opening a FIFO waits for a writer.
    let found = fs::metadata(path).map_err(cannot)?;
    let size = usize::try_from(found.len()).unwrap_or(usize::MAX);
    if !found.is_file() || size > MAX_FILE {
        return Err(Failure::BadRequest(format!(
            "{what} must be a regular file of at most {MAX_FILE} bytes"
        )));
    }
    let mut content = Zeroizing::new(vec![0; size]);
    let mut file = fs::File::open(path).map_err(cannot)?;
    file.read_exact(&mut content).map_err(cannot)?;
    Ok(String::from_utf8_lossy(&content).into_owned().into())
}
