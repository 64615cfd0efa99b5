//! `seal "transit"`: the seal key is encrypted by a key of another cluster's transit engine.
//!
//! Invariants
//! - No message contains the token.
//! - A token file is reread for every request, because another program may replace the token.
//!
//! Source: the settings and environment variables follow Vault's seal of the same name.

use std::path::{Path, PathBuf};

use strongroom_client::{ClientTlsSettings, PemSource};
use strongroom_kit::encoding;
use zeroize::Zeroizing;

use super::{
    section::WithOrigin,
    setting::{Setting, settings},
};
use crate::{
    limited_file::FileError,
    seal_reader::{SealStanzaReader, SecretFileError, read_secret_file},
};

settings! {
    table:
    /// Address of the transit server, `https://host:port`
    ADDRESS = Setting::with_default_text("address", "required").env_if_not_in_file("ADDR");
    /// Token for the transit server, or `file://PATH` or `env://NAME`. A file is reread for every
    /// request
    TOKEN = Setting::with_default_text("token", "required").env_if_not_in_file("TOKEN");
    /// Name of the transit key
    KEY_NAME = Setting::with_default_text("key_name", "required").env("TRANSIT_SEAL_KEY_NAME");
    /// Mount path of the transit engine
    MOUNT_PATH = Setting::with_default_text("mount_path", "required").env("TRANSIT_SEAL_MOUNT_PATH");
    /// Namespace of the transit engine
    NAMESPACE = Setting::with_default_text("namespace", "the root namespace").env_if_not_in_file("NAMESPACE");
    /// Do not renew the token, for example because Vault Agent does
    DISABLE_RENEWAL: bool = Setting::new("disable_renewal", false).env("TRANSIT_SEAL_DISABLE_RENEWAL");
    /// PEM file with the CA certificate to verify the transit server with
    TLS_CA_CERT = Setting::with_default_text("tls_ca_cert", "the system's CAs").env_if_not_in_file("CACERT");
    /// PEM file with the client certificate to present to the transit server
    TLS_CLIENT_CERT = Setting::with_default_text("tls_client_cert", "none").env_if_not_in_file("CLIENT_CERT");
    /// PEM file with the private key of the client certificate
    TLS_CLIENT_KEY = Setting::with_default_text("tls_client_key", "none").env_if_not_in_file("CLIENT_KEY");
    /// Name to verify the transit server's certificate against
    TLS_SERVER_NAME = Setting::with_default_text("tls_server_name", "the host in `address`").env_if_not_in_file("TLS_SERVER_NAME");
    /// Do not verify the transit server's certificate. Insecure
    TLS_SKIP_VERIFY: bool = Setting::new("tls_skip_verify", false).env_if_not_in_file("SKIP_VERIFY");
}

/// The settings of `seal "transit"`.
#[derive(Debug, PartialEq)]
pub struct TransitSealConfig {
    /// The transit server's `https://` or `http://` URL, without a trailing slash.
    pub address: String,
    pub token: ConfiguredToken,
    /// Name of the key.
    pub key_name: String,
    /// Mount path of the transit engine, without leading or trailing slashes.
    pub mount_path: String,
    /// Empty for the root namespace.
    pub namespace: String,
    pub tls: ClientTlsSettings,
    /// Whether this node renews the token.
    pub renews_token: bool,
}

/// A token that this node presents to another server.
#[derive(PartialEq)]
pub enum ConfiguredToken {
    Inline(Zeroizing<String>),
    File(PathBuf),
}

/// Omits the token.
impl std::fmt::Debug for ConfiguredToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Inline(_) => f.write_str("Inline(..)"),
            Self::File(path) => write!(f, "{}", path.display()),
        }
    }
}

impl ConfiguredToken {
    fn inline(text: &str) -> Self {
        Self::Inline(Zeroizing::new(encoding::trimmed(text).to_owned()))
    }

    /// Returns the current token, rereading its file if it has one.
    pub fn read(&self) -> Result<Zeroizing<String>, SecretFileError> {
        match self {
            Self::Inline(token) => Ok(token.clone()),
            Self::File(path) => read_secret_file(TOKEN.key, path, |bytes| {
                let text = std::str::from_utf8(&bytes).map(encoding::trimmed);
                match text {
                    Ok(token) if !token.is_empty() => Ok(Zeroizing::new(token.to_owned())),
                    Ok(_) | Err(_) => Err(FileError::Lacks("token")),
                }
            }),
        }
    }
}

