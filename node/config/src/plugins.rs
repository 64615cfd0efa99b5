//! The settings for external plugins.
//!
//! Invariant: no value of `plugin_directory` or `plugin_tmpdir` prevents a start, because release
//! 0.4.0 ignored both.

use std::path::{Path, PathBuf, absolute};

use super::{
    report::{ConfigReport, SettingOrigin},
    section::{ConfigSection, WithOrigin},
    setting::{Setting, settings},
};

settings! {
    table:
    /// Directory with the programs of external plugins. Without it, no plugin runs
    DIRECTORY = Setting::with_default_text("plugin_directory", "none");
    /// Directory in which each plugin process gets a private directory for its sockets and
    /// temporary files
    TEMPORARY_DIRECTORY = Setting::with_default_text("plugin_tmpdir", "`$TMPDIR`, or `/tmp`").env("PLUGIN_TMPDIR");
    /// Further files and directories that all plugins can read and execute
    READ_PATHS = Setting::with_default_text("plugin_read_paths", "none");
    /// Further files and directories that all plugins can read and write
    WRITE_PATHS = Setting::with_default_text("plugin_write_paths", "none");
}

/// Where plugins are, and what they can access. All paths are absolute.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PluginConfig {
    /// `None` disables plugins.
    pub directory: Option<PathBuf>,
    pub temporary_directory: Option<PathBuf>,
    pub read_paths: Vec<PathBuf>,
    pub write_paths: Vec<PathBuf>,
    /// The server's own files, which no grant includes. Empty if plugins are disabled.
    pub protected_paths: Vec<PathBuf>,
}

impl PluginConfig {
    /// The paths that the operator has granted, each with the name of its setting.
    pub(super) fn grants(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let settings = [
            (DIRECTORY.key, self.directory.as_slice()),
            (READ_PATHS.key, &self.read_paths),
            (WRITE_PATHS.key, &self.write_paths),
        ];
        let settings = settings.into_iter();
        settings.flat_map(|(key, paths)| paths.iter().map(move |path| (key, path.as_path())))
    }
}

/// Leaves `protected_paths` empty, because they depend on the rest of the configuration.
pub(super) fn take_settings(top: &mut ConfigSection, report: &mut ConfigReport) -> PluginConfig {
    let config = PluginConfig {
        directory: take_directory(top, DIRECTORY, report),
        temporary_directory: take_directory(top, TEMPORARY_DIRECTORY, report),
        read_paths: take_grants(top, READ_PATHS, report),
        write_paths: take_grants(top, WRITE_PATHS, report),
        protected_paths: Vec::new(),
    };
    if strongroom_kit::fips::ENABLED && config.directory.is_some() {
        let message = "plugin_directory has no effect: the FIPS build runs no plugins";
        report.add_warning(&SettingOrigin::Unlocated, message);
    }
    config
}

/// A directory that is missing is kept, because it may be mounted later.
fn take_directory(
    top: &mut ConfigSection,
    setting: Setting,
    report: &mut ConfigReport,
) -> Option<PathBuf> {
    let WithOrigin { value, origin } =
        report.with_errors_as_warnings(|report| top.take_string(setting, report))?;
    let path = absolute(&value).unwrap_or_else(|_| value.into());
    if !path.is_dir() {
        let problem = "is not a directory, so no plugin can run";
        report.add_warning(&origin, format!("{}: {path:?} {problem}", setting.key));
    }
    Some(path)
}

fn take_grants(
    top: &mut ConfigSection,
    setting: Setting,
    report: &mut ConfigReport,
) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for WithOrigin { value, origin } in top.take_list(setting, report) {
        let path = PathBuf::from(value);
        if !path.is_absolute() {
            report.add_error(
                &origin,
                format!("{}: {path:?} must be absolute", setting.key),
            );
        } else if !path.exists() {
            report.add_warning(&origin, format!("{}: {path:?} does not exist", setting.key));
        }
        paths.push(path);
    }
    paths
}
