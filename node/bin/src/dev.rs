//! `server -dev`: the flags of a development server, the configuration generated from them, and the
//! startup banner.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use clap::Args;
use http::HeaderValue;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use serde_json::json;
use strongroom_base::{
    environment::Environment,
    errors::format_chain,
    files::{WriteMode, write_atomically},
};
use strongroom_cli::CliError;
use strongroom_config::ServerConfig;
use strongroom_core::ports::InitResult;
use strongroom_seal::secret::random_array;
use zeroize::Zeroizing;

use crate::version::VERSION_LINE;

const DEFAULT_LISTEN_ADDRESS: &str = "127.0.0.1:8200";
/// The files that `-dev-tls` generates have the same names as in Vault.
const CA_FILE: &str = "vault-ca.pem";
const CERT_FILE: &str = "vault-cert.pem";
const KEY_FILE: &str = "vault-key.pem";

/// The flags of `server` for dev mode.
#[derive(Args)]
pub(crate) struct DevFlags {
    /// Run in dev mode: initialized and unsealed, with temporary storage and a software seal. Never
    /// use it for real secrets.
    #[arg(long)]
    dev: bool,
    /// Root token in dev mode. Environment: VAULT_DEV_ROOT_TOKEN_ID.
    #[arg(long, value_name = "TOKEN")]
    dev_root_token_id: Option<String>,
    /// Listen address in dev mode [default: 127.0.0.1:8200]. Environment: VAULT_DEV_LISTEN_ADDRESS.
    #[arg(long, value_name = "ADDRESS")]
    dev_listen_address: Option<String>,
    /// Do not store the root token for the CLI.
    #[arg(long)]
    dev_no_store_token: bool,
    /// Run in dev mode with TLS, using a generated CA and certificate.
    #[arg(long)]
    dev_tls: bool,
    /// Directory for the files that -dev-tls generates [default: a temporary directory that is
    /// removed on exit].
    #[arg(long, value_name = "PATH")]
    dev_tls_cert_dir: Option<PathBuf>,
    /// Mount KV version 1 at secret/ instead of version 2.
    #[arg(long)]
    dev_kv_v1: bool,
    /// Additional DNS name or IP address for the certificate of -dev-tls; can be repeated.
    #[arg(long, value_name = "NAME")]
    dev_tls_san: Vec<String>,
    /// In dev mode, write the address, the CA's path and the root token to this file as JSON.
    #[arg(long, value_name = "FILE")]
    dev_cluster_json: Option<PathBuf>,
}

/// The settings of a development server, from its flags and the environment.
pub(crate) struct DevServerSettings {
    listen_address: String,
    pub(crate) root_token: Option<Zeroizing<String>>,
    pub(crate) stores_token: bool,
    pub(crate) kv_version: &'static str,
    /// `None`: TLS is disabled. Otherwise the directory for the files of `-dev-tls`, where
    /// `Some(None)` selects the server's temporary directory.
    tls_cert_dir: Option<Option<PathBuf>>,
    tls_names: Vec<String>,
    cluster_json: Option<PathBuf>,
}

impl DevFlags {
    /// Validates the flags. Returns `None` if neither `-dev` nor `-dev-tls` is set.
    pub(crate) fn into_settings(
        self,
        environment: &Environment,
    ) -> Result<Option<DevServerSettings>, CliError> {
        let reject = |reason: &str| Err(CliError::Local(reason.to_owned()));
        if !self.dev && !self.dev_tls {
            return Ok(None);
        }

        let setting = |flag: Option<String>, variable: &str| {
            flag.or_else(|| environment.find_prefixed(variable).map(|(_, value)| value))
                .filter(|text| !text.is_empty())
        };
        let root_token = setting(self.dev_root_token_id, "DEV_ROOT_TOKEN_ID").map(Zeroizing::new);
        if let Some(token) = &root_token
            && (token.trim() != token.as_str() || HeaderValue::from_str(token).is_err())
        {
            return reject(
                "-dev-root-token-id: the token must not contain control characters, or leading or \
                 trailing spaces",
            );
        }

        let directory = self.dev_cluster_json.as_deref().and_then(Path::parent);
        if directory.is_some_and(|directory| !Path::new(".").join(directory).is_dir()) {
            return reject("-dev-cluster-json: the file's directory does not exist");
        }

        Ok(Some(DevServerSettings {
            listen_address: setting(self.dev_listen_address, "DEV_LISTEN_ADDRESS")
                .unwrap_or_else(|| DEFAULT_LISTEN_ADDRESS.to_owned()),
            root_token,
            stores_token: !self.dev_no_store_token,
            kv_version: if self.dev_kv_v1 { "1" } else { "2" },
            tls_cert_dir: self.dev_tls.then_some(self.dev_tls_cert_dir),
            tls_names: self.dev_tls_san,
            cluster_json: self.dev_cluster_json,
        }))
    }
}

