//! Parsing that the stanzas of the cloud seals share.
//!
//! The credential chain is the list of sources in which a cloud's client looks for credentials. It
//! reads environment variables, so a stanza's credentials are passed to it as overrides of those;
//! the process's environment is not changed.
//!
//! Invariants
//! - No message contains a secret.
//! - Key names are validated here, so that they are safe to use in a URL.

use std::{path::Path, sync::Arc};

use strongroom_kit::{Secret, encoding, remote::is_loopback};
use url::Url;

use super::{SealSettings, setting::Setting};
use crate::{
    CloudSealConfig, CloudSealKey,
    seal_reader::{SealStanzaReader, read_secret_file},
};

/// Maximum length of a key's full name. With the key's version, it must fit in the 255 bytes that
/// the stored seal configuration allows.
const MAX_KEY_NAME_BYTES: usize = 220;

/// Reads the settings of a cloud seal.
pub(super) struct CloudSealReader<'a> {
    pub(super) reader: SealStanzaReader<'a>,
    /// Becomes [`CloudSealConfig::variables`].
    variables: Vec<(&'static str, Option<Secret>)>,
    initial_error_count: usize,
}

impl<'a> CloudSealReader<'a> {
    pub(super) fn new(reader: SealStanzaReader<'a>) -> Self {
        Self {
            initial_error_count: reader.report.errors.len(),
            reader,
            variables: Vec::new(),
        }
    }

    pub(super) fn add_error(&mut self, message: &str) {
        let origin = self.reader.section.origin.clone();
        self.reader.add_error(&origin, message);
    }

    pub(super) fn take_string(&mut self, setting: Setting) -> Option<String> {
        self.reader.take_string(setting).map(|text| text.value)
    }

    /// Takes a name that may contain only letters, digits and `punctuation`.
    pub(super) fn take_name(&mut self, setting: Setting, punctuation: &str) -> Option<String> {
        let configured = self.reader.take_string(setting)?;
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
        if !configured.value.chars().all(is_allowed) || configured.value.starts_with('.') {
            let message = format!(
                "{} may contain only letters, digits and {punctuation}",
                setting.key
            );
            self.reader.add_error(&configured.origin, message);
        }
        Some(configured.value)
    }

    pub(super) fn take_required_name(&mut self, setting: Setting, punctuation: &str) -> String {
        self.take_name(setting, punctuation).unwrap_or_else(|| {
            self.add_error(&format!("{} must be set", setting.key));
            String::new()
        })
    }

    /// Takes a secret, given inline or as `file://PATH` or `env://NAME`.
    pub(super) fn take_secret(&mut self, setting: Setting) -> Option<Secret> {
        let configured = self.reader.take_secret(setting)?;
        let key = setting.key;
        let trimmed = |text: &str| Secret::from(encoding::trimmed(text).to_owned());
        let secret = if let Some(path) = configured.value.strip_prefix("file://") {
            let bytes =
                read_secret_file(key, Path::new(path), Ok).map_err(|error| error.to_string());
            bytes.map(|bytes| trimmed(&String::from_utf8_lossy(&bytes)))
        } else if let Some(name) = configured.value.strip_prefix("env://") {
            let value = self.reader.section.environment.get(name).map(Secret::from);
            let value = value.map(|value| trimmed(value.reveal()));
            value.ok_or_else(|| format!("{key}: the environment variable {name} is not set"))
        } else {
            Ok(trimmed(&configured.value))
        };
        match &secret {
            Ok(secret) if secret.reveal().is_empty() => self
                .reader
                .add_error(&configured.origin, format!("{key} is empty")),
            Ok(_) => {}
            Err(reason) => self.reader.add_error(&configured.origin, reason),
        }
        Some(secret.unwrap_or_default())
    }

    /// Sets a variable for the credential chain, if there is a `value`.
    pub(super) fn override_variable(
        &mut self,
        name: &'static str,
        value: Option<impl Into<Secret>>,
    ) {
        self.variables
            .extend(value.map(|value| (name, Some(value.into()))));
    }

    /// Hides process environment variables from the credential chain. A value from an earlier
    /// [`Self::override_variable`] stays visible.
    pub(super) fn hide_variables(&mut self, names: &[&'static str]) {
        self.variables
            .extend(names.iter().map(|name| (*name, None)));
    }

    fn take_endpoint(&mut self, setting: Setting) -> Option<String> {
        let configured = self.reader.take_string(setting)?;
        let scheme = if configured.value.contains("://") {
            ""
        } else {
            "https://"
        };
        let text = format!("{scheme}{}", configured.value.trim_end_matches('/'));
        let is_valid =
            |url: &Url| matches!(url.scheme(), "http" | "https") && !text.contains(['?', '#', '@']);
        match Url::parse(&text).ok().filter(is_valid) {
            None => self.reader.add_error(
                &configured.origin,
                "endpoint must be a URL such as https://host:port",
            ),
            Some(url) if url.scheme() == "http" && !is_loopback(&url) => self.reader.add_warning(
                &configured.origin,
                "endpoint does not use TLS: an attacker between this node and the service can \
                 obtain the seal key",
            ),
            Some(_) => {}
        }
        Some(text)
    }

    /// Returns `None` if an error was reported for this stanza. `ignored` lists Vault's settings
    /// that have no effect, with the reasons.
    pub(super) fn finish(
        mut self,
        key: CloudSealKey,
        endpoint: Setting,
        ignored: &[(&'static str, &str)],
    ) -> Option<SealSettings> {
        let seal = CloudSealConfig {
            key,
            endpoint: self.take_endpoint(endpoint),
            variables: std::mem::take(&mut self.variables),
        };
        if seal.key_name().len() > MAX_KEY_NAME_BYTES {
            self.add_error(&format!(
                "the full name of the key must be at most {MAX_KEY_NAME_BYTES} bytes"
            ));
        }
        let SealStanzaReader { section, report } = self.reader;
        section.finish(ignored, report);
        if report.errors.len() > self.initial_error_count {
            return None;
        }
        Some(SealSettings::Cloud(Arc::new(seal)))
    }
}
