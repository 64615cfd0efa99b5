//! Reads, merges and validates configuration files.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use strongroom_base::environment::Environment;
use strongroom_kit::hcl::line_ends;
use zeroize::Zeroizing;

use super::{
    ServerConfig, ServerConfigError,
    check::build_config,
    limited_file::{FileError, read_limited_file},
    protected_paths,
    report::{ConfigDiagnostic, ConfigReport, ConfigWarning, SecretFile, SettingOrigin},
    seals,
    section::ConfigSection,
    storage,
    syntax::{self, ConfigEntry, ConfigSource},
};

/// The file name that messages show for the built-in settings of a development server.
const DEV_SOURCE_NAME: &str = "-dev";
/// Maximum size of a configuration file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Stanzas that accumulate across files. For all other keys, the last file wins.
const REPEATABLE_STANZAS: &[&str] = &[
    "audit",
    "initialize",
    "kms_library",
    "listener",
    "seal",
    "user_lockout",
];

/// A configuration that a node can start with.
#[derive(Debug)]
pub struct LoadedConfig {
    pub config: ServerConfig,
    pub warnings: Vec<ConfigWarning>,
}

/// Loads the configuration from `paths`. A directory contributes its `*.hcl` and `*.json` files,
/// sorted by name.
///
/// # Errors
/// All errors in the configuration.
pub fn load(
    paths: &[PathBuf],
    environment: &Environment,
) -> Result<LoadedConfig, ServerConfigError> {
    let mut report = ConfigReport::default();
    if paths.is_empty() {
        report.add_error(
            &SettingOrigin::Unlocated,
            "no configuration file was specified; use -config=FILE",
        );
    }
    let mut loaded = merge_and_validate(Vec::new(), paths, environment, report)?;
    loaded.config.paths = paths.to_vec();
    Ok(loaded)
}

/// Like [`load`], for a development server. The JSON in `settings` is read first, and the files are
/// merged over it.
///
/// # Errors
/// All errors in the configuration.
pub fn load_development(
    settings: &str,
    paths: &[PathBuf],
    environment: &Environment,
) -> Result<LoadedConfig, ServerConfigError> {
    let source = ConfigSource {
        file_index: 0,
        name: DEV_SOURCE_NAME.into(),
        text: settings,
    };
    let mut report = ConfigReport::default();
    let entries = syntax::parse(&source, &mut report);
    let mut loaded = merge_and_validate(entries, paths, environment, report)?;

    if !loaded.config.storage.is_temporary {
        let message = "dev mode does not persist data: remove the storage stanza, or omit -dev";
        return Err(ServerConfigError {
            errors: vec![ConfigDiagnostic {
                origin: SettingOrigin::Unlocated,
                message: message.to_owned(),
            }],
            warnings: loaded.warnings,
        });
    }

    // Drop warnings about the built-in settings: `-dev` requested them, and the server's output
    // already describes them.
    loaded.warnings.retain(|warning| match &warning.origin {
        SettingOrigin::File { file, .. } => **file != *DEV_SOURCE_NAME,
        SettingOrigin::Env(_) | SettingOrigin::Unlocated => true,
    });
    Ok(loaded)
}

/// Like [`load`], as if no seal were configured: for the checks that need none, when a seal's
/// settings are unusable. Returns `None` if there are other errors.
pub fn load_without_seals(paths: &[PathBuf], environment: &Environment) -> Option<ServerConfig> {
    let mut report = ConfigReport::default();
    let mut merged = Vec::new();
    merge_files(&mut merged, paths, &mut report);
    merged.retain(|entry| !matches!(entry.name.as_str(), "seal" | "entropy" | "break_glass"));
    let environment = environment.without(&["SEAL_TYPE", "HSM_LIB"]);
    let config = build_config(merged, &environment, &mut report)?;
    report.errors.is_empty().then_some(config)
}

/// Loads only the seals of a configuration that has no `storage` stanza, and returns them with the
/// warnings about them. `guard_dir` takes the place of the data directory. Returns `None` if there
/// is a `storage` stanza.
///
/// # Errors
/// All errors in the seals, or in the syntax of the files.
pub fn load_seals_alone(
    paths: &[PathBuf],
    environment: &Environment,
    guard_dir: &Path,
) -> Result<Option<(seals::SealStanzas, Vec<ConfigWarning>)>, ServerConfigError> {
    let mut report = ConfigReport::default();
    let mut merged = Vec::new();
    merge_files(&mut merged, paths, &mut report);
    if merged.iter().any(|entry| entry.name == "storage") {
        return Ok(None);
    }

    let mut top = ConfigSection::top_level(merged, environment);
    match seals::parse_stanzas(&mut top, Some(guard_dir), &mut report) {
        Some(seals) if report.errors.is_empty() => Ok(Some((seals, report.warnings))),
        Some(_) | None => Err(into_error(report)),
    }
}

/// The files that a configuration consists of and refers to.
#[derive(Debug)]
pub struct NodeFiles {
    /// The configuration's own files and directories.
    pub configuration: Vec<PathBuf>,
    /// `None` without valid, persistent storage.
    pub data_dir: Option<PathBuf>,
    /// Those of all seals.
    pub secrets: Vec<SecretFile>,
}

