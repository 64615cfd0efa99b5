//! Helpers that the parsers of all seal types share.

use std::path::{Path, PathBuf};

use strongroom_base::{environment::parse_bool, files::redirected};
use zeroize::Zeroizing;

use crate::{
    limited_file::{FileError, read_limited_file},
    report::{ConfigReport, SecretFile, SettingOrigin},
    section::{ConfigSection, WithOrigin},
    setting::Setting,
};

const MAX_SECRET_FILE_BYTES: u64 = 4096;

/// Reads the settings of a seal. An empty string counts as unset, and if both the file and the
/// environment set a value, only the one that takes precedence is parsed.
pub(super) struct SealStanzaReader<'a> {
    pub(super) section: ConfigSection,
    pub(super) report: &'a mut ConfigReport,
}

impl SealStanzaReader<'_> {
    pub(super) fn take_secret(
        &mut self,
        setting: Setting,
    ) -> Option<WithOrigin<Zeroizing<String>>> {
        let configured = self
            .section
            .take_secret_text(setting.keep_leading_zeros(), self.report)?;
        if let Some(path) = configured.value.strip_prefix("file://")
            && self.list_secret_file(path, &configured.origin)
        {
            return None;
        }
        (!configured.value.is_empty()).then_some(configured)
    }

    /// Records a secret file. Returns true if the caller only lists these files: it must then not be
    /// read.
    pub(super) fn list_secret_file(&mut self, path: &str, origin: &SettingOrigin) -> bool {
        self.report.secret_paths.push(path.into());
        let Some(files) = &mut self.report.secret_files else {
            return false;
        };
        files.push(SecretFile {
            path: path.into(),
            is_in_configuration: !matches!(origin, SettingOrigin::Env(_)),
        });
        true
    }

    pub(super) fn take_string(
        &mut self,
        setting: Setting<impl Copy>,
    ) -> Option<WithOrigin<String>> {
        self.section.take_string(setting, self.report)
    }

    pub(super) fn take_parsed<T>(
        &mut self,
        setting: Setting<impl Copy>,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let text = self.take_string(setting)?;
        let parsed = parse(&text.value);
        if parsed.is_none() {
            self.add_error(&text.origin, format!("{} must be {expected}", setting.key));
        }
        parsed
    }

    pub(super) fn take_bool_or_default(&mut self, setting: Setting<bool>) -> bool {
        self.take_parsed(setting, "true or false", parse_bool)
            .unwrap_or(setting.default)
    }

    pub(super) fn take_required(&mut self, setting: Setting) -> Option<WithOrigin<String>> {
        let configured = self.take_string(setting);
        if configured.is_none() {
            let origin = self.section.origin.clone();
            self.add_error(&origin, format!("{} must be set", setting.key));
        }
        configured
    }

    pub(super) fn add_error(&mut self, origin: &SettingOrigin, message: impl std::fmt::Display) {
        let message = format!("{}: {message}", self.section.title);
        self.report.add_error(origin, message);
    }

    /// Reports an error at the start of the stanza.
    pub(super) fn add_stanza_error(&mut self, message: impl std::fmt::Display) {
        self.add_error(&self.section.origin.clone(), message);
    }

    pub(super) fn add_warning(&mut self, origin: &SettingOrigin, message: impl std::fmt::Display) {
        let message = format!("{}: {message}", self.section.title);
        self.report.add_warning(origin, message);
    }
}

/// Why the file that a setting specifies provides no secret.
#[derive(Debug, thiserror::Error)]
#[error("{key}: {} {source}", path.display())]
pub struct SecretFileError {
    key: String,
    path: PathBuf,
    source: FileError,
}

/// Reads a file that contains a secret, and decodes it. `key` is the setting's name, for error
/// messages.
pub(super) fn read_secret_file<T>(
    key: &str,
    path: &Path,
    decode: impl FnOnce(Zeroizing<Vec<u8>>) -> Result<T, FileError>,
) -> Result<T, SecretFileError> {
    let secret = read_limited_file(path, MAX_SECRET_FILE_BYTES).and_then(decode);
    secret.map_err(|source| SecretFileError {
        key: key.to_owned(),
        // An operator can act on the source of a credential, but not on a copy in memory.
        path: Some(redirected(path))
            .filter(|read| !read.starts_with("/proc/self"))
            .unwrap_or(path)
            .to_owned(),
        source,
    })
}
