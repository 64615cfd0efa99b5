//! Test support: converts records that a test supplies.

use strongroom_api::{import, mounts::Mount, namespaces::Namespace};
use strongroom_kit::{ReadWriteSet, StorageWrite, ZeroizingVec, testing::TestMount};

use crate::{
    ImportError, ImportFinding, ImportItem, ImportSink, SourceProduct, SourceSnapshot,
    job::{ConversionContext, MountJob, SourceMount, SourceNamespace},
    source::{ConversionStatus, SourceRecord, SourceValueReader, SpoolLocation},
};

/// The current time in every test conversion, and in every [`TestMount`].
pub(crate) const NOW_MS: u64 = 1_700_000_000_000;

impl SourceValueReader for Vec<Vec<u8>> {
    fn read(&self, _path: &str, location: SpoolLocation) -> Result<ZeroizingVec, ImportError> {
        Ok(self[usize::try_from(location.offset).unwrap()]
            .clone()
            .into())
    }
}

impl ImportSink for Vec<ImportItem> {
    fn send(&mut self, item: ImportItem) -> Result<(), ImportError> {
        self.push(item);
        Ok(())
    }
}

/// Builds a snapshot from paths and plaintexts.
pub(crate) fn source_snapshot<P: Into<String>, V: Into<Vec<u8>>>(
    product: SourceProduct,
    records: impl IntoIterator<Item = (P, V)>,
) -> SourceSnapshot {
    let mut index = Vec::new();
    let mut values = Vec::<Vec<u8>>::new();
    for (offset, (path, value)) in (0..).zip(records) {
        let path: String = path.into();
        index.push(SourceRecord::new(path, SpoolLocation { offset, len: 0 }));
        values.push(value.into());
    }
    SourceSnapshot::new(product, "2.0.1".to_owned(), index, Box::new(values))
}

/// The result of converting one mount.
pub(crate) struct ConvertedTestMount {
    /// The mount with its imported data.
    pub(crate) mount: TestMount<'static>,
    pub(crate) findings: Vec<ImportFinding>,
    /// The paths of the records that the converter has not handled.
    pub(crate) pending_paths: Vec<String>,
}

/// Converts the mount `target`, which owns all records of `source` and whose `backend_aware_uuid`
/// is `"uuid"`. `others` are further mounts of its namespace.
pub(crate) fn convert_mount(
    source: &SourceSnapshot,
    target: Mount,
    others: Vec<Mount>,
    convert: impl FnOnce(&MountJob<'_, '_>) -> Result<(), ImportError>,
) -> ConvertedTestMount {
    let mut mount = TestMount::new(import::engine(&target).unwrap());
    mount.options.clone_from(&target.options);
    let mounts = std::iter::once(target)
        .chain(others)
        .map(|target| SourceMount {
            source_type: target.kind.clone(),
            target,
            folder: String::new(),
            backend_aware_uuid: "uuid".to_owned(),
        });
    let namespace = SourceNamespace {
        id: "root".to_owned(),
        path: String::new(),
        folder: String::new(),
        target: Namespace::default(),
        mounts: mounts.collect(),
        skipped_mount_paths: Vec::new(),
    };
    for SourceMount { target, .. } in &namespace.mounts {
        let path_and_type = (target.path.clone(), target.kind.clone());
        mount.mounts.insert(target.accessor.clone(), path_and_type);
    }

    let mut items = Vec::<ImportItem>::new();
    let context = ConversionContext::new(source, &mut items, NOW_MS).unwrap();
    convert(&MountJob::new(&context, &namespace, &namespace.mounts[0])).unwrap();
    let findings = context.into_findings();

    for item in items {
        let ImportItem::Row(row) = item else { continue };
        let writes = vec![StorageWrite {
            path: row.path,
            value: row.value,
            wrapped: row.wrapped,
        }];
        assert!(mount.data.commit(ReadWriteSet {
            reads: Vec::new(),
            writes,
        }));
    }

    let pending = source
        .records("")
        .iter()
        .filter(|record| record.status() == ConversionStatus::Pending);
    ConvertedTestMount {
        mount,
        findings,
        pending_paths: pending.map(|record| record.path.to_string()).collect(),
    }
}
