//! `kms_library "pkcs11"`: the modules that managed keys may use.
//!
//! Invariant: only the configuration determines which modules are loaded. The API refers to a
//! library only by name.

use std::path::Path;

use strongroom_seal::hsm::managed::Library;

use super::{
    report::{ConfigReport, SettingOrigin},
    section::ConfigSection,
    setting::{Setting, settings},
};

settings! {
    table:
    /// Name of the library in the API: letters, digits, `-` and `_`, case-insensitive. Use the same
    /// name on all nodes
    NAME = Setting::with_default_text("name", "required");
    /// Absolute path of the PKCS#11 module
    LIBRARY = Setting::with_default_text("library", "required");
    /// String to pass to `C_Initialize`, for a module that expects one
    MODULE_PARAMETERS = Setting::with_default_text("module_parameters", "none");
    /// Maximum number of concurrent signing operations for each token, up to 64
    MAX_PARALLEL: usize = Setting::new("max_parallel", 4);
}

/// Subdirectory of the data directory. Changing this name would lose the record of rejected PINs.
const PIN_GUARD_DIR: &str = "kms-pin-guards";

/// Parses all `kms_library` stanzas. One replaces the stanza of the same name in an earlier file.
/// `data_dir` is `None` without persistent storage.
pub(super) fn parse_stanzas(
    top: &mut ConfigSection,
    data_dir: Option<&Path>,
    report: &mut ConfigReport,
) -> Vec<Library> {
    // Each with the index of its file.
    let mut libraries: Vec<(Option<usize>, Library)> = Vec::new();
    let file_of = |origin: &SettingOrigin| match origin {
        SettingOrigin::File { file_index, .. } => Some(*file_index),
        SettingOrigin::Env(_) | SettingOrigin::Unlocated => None,
    };
    let blocks = top.take_labelled("kms_library", report);
    let last_file = blocks.last().and_then(|block| file_of(&block.origin));
    for block in blocks {
        let file = file_of(&block.origin);
        let earlier_errors = report.errors.len();
        let title = format!("kms_library {:?}", block.label);
        let mut section = top.subsection(title, block.origin, block.entries);
        let parsed = match parse_library(&mut section, data_dir, report) {
            _ if block.label != "pkcs11" => {
                Err("the only supported kms_library type is \"pkcs11\"")
            }
            Ok(candidate)
                if libraries.iter().any(|(other_file, other)| {
                    *other_file == file && other.name == candidate.name
                }) =>
            {
                Err("another kms_library has this name")
            }
            parsed => parsed,
        };
        if let Err(reason) = &parsed {
            report.add_error(&section.origin, *reason);
        }
        section.finish(&[], report);

        // Release 0.2.0 read only the last file's stanzas, so it started despite errors in others.
        if file != last_file && report.errors.len() > earlier_errors {
            for error in report.errors.split_off(earlier_errors) {
                let message = format!("this kms_library is ignored: {}", error.message);
                report.add_warning(&error.origin, message);
            }
        } else if let Ok(library) = parsed {
            libraries.retain(|(_, other)| other.name != library.name);
            libraries.push((file, library));
        }
    }
    libraries.into_iter().map(|(_, library)| library).collect()
}

fn parse_library(
    section: &mut ConfigSection,
    data_dir: Option<&Path>,
    report: &mut ConfigReport,
) -> Result<Library, &'static str> {
    let name = section
        .take_string(NAME, report)
        .map(|name| name.value.to_ascii_lowercase());
    let path = section
        .take_string(LIBRARY, report)
        .filter(|path| path.value.contains('/'));
    let module_parameters = section.take_string(MODULE_PARAMETERS, report);
    let max_parallel = section.take_number(MAX_PARALLEL, 1..=64, report);

    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let name = name
        .filter(|name| name.chars().all(is_allowed))
        .ok_or("kms_library needs a name of letters, digits, '-' and '_'")?;
    let path = path.ok_or("kms_library needs library, the absolute path of a PKCS#11 module")?;
    let data_dir = data_dir.ok_or("kms_library needs storage \"raft\", to record rejected PINs")?;

    Ok(Library {
        guards: data_dir.join(PIN_GUARD_DIR).join(&name),
        data_dir: data_dir.to_owned(),
        name,
        path: path.value.into(),
        module_parameters: module_parameters.map(|text| text.value),
        max_parallel: max_parallel
            .and_then(|limit| limit.try_into().ok())
            .unwrap_or(MAX_PARALLEL.default),
    })
}