impl DevServerSettings {
    /// Returns the server's configuration as JSON. With TLS, it also generates the certificates: in
    /// `temp_dir`, unless a directory was specified.
    pub(crate) fn config_json(&self, temp_dir: &Path) -> Result<Zeroizing<String>, CliError> {
        let key = random_array::<32>().map_err(|error| CliError::Local(error.to_string()))?;
        let cert_dir = match &self.tls_cert_dir {
            None => None,
            Some(directory) => {
                let directory = directory.as_deref().unwrap_or(temp_dir);
                let host = self.listen_address.rsplit_once(':').map(|(host, _)| host);
                let names = certificate_names(host.unwrap_or_default(), &self.tls_names);
                generate_certificates(directory, names).map_err(|error| {
                    CliError::Local(format!(
                        "generating certificates in {}: {}",
                        directory.display(),
                        format_chain(&error)
                    ))
                })?;
                Some(directory)
            }
        };

        let file = |name| cert_dir.map(|directory| directory.join(name));
        let settings = json!({
            "listener": {"tcp": {
                "address": self.listen_address,
                // No node joins a development server, so any free port will do.
                "cluster_address": "127.0.0.1:0",
                "tls_disable": cert_dir.is_none(),
                "tls_cert_file": file(CERT_FILE),
                "tls_key_file": file(KEY_FILE),
                "telemetry": {"unauthenticated_metrics_access": true},
            }},
            "storage": {"inmem": {"node_id": "dev"}},
            "seal": {"static": {"current_key_id": "dev", "current_key": hex::encode(*key)}},
            "telemetry": {"prometheus_retention_time": "24h", "disable_hostname": true},
            "disable_mlock": true,
            "ui": true,
        });
        Ok(Zeroizing::new(settings.to_string()))
    }

    /// Writes the file of `-dev-cluster-json`, if the flag is set.
    pub(crate) fn write_cluster_json(
        &self,
        config: &ServerConfig,
        root_token: &str,
    ) -> io::Result<()> {
        let Some(path) = &self.cluster_json else {
            return Ok(());
        };
        let cluster = json!({
            "nodes": [{"api_address": config.api_addr}],
            "ca_cert_path": ca_path(config).unwrap_or_default().to_string_lossy(),
            "root_token": root_token,
        });
        let text = Zeroizing::new(format!("{cluster}\n"));
        write_atomically(path, text.as_bytes(), WriteMode::ReplaceShared)
    }