pub(super) fn parse_stanza(mut reader: SealStanzaReader<'_>) -> Option<TransitSealConfig> {
    let initial_error_count = reader.report.errors.len();
    let key_name = reader.take_required(KEY_NAME);
    let mount_path = reader.take_required(MOUNT_PATH);
    let disable_renewal = reader.take_bool_or_default(DISABLE_RENEWAL);

    let address = reader.take_required(ADDRESS);
    let is_url = |text: &str| {
        let rest = text
            .strip_prefix("https://")
            .or_else(|| text.strip_prefix("http://"));
        rest.is_some_and(|rest| !rest.is_empty())
    };
    if let Some(address) = address.as_ref().filter(|address| !is_url(&address.value)) {
        reader.add_error(
            &address.origin,
            "address must begin with https:// or http://",
        );
    }
    let token = take_token(&mut reader);
    let namespace = reader.take_string(NAMESPACE);

    let mut file = |setting: Setting| {
        let path = reader.take_string(setting)?;
        Some(WithOrigin::new(
            PemSource::File(path.value.into()),
            path.origin,
        ))
    };
    let ca = file(TLS_CA_CERT);
    let client_cert = file(TLS_CLIENT_CERT);
    let client_key = file(TLS_CLIENT_KEY);
    let origin = reader.section.origin.clone();
    let client_identity = match (client_cert, client_key) {
        (Some(cert), Some(key)) => Some((cert.value, key.value)),
        (None, None) => None,
        (Some(unpaired), None) | (None, Some(unpaired)) => {
            let message = "tls_client_cert and tls_client_key must be set together";
            reader.add_error(&unpaired.origin, message);
            None
        }
    };
    let tls = ClientTlsSettings {
        ca: ca.map(|ca| ca.value),
        client_identity,
        server_name: reader.take_string(TLS_SERVER_NAME).map(|name| name.value),
        skip_verify: reader.take_bool_or_default(TLS_SKIP_VERIFY),
        ..ClientTlsSettings::default()
    };
    if let Err(error) = tls.validate() {
        reader.add_error(&origin, error);
    }
    if tls.skip_verify {
        reader.add_warning(
            &origin,
            "tls_skip_verify: an attacker between this node and the transit server can obtain the \
             seal key",
        );
    }

    let failed = reader.report.errors.len() > initial_error_count;
    reader
        .section
        .finish(crate::ignored_settings::TRANSIT_SEAL, reader.report);
    if failed {
        return None;
    }
    Some(TransitSealConfig {
        address: address?.value.trim_end_matches('/').to_owned(),
        token: token?,
        key_name: key_name?.value,
        mount_path: mount_path?.value.trim_matches('/').to_owned(),
        namespace: namespace.map_or_else(String::new, |name| name.value),
        tls,
        renews_token: !disable_renewal,
    })
}

/// Takes the token, given inline or as `file://PATH` or `env://NAME`.
fn take_token(reader: &mut SealStanzaReader<'_>) -> Option<ConfiguredToken> {
    let Some(configured) = reader.take_secret(TOKEN) else {
        reader.add_stanza_error("token must be set (the token, or file://PATH, env://NAME)");
        return None;
    };

    if let Some(path) = configured.value.strip_prefix("file://") {
        let token = ConfiguredToken::File(Path::new(path).to_owned());
        if let Err(reason) = token.read() {
            // Only a warning, because the program that writes the file may start later.
            reader.add_warning(&configured.origin, reason);
        }
        return Some(token);
    }

    let Some(name) = configured.value.strip_prefix("env://") else {
        return Some(ConfiguredToken::inline(&configured.value));
    };
    match reader.section.environment.get(name) {
        Some(token) => Some(ConfiguredToken::inline(&Zeroizing::new(token))),
        None => {
            let message = format!("token: the environment variable {name} is not set");
            reader.add_error(&configured.origin, message);
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_names_the_variant_and_omits_the_token() {
        let token = ConfiguredToken::inline("hvs.secret");
        assert_eq!(format!("{token:?}"), "Inline(..)");
    }

    #[test]
    fn the_error_for_an_oversized_token_file_names_the_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(4097).unwrap();
        let token = ConfiguredToken::File(file.path().to_owned());
        let want = format!("token: {} is larger than 4 KiB", file.path().display());
        assert_eq!(token.read().err().unwrap().to_string(), want);
    }
}
