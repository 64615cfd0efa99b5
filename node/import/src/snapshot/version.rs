//! Identifies the product and version that wrote the snapshot.
//!
//! `core/versions/` lists every version that has run on the data. The highest version is used,
//! because a downgrade does not undo its changes.
//!
//! A `SpoolIndexEntry` is a record's path and the position of its value in a temporary file.

use serde::Deserialize;

use super::{barrier::SourceBarrier, state::SpoolIndexEntry};
use crate::{
    FindingEffect, ImportError, ImportFinding, SourceProduct, source::SourceValueReader as _,
};

const VERSIONS_PREFIX: &str = "core/versions/";
const SUPPORTED_VERSIONS_MESSAGE: &str = "Vault 1.19 to 2.0 and OpenBao 2.x are supported";

pub(super) struct SourceVersion {
    pub(super) product: SourceProduct,
    pub(super) number: String,
    /// Set if the minor version is newer than those that the import was tested with.
    pub(super) finding: Option<ImportFinding>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SourceVersionRecord {
    build_date: String,
}

/// Major, minor and patch of a version such as `1.19.3+ent`.
fn parse_version(number: &str) -> Option<[u32; 3]> {
    let mut parts = number.split(['.', '-', '+']).map(|part| part.parse().ok());
    Some([parts.next()??, parts.next()??, parts.next()??])
}

pub(super) fn identify(
    entries: &[SpoolIndexEntry],
    barrier: &SourceBarrier,
) -> Result<SourceVersion, ImportError> {
    let versions = entries.iter().filter_map(|entry| {
        let number = entry.path.strip_prefix(VERSIONS_PREFIX)?;
        Some((parse_version(number)?, number, entry))
    });
    let Some(([major, minor, _], number, entry)) = versions.max_by_key(|(parts, ..)| *parts) else {
        return Err(ImportError::Unsupported(format!(
            "the snapshot does not record the version of its server; {SUPPORTED_VERSIONS_MESSAGE}"
        )));
    };

    let version_record = barrier.read(&entry.path, entry.location)?;
    let version_record: SourceVersionRecord =
        serde_json::from_slice(&version_record).unwrap_or_default();
    let mut paths = entries.iter().map(|entry| &*entry.path);
    // OpenBao 2.0 has Vault's storage paths. It was built in 2024, before any Vault 2.
    let is_openbao = paths.any(|path| path == "core/root-key" || path.starts_with("core/mounts/"))
        || (major == 2 && version_record.build_date.starts_with("2024-"));
    let (product, name, oldest, newest) = if is_openbao {
        (SourceProduct::OpenBao, "OpenBao", (2, 0), (2, 7))
    } else {
        (SourceProduct::Vault, "Vault", (1, 19), (2, 0))
    };
    let name = format!("{name} {}", number.escape_debug());

    if (major, minor) < oldest {
        return Err(ImportError::Unsupported(format!(
            "the snapshot is from {name}; {SUPPORTED_VERSIONS_MESSAGE}. Upgrade the source, or a \
             restored copy of it, and take a new snapshot"
        )));
    }
    if major > newest.0 {
        return Err(ImportError::Unsupported(format!(
            "the snapshot is from {name}, whose storage format is not known; \
             {SUPPORTED_VERSIONS_MESSAGE}"
        )));
    }

    let finding = ((major, minor) > newest).then(|| ImportFinding {
        effect: FindingEffect::Changed,
        mount: "sys/".to_owned(),
        reason: "this version is newer than those that the import was tested with: test your \
                 applications before you activate it"
            .to_owned(),
        subject: name,
    });
    Ok(SourceVersion {
        product,
        number: number.to_owned(),
        finding,
    })
}
