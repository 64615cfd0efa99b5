//! What the stanzas of the cloud seals have in common.
//!
//! Invariants
//! - No secret is in a message.
//! - A name of a key is checked here, so that it can be part of a URL.

use std::{path::Path, sync::Arc};

use strongroom_kit::{Secret, encoding, remote::is_loopback};
use url::Url;

use super::{Seal, setting::Setting};
use crate::{
    CloudKey, CloudSeal,
    seal_reader::{Reader, secret_file},
};

/// The longest name of a key, in bytes. With its version it must fit the 255 of a seal record.
const MAX_NAME: usize = 220;

/// Reads the settings of a cloud seal.
pub(super) struct CloudReader<'a> {
    pub(super) reader: Reader<'a>,
    variables: Vec<(&'static str, Option<Secret>)>,
    earlier_problems: usize,
}

impl<'a> CloudReader<'a> {
    pub(super) fn new(reader: Reader<'a>) -> Self {
        Self {
            earlier_problems: reader.report.problems.len(),
            reader,
            variables: Vec::new(),
        }
    }

    pub(super) fn problem(&mut self, what: &str) {
        let at = self.reader.section.at.clone();
        self.reader.problem(&at, what);
    }

    pub(super) fn text(&mut self, setting: Setting) -> Option<String> {
        self.reader.text(setting).map(|text| text.value)
    }

    /// A name of letters, digits and `punctuation`.
    pub(super) fn name(&mut self, setting: Setting, punctuation: &str) -> Option<String> {
        let found = self.reader.text(setting)?;
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
        if !found.value.chars().all(is_allowed) || found.value.starts_with('.') {
            let what = format!(
                "{} may contain only letters, digits and {punctuation}",
                setting.key
            );
            self.reader.problem(&found.at, what);
        }
        Some(found.value)
    }

    pub(super) fn required_name(&mut self, setting: Setting, punctuation: &str) -> String {
        self.name(setting, punctuation).unwrap_or_else(|| {
            self.problem(&format!("{} must be set", setting.key));
            String::new()
        })
    }

    /// A secret, or `file://PATH` or `env://NAME`.
    pub(super) fn secret(&mut self, setting: Setting) -> Option<Secret> {
        let (found, key) = (self.reader.secret(setting)?, setting.key);
        let trimmed = |text: &str| Secret::from(encoding::trimmed(text).to_owned());
        let secret = if let Some(path) = found.value.strip_prefix("file://") {
            let bytes = secret_file(key, Path::new(path));
            bytes.map(|bytes| trimmed(&String::from_utf8_lossy(&bytes)))
        } else if let Some(name) = found.value.strip_prefix("env://") {
            let value = self.reader.section.environment.get(name).map(Secret::from);
            let value = value.map(|value| trimmed(value.reveal()));
            value.ok_or_else(|| format!("{key}: the environment variable {name} is not set"))
        } else {
            Ok(trimmed(&found.value))
        };
        match &secret {
            Ok(secret) if secret.reveal().is_empty() => {
                self.reader.problem(&found.at, format!("{key} is empty"))
            }
            Ok(_) => {}
            Err(why) => self.reader.problem(&found.at, why),
        }
        Some(secret.unwrap_or_default())
    }

    /// Sets a variable for the credential chain, if there is a `value`.
    pub(super) fn set(&mut self, name: &'static str, value: Option<impl Into<Secret>>) {
        self.variables
            .extend(value.map(|value| (name, Some(value.into()))));
    }

    /// Hides the process's variables from the credential chain, unless they were set before.
    pub(super) fn hide(&mut self, names: &[&'static str]) {
        self.variables
            .extend(names.iter().map(|name| (*name, None)));
    }

    fn endpoint(&mut self, setting: Setting) -> Option<String> {
        let found = self.reader.text(setting)?;
        let scheme = if found.value.contains("://") {
            ""
        } else {
            "https://"
        };
        let text = format!("{scheme}{}", found.value.trim_end_matches('/'));
        let is_plain =
            |url: &Url| matches!(url.scheme(), "http" | "https") && !text.contains(['?', '#', '@']);
        match Url::parse(&text).ok().filter(is_plain) {
            None => self.reader.problem(&found.at, "endpoint must be a URL such as https://host:port"),
            Some(url) if url.scheme() == "http" && !is_loopback(&url) => self.reader.warn(
                &found.at,
                "endpoint does not use TLS: an attacker between this node and the service can obtain the seal key",
            ),
            Some(_) => {}
        }
        Some(text)
    }

    /// `None`: a mistake was reported. `known` are Vault's settings that have no effect.
    pub(super) fn finish(
        mut self,
        key: CloudKey,
        endpoint: Setting,
        known: &[(&'static str, &str)],
    ) -> Option<Seal> {
        let seal = CloudSeal {
            key,
            endpoint: self.endpoint(endpoint),
            variables: std::mem::take(&mut self.variables),
        };
        if seal.key_name().len() > MAX_NAME {
            self.problem(&format!(
                "the full name of the key must be at most {MAX_NAME} bytes"
            ));
        }
        let Reader { section, report } = self.reader;
        section.finish(known, report);
        (report.problems.len() == self.earlier_problems).then(|| Seal::Cloud(Arc::new(seal)))
    }
}
