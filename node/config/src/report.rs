//! Errors and warnings about a configuration, with their locations.
//!
//! Invariant: no text here ever holds a value that may be secret; keys and places only.

use std::{fmt, sync::Arc};

/// Where a setting came from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SettingOrigin {
    /// A place in a file; line and column count from 1, columns in characters.
    File {
        /// Position of the file among all that were read, so that reports come out in reading order.
        file_index: usize,
        /// The file as the operator named it.
        file: Arc<str>,
        /// Line, from 1.
        line: usize,
        /// Column, from 1.
        column: usize,
    },
    /// An environment variable.
    Env(String),
    /// Something that is missing from all of it.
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

/// One mistake or warning.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigDiagnostic {
    /// Where.
    pub origin: SettingOrigin,
    /// What, in the operator's key names.
    pub message: String,
}

/// A finding that lets the node start.
pub(crate) type ConfigWarning = ConfigDiagnostic;

impl fmt::Display for ConfigDiagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.origin, self.message)
    }
}

/// Every mistake of a configuration; one line each.
#[derive(Debug)]
pub struct ServerConfigError {
    /// The mistakes, in reading order.
    pub errors: Vec<ConfigDiagnostic>,
    /// What was odd besides.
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

/// Collects findings while a configuration is checked.
#[derive(Debug, Default)]
pub(super) struct ConfigReport {
    pub(super) errors: Vec<ConfigDiagnostic>,
    pub(super) warnings: Vec<ConfigDiagnostic>,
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

    /// Puts both lists into reading order, each finding once.
    pub(super) fn sort(&mut self) {
        for list in [&mut self.errors, &mut self.warnings] {
            list.sort();
            list.dedup();
        }
    }
}