    /// Returns the text to print when the server is ready. It follows Vault's format, because
    /// programs wait for it.
    pub(crate) fn startup_banner(
        &self,
        config: &ServerConfig,
        init_result: &InitResult,
    ) -> Zeroizing<String> {
        let mut exports = format!("    $ export VAULT_ADDR='{}'\n", config.api_addr);
        let ca = ca_path(config);
        if let Some(ca) = &ca {
            exports.push_str(&format!("    $ export VAULT_CACERT='{}'\n", ca.display()));
        }

        let recovery_key = init_result.recovery_keys.first();
        let recovery_key = recovery_key.map(|key| Zeroizing::new(BASE64.encode(&**key)));
        let token_hint = if self.stores_token {
            "The root token\nis already stored for the CLI."
        } else {
            "Log in with\nthe root token below."
        };

        // Testcontainers setups wait for the last line.
        Zeroizing::new(format!(
            "==> Strongroom server configuration:\n\n\
             {:>24}: {}\n\
             {:>24}: {} (tls: {})\n\
             {:>24}: {}\n\
             {:>24}: static (keys in software, no HSM)\n\
             {:>24}: inmem ({})\n\
             {:>24}: {VERSION_LINE}\n\n\
             ==> Strongroom server started! Log data will stream in below:\n\n\
             WARNING! dev mode is enabled! This mode is for evaluation and testing only:\n\
             no HSM protects the keys, and all data is lost on exit. {token_hint}\n\n\
             Set these variables for the CLI:\n\n\
             {exports}\n\
             The recovery key generates further root tokens.\n\n\
             Recovery Key: {}\n\
             Root Token: {}\n\n\
             Development mode should NOT be used in production installations!\n\n",
            "Api Address",
            config.api_addr,
            "Listener 1",
            self.listen_address,
            if ca.is_some() { "enabled" } else { "disabled" },
            "Log Level",
            config.log_level.as_str(),
            "Seal",
            "Storage",
            config.storage.path.display(),
            "Version",
            recovery_key.as_ref().map_or("", |key| key.as_str()),
            init_result.root_token.as_str(),
        ))
    }
}

/// The path of the generated CA certificate; `None` without TLS.
fn ca_path(config: &ServerConfig) -> Option<PathBuf> {
    let tls = config.listeners.first()?.tls.as_ref()?;
    Some(tls.cert_file.with_file_name(CA_FILE))
}

/// The names of this machine, the `host` of the listener, and those of `-dev-tls-san`.
fn certificate_names(host: &str, additional: &[String]) -> Vec<String> {
    let hostname = strongroom_server::hostname();
    let local = [
        "localhost",
        "localhost4",
        "localhost6",
        "localhost.localdomain",
        "127.0.0.1",
        "::1",
        host,
        hostname.as_str(),
    ];
    let mut names: Vec<String> = Vec::new();
    for name in local
        .into_iter()
        .chain(additional.iter().map(String::as_str))
    {
        let name = name.trim().trim_matches(['[', ']']);
        if !name.is_empty() && !names.iter().any(|existing| existing == name) {
            names.push(name.to_owned());
        }
    }
    names
}

