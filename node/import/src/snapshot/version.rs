//! Identifies the product and version that wrote the snapshot.
//!
//! `core/versions/` lists every version that has run on the data. The highest version is used,
//! because a downgrade does not undo its changes.

use serde::Deserialize;
use strongroom_kit::ZeroizingVec;

use super::file_names::replaced_paths;
use crate::{
    FindingEffect, ImportError, ImportFinding, SourceProduct,
    source::{parse_version, storage_finding},
};

pub(crate) const VERSIONS_PREFIX: &str = "core/versions/";
const SUPPORTED_VERSIONS_MESSAGE: &str = "Vault 1.14 to 2.x and OpenBao 2.x are supported";
const NEWEST_MAJOR: u32 = 2;
/// The minor versions whose real servers the import was tested with.
const TESTED_VERSIONS: [(SourceProduct, u32, u32); 4] = [
    (SourceProduct::Vault, 1, 19),
    (SourceProduct::Vault, 1, 21),
    (SourceProduct::Vault, 2, 0),
    (SourceProduct::OpenBao, 2, 7),
];

pub(crate) struct SourceVersion {
    pub(crate) product: SourceProduct,
    pub(crate) number: String,
    /// Set if the import was not tested with the minor version.
    pub(crate) finding: Option<ImportFinding>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SourceVersionRecord {
    build_date: String,
}

/// `paths` must include the names in `core/` and in [`VERSIONS_PREFIX`]. `is_vault` is set if the
/// product is known already.
pub(crate) fn identify<'p>(
    mut paths: impl Iterator<Item = &'p str> + Clone,
    is_vault: bool,
    read: &mut dyn FnMut(&str) -> Result<ZeroizingVec, ImportError>,
) -> Result<SourceVersion, ImportError> {
    let versions = paths.clone().filter_map(|path| {
        let number = path.strip_prefix(VERSIONS_PREFIX)?;
        // A temporary file does not decrypt under its name.
        if replaced_paths(number).next().is_some() {
            return None;
        }
        Some((parse_version(number)?, number, path))
    });
    let Some(([major, minor, _], number, path)) = versions.max_by_key(|(parts, ..)| *parts) else {
        return Err(ImportError::Unsupported(format!(
            "the snapshot does not record the version of its server, as before Vault 1.9; \
             {SUPPORTED_VERSIONS_MESSAGE}. Upgrade and unseal the source, or a copy of it"
        )));
    };

    let version_record = read(path)?;
    let version_record: SourceVersionRecord =
        serde_json::from_slice(&version_record).unwrap_or_default();
    // OpenBao 2.0 has Vault's storage paths. It was built in 2024, before any Vault 2.
    let is_openbao = paths.any(|path| path == "core/root-key" || path.starts_with("core/mounts/"))
        || (major == 2 && version_record.build_date.starts_with("2024-"));
    let (product, name, oldest) = if is_openbao && !is_vault {
        (SourceProduct::OpenBao, "OpenBao", (2, 0))
    } else {
        (SourceProduct::Vault, "Vault", (1, 14))
    };
    let name = format!("{name} {}", number.escape_debug());

    if (major, minor) < oldest {
        return Err(ImportError::Unsupported(format!(
            "the snapshot is from {name}; {SUPPORTED_VERSIONS_MESSAGE}. Upgrade the source, or a \
             restored copy of it, and take a new snapshot"
        )));
    }
    if major > NEWEST_MAJOR {
        return Err(ImportError::Unsupported(format!(
            "the snapshot is from {name}, whose storage format is not known; \
             {SUPPORTED_VERSIONS_MESSAGE}"
        )));
    }

    let reason = "the import was not tested with this version: compare the result with \
                  -verify-against, and test your applications before you activate it";
    let is_tested = TESTED_VERSIONS.contains(&(product, major, minor));
    let finding = (!is_tested).then(|| storage_finding(FindingEffect::Changed, &name, reason));
    Ok(SourceVersion {
        product,
        number: number.to_owned(),
        finding,
    })
}