/// Finds the files of the configuration at `paths`, even if it has errors. Reads no secret file.
pub fn find_node_files(paths: &[PathBuf], environment: &Environment) -> NodeFiles {
    let mut report = ConfigReport {
        secret_files: Some(Vec::new()),
        ..ConfigReport::default()
    };
    let mut merged = Vec::new();
    merge_files(&mut merged, paths, &mut report);
    let mut top = ConfigSection::top_level(merged, environment);
    let mut advertised = storage::AdvertisedAddresses::default();
    let data_dir = storage::parse_stanza(&mut top, &mut advertised, &mut report)
        .filter(|storage| !storage.is_temporary)
        .map(|storage| storage.path);
    seals::parse_stanzas(&mut top, data_dir.as_deref(), &mut report);

    let mut configuration = list_config_files(paths, &mut report);
    configuration.extend_from_slice(paths);
    NodeFiles {
        configuration,
        data_dir,
        secrets: report.secret_files.unwrap_or_default(),
    }
}

pub(super) fn merge_files(
    merged: &mut Vec<ConfigEntry>,
    paths: &[PathBuf],
    report: &mut ConfigReport,
) {
    for (file_index, path) in list_config_files(paths, report).iter().enumerate() {
        if let Some(entries) = parse_file(file_index, path, report) {
            merge(merged, entries);
        }
    }
}

fn merge_and_validate(
    mut merged: Vec<ConfigEntry>,
    paths: &[PathBuf],
    environment: &Environment,
    mut report: ConfigReport,
) -> Result<LoadedConfig, ServerConfigError> {
    merge_files(&mut merged, paths, &mut report);
    // If no file could be read, validation would only report every required setting as missing.
    if !report.errors.is_empty() && merged.is_empty() {
        return Err(into_error(report));
    }
    let mut files = protected_paths::in_free_form_stanzas(&merged);
    files.extend(list_config_files(paths, &mut ConfigReport::default()));
    let config = build_config(merged, environment, &mut report);
    match config {
        Some(mut config) if report.errors.is_empty() => {
            protected_paths::assign(&mut config, paths, files, environment, &mut report);
            report.sort();
            Ok(LoadedConfig {
                config,
                warnings: report.warnings,
            })
        }
        _ => Err(into_error(report)),
    }
}

/// Returns the merged entries of a file or directory, without validating them.
pub(super) fn read_entries(path: &Path, report: &mut ConfigReport) -> Vec<ConfigEntry> {
    let mut merged = Vec::new();
    merge_files(&mut merged, &[path.to_owned()], report);
    merged
}

pub(super) fn into_error(mut report: ConfigReport) -> ServerConfigError {
    report.sort();
    ServerConfigError {
        errors: report.errors,
        warnings: report.warnings,
    }
}

/// Expands the directories in `paths` into their configuration files.
fn list_config_files(paths: &[PathBuf], report: &mut ConfigReport) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        match list_directory(path) {
            Ok(listed) if listed.is_empty() => {
                report.add_error(
                    &path_origin(path),
                    "the directory contains no *.hcl or *.json file",
                );
            }
            Ok(listed) => files.extend(listed),
            Err(error) => report.add_error(&path_origin(path), format!("cannot be read: {error}")),
        }
    }
    files
}

fn list_directory(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(path)? {
        let file = entry?.path();
        let has_config_extension = file
            .extension()
            .is_some_and(|extension| extension == "hcl" || extension == "json");
        // Editors leave hidden temporary files next to the real ones.
        let is_hidden = file
            .file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with('.'));
        if has_config_extension && !is_hidden && file.is_file() {
            files.push(file);
        }
    }
    files.sort();
    Ok(files)
}

fn path_origin(path: &Path) -> SettingOrigin {
    file_origin(0, path)
}

fn file_origin(file_index: usize, path: &Path) -> SettingOrigin {
    SettingOrigin::File {
        file_index,
        file: path.display().to_string().into(),
        line: 1,
        column: 1,
    }
}

fn parse_file(
    file_index: usize,
    path: &Path,
    report: &mut ConfigReport,
) -> Option<Vec<ConfigEntry>> {
    let origin = file_origin(file_index, path);
    let text = match read_text(path) {
        Ok(text) => text,
        Err(error) => {
            report.add_error(&origin, error.to_string());
            return None;
        }
    };
    if let Some(comment) = line_ends::find_ambiguous_comment(&text) {
        report.add_warning(&origin, comment.to_string());
    }
    let name: Arc<str> = path.display().to_string().into();
    let source = ConfigSource {
        file_index,
        name,
        text: &text,
    };
    Some(syntax::parse(&source, report))
}

fn read_text(path: &Path) -> Result<Zeroizing<String>, FileError> {
    let bytes = read_limited_file(path, MAX_FILE_BYTES)?;
    let text = std::str::from_utf8(&bytes).map_err(|_| FileError::NotText)?;
    Ok(line_ends::normalize(text))
}

/// Merges a file's entries, which replace earlier entries of the same name except for
/// [`REPEATABLE_STANZAS`]. `backend` is Vault's old name for `storage`.
fn merge(merged: &mut Vec<ConfigEntry>, mut entries: Vec<ConfigEntry>) {
    for entry in &mut entries {
        if entry.name == "backend" {
            entry.name = "storage".to_owned();
        }
    }
    merged.retain(|old| {
        REPEATABLE_STANZAS.contains(&old.name.as_str())
            || entries.iter().all(|new| new.name != old.name)
    });
    merged.extend(entries);
}