/// Why the files of `-dev-tls` could not be generated.
#[derive(Debug, thiserror::Error)]
enum DevCertificateError {
    #[error(transparent)]
    Generate(#[from] rcgen::Error),
    #[error(transparent)]
    Clock(#[from] jiff::Error),
    #[error(transparent)]
    CreateDirectory(io::Error),
    #[error("{name}")]
    Write {
        name: &'static str,
        source: io::Error,
    },
}

/// Generates a CA and a server certificate for `names`, and writes them to `directory`. The
/// CA's private key is discarded.
fn generate_certificates(directory: &Path, names: Vec<String>) -> Result<(), DevCertificateError> {
    let ca_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut ca = certificate_params(Vec::new(), "Strongroom development CA")?;
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let ca_certificate = ca.self_signed(&ca_key)?;

    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut server = certificate_params(names, "localhost")?;
    server.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let issuer = Issuer::from_params(&ca, &ca_key);
    let certificate = server.signed_by(&key, &issuer)?;

    fs::create_dir_all(directory).map_err(DevCertificateError::CreateDirectory)?;
    let key_pem = Zeroizing::new(key.serialize_pem());
    for (name, content, mode) in [
        (CA_FILE, ca_certificate.pem().as_str(), 0o644),
        (CERT_FILE, certificate.pem().as_str(), 0o644),
        (KEY_FILE, key_pem.as_str(), 0o600),
    ] {
        replace_file(&directory.join(name), content, mode)
            .map_err(|source| DevCertificateError::Write { name, source })?;
    }
    Ok(())
}

/// The certificate is valid for a year, as some clients require, and since yesterday, for clients
/// whose clock is behind.
fn certificate_params(
    names: Vec<String>,
    common_name: &str,
) -> Result<CertificateParams, DevCertificateError> {
    let mut params = CertificateParams::new(names)?;
    let now = i64::try_from(strongroom_base::clock::now_ms()).unwrap_or(i64::MAX);
    let today = jiff::Timestamp::from_millisecond(now)?
        .to_zoned_datetime(jiff::tz::TimeZone::UTC)
        .date();
    let day = |date: jiff::civil::Date| {
        let month = date.month().unsigned_abs();
        let day = date.day().unsigned_abs();
        date_time_ymd(date.year().into(), month, day)
    };
    params.not_before = day(today.yesterday().unwrap_or(today));
    params.not_after = day(today.saturating_add(jiff::Span::new().days(365)));
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    Ok(params)
}

/// Removes and recreates the file, so that the permissions of an existing file do not carry over.
fn replace_file(path: &Path, content: &str, mode: u32) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let mut options = fs::OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(content.as_bytes())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use strongroom_config::load_development;

    use super::*;

    #[derive(Parser)]
    #[command(no_binary_name = true)]
    struct CommandLine {
        #[command(flatten)]
        flags: DevFlags,
    }

    fn parse_settings(
        line: &[&str],
        environment: &[(&str, &str)],
    ) -> Result<Option<DevServerSettings>, CliError> {
        let flags = CommandLine::parse_from(line).flags;
        flags.into_settings(&Environment::from_pairs(environment))
    }

    #[test]
    fn invalid_flags_are_rejected_with_a_reason() {
        for (line, reason) in [
            (
                &["--dev", "--dev-cluster-json=/dev/null/x"][..],
                "does not exist",
            ),
            (&["--dev", "--dev-root-token-id=a "], "trailing spaces"),
            (&["--dev", "--dev-root-token-id=a\nb"], "control characters"),
        ] {
            match parse_settings(line, &[]) {
                Err(CliError::Local(text)) => assert!(text.contains(reason), "{text}"),
                Ok(_) | Err(_) => panic!("{line:?}"),
            }
        }
        assert!(parse_settings(&[], &[]).unwrap().is_none());
    }

    #[test]
    fn the_certificate_has_additional_names_and_the_cluster_is_described() {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let scratch = tempfile::tempdir().unwrap();
        let file = scratch.path().join("cluster.json");
        let flag = format!("--dev-cluster-json={}", file.display());
        let line = [
            "--dev-tls",
            "--dev-tls-san=vault.test",
            "--dev-tls-san=192.0.2.1",
            &flag,
        ];
        let dev = parse_settings(&line, &[]).unwrap().unwrap();
        let settings = dev.config_json(scratch.path()).unwrap();

        let pem = fs::read_to_string(scratch.path().join(CERT_FILE)).unwrap();
        let chain = strongroom_kit::pem::certificates(&pem).unwrap();
        let certificate = rustls::server::ParsedCertificate::try_from(&chain[0]).unwrap();
        for name in ["vault.test", "192.0.2.1", "localhost"] {
            rustls::client::verify_server_name(&certificate, &name.try_into().unwrap()).unwrap();
        }

        let loaded = load_development(&settings, &[], &Environment::from_pairs(&[])).unwrap();
        dev.write_cluster_json(&loaded.config, "root").unwrap();
        let written: serde_json::Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        let expected = json!({
            "nodes": [{"api_address": "https://127.0.0.1:8200"}],
            "ca_cert_path": scratch.path().join(CA_FILE),
            "root_token": "root",
        });
        assert_eq!(written, expected);
    }

    #[test]
    fn flags_generate_a_valid_server_configuration() {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let scratch = tempfile::tempdir().unwrap();
        let environment = [
            ("VAULT_DEV_ROOT_TOKEN_ID", "from-env"),
            ("BAO_DEV_LISTEN_ADDRESS", "127.0.0.1:8300"),
        ];
        for (line, token, url) in [
            (&["--dev"][..], "from-env", "http://127.0.0.1:8300"),
            (
                &[
                    "--dev-tls",
                    "--dev-root-token-id=x",
                    "--dev-listen-address=[::1]:1",
                ],
                "x",
                "https://[::1]:1",
            ),
        ] {
            let dev = parse_settings(line, &environment).unwrap().unwrap();
            assert_eq!(dev.root_token.as_ref().unwrap().as_str(), token);
            let settings = dev.config_json(scratch.path()).unwrap();
            let none = Environment::from_pairs(&[]);
            let config = load_development(&settings, &[], &none).unwrap().config;
            assert_eq!(config.api_addr, url);
        }
    }
}
