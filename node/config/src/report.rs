//! Errors and warnings about a configuration, with their locations.
//!
//! Invariant: a message never contains a value that may be secret. It may quote other values, such
//! as paths and addresses.

use std::{collections::BTreeMap, fmt, path::PathBuf, sync::Arc};

/// Where a setting came from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SettingOrigin {
    /// A location in a file. Columns are counted in characters.
    File {
        /// Position among all files that were read, so that diagnostics sort in reading order.
        file_index: usize,
        /// The path as the operator specified it.
        file: Arc<str>,
        /// Line, from 1.
        line: usize,
        /// Column, from 1.
        column: usize,
    },
    /// An environment variable.
    Env(String),
    /// The configuration as a whole, for example when a setting is missing.
    Unlocated,
}

impl fmt::Display for SettingOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File {
                file, line, column, ..
            } => write!(f, "{file}:{line}:{column}"),
            Self::Env(name) => write!(f, "environment variable {name}"),
            Self::Unlocated => f.write_str("configuration"),
        }
    }
}

/// One error or warning.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigDiagnostic {
    pub origin: SettingOrigin,
    /// Refers to settings by the key names that the operator wrote.
    pub message: String,
}

/// A diagnostic that does not prevent the node from starting.
pub(crate) type ConfigWarning = ConfigDiagnostic;

impl fmt::Display for ConfigDiagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.origin, self.message)
    }
}

/// All errors in a configuration, displayed one per line.
#[derive(Debug)]
pub struct ServerConfigError {
    /// In reading order.
    pub errors: Vec<ConfigDiagnostic>,
    /// Warnings found in the same run.
    pub warnings: Vec<ConfigWarning>,
}

impl fmt::Display for ServerConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.errors.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{error}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ServerConfigError {}

/// A file with a seal's PIN, key or token.
#[derive(Debug, PartialEq, Eq)]
pub struct SecretFile {
    /// As it is written after `file://`.
    pub path: PathBuf,
    /// `false` if an environment variable names it.
    pub is_in_configuration: bool,
}

/// Collects errors and warnings while a configuration is validated.
#[derive(Debug, Default)]
pub(super) struct ConfigReport {
    pub(super) errors: Vec<ConfigDiagnostic>,
    pub(super) warnings: Vec<ConfigDiagnostic>,
    /// If set, the seals' secret files are listed here instead of being read.
    pub(super) secret_files: Option<Vec<SecretFile>>,
    /// The seals' secret files, whether or not they are read.
    pub(super) secret_paths: Vec<PathBuf>,
    /// The keys that each stanza supports, by its title, which is empty for the top level.
    pub(super) supported_keys: BTreeMap<String, Vec<&'static str>>,
    /// The errors about unknown keys that resemble no supported one, each with its key.
    pub(super) unknown_keys: BTreeMap<ConfigDiagnostic, String>,
}

impl ConfigReport {
    pub(super) fn add_error(&mut self, origin: &SettingOrigin, message: impl Into<String>) {
        self.errors.push(ConfigDiagnostic {
            origin: origin.clone(),
            message: message.into(),
        });
    }

    pub(super) fn add_warning(&mut self, origin: &SettingOrigin, message: impl Into<String>) {
        self.warnings.push(ConfigDiagnostic {
            origin: origin.clone(),
            message: message.into(),
        });
    }

    /// Runs `parse`, and reports its errors as warnings. For settings that restrict nothing, and
    /// with whose invalid values a released version starts.
    pub(super) fn with_errors_as_warnings<T>(&mut self, parse: impl FnOnce(&mut Self) -> T) -> T {
        let earlier = std::mem::take(&mut self.errors);
        let parsed = parse(self);
        for error in std::mem::replace(&mut self.errors, earlier) {
            self.add_warning(&error.origin, format!("ignored: {}", error.message));
        }
        parsed
    }

    /// Adds to the error about an unknown key which other stanzas support it. Call it when all
    /// stanzas are read.
    pub(super) fn explain_misplaced_keys(&mut self) {
        for error in &mut self.errors {
            let Some(key) = self.unknown_keys.get(error) else {
                continue;
            };
            let places: Vec<_> = self
                .supported_keys
                .iter()
                .filter(|(_, keys)| keys.contains(&key.as_str()))
                .map(|(title, _)| match title.as_str() {
                    "" => "at the top level".to_owned(),
                    title => format!("in {title}"),
                })
                .collect();
            if !places.is_empty() {
                error.message =
                    format!("{} here; it belongs {}", error.message, places.join(" or "));
            }
        }
    }

    /// Sorts both lists into reading order and removes duplicates.
    pub(super) fn sort(&mut self) {
        for list in [&mut self.errors, &mut self.warnings] {
            list.sort();
            list.dedup();
        }
    }
}
