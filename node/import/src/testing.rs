//! Conversions of records that a test supplies.

use strongroom_api::{import, mounts::Mount, namespaces::Namespace};
use strongroom_kit::{Gathered, Text, Write, testing::TestMount};

use crate::{
    Error, Finding, Item, Product, Sink, Source,
    job::{Context, Job, SourceMount, SourceNamespace},
    source::{Fate, Place, Record, Values},
};

/// The time of every conversion, and of every [`TestMount`].
pub(crate) const NOW_MS: u64 = 1_700_000_000_000;

impl Values for Vec<Vec<u8>> {
    fn read(&self, _path: &str, place: Place) -> Result<Text, Error> {
        Ok(self[usize::try_from(place.offset).unwrap()].clone().into())
    }
}

impl Sink for Vec<Item> {
    fn send(&mut self, item: Item) -> Result<(), Error> {
        self.push(item);
        Ok(())
    }
}

/// A snapshot with these paths and plaintexts.
pub(crate) fn source<P: Into<String>, V: Into<Vec<u8>>>(
    product: Product,
    records: impl IntoIterator<Item = (P, V)>,
) -> Source {
    let (mut index, mut values) = (Vec::new(), Vec::<Vec<u8>>::new());
    for (offset, (path, value)) in (0..).zip(records) {
        let path: String = path.into();
        index.push(Record::new(path, Place { offset, len: 0 }));
        values.push(value.into());
    }
    Source::new(product, "2.0.1".to_owned(), index, Box::new(values))
}

/// The result of converting one mount.
pub(crate) struct Converted {
    /// The mount with its imported data.
    pub(crate) mount: TestMount<'static>,
    pub(crate) findings: Vec<Finding>,
    /// The records that the converter has not dealt with.
    pub(crate) open: Vec<String>,
}

/// Converts `target`, whose records are all of `source` and whose `backend_aware_uuid` is `uuid`. `others` are further mounts of its
/// namespace.
pub(crate) fn convert_mount(
    source: &Source,
    target: Mount,
    others: Vec<Mount>,
    convert: impl FnOnce(&Job<'_, '_>) -> Result<(), Error>,
) -> Converted {
    let mut mount = TestMount::new(import::engine(&target).unwrap());
    mount.options.clone_from(&target.options);
    let mounts = std::iter::once(target)
        .chain(others)
        .map(|target| SourceMount {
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
        left_out: Vec::new(),
    };
    for SourceMount { target, .. } in &namespace.mounts {
        let place = (target.path.clone(), target.kind.clone());
        mount.mounts.insert(target.accessor.clone(), place);
    }
    let mut items = Vec::<Item>::new();
    let context = Context::new(source, &mut items, NOW_MS).unwrap();
    convert(&Job::new(&context, &namespace, &namespace.mounts[0])).unwrap();
    let findings = context.into_findings();
    for item in items {
        let Item::Row(row) = item else { continue };
        let writes = vec![Write {
            path: row.path,
            value: row.value,
            wrapped: row.wrapped,
        }];
        assert!(mount.data.commit(Gathered {
            reads: Vec::new(),
            writes,
        }));
    }
    let open = source
        .records("")
        .iter()
        .filter(|it| it.fate() == Fate::Open);
    Converted {
        mount,
        findings,
        open: open.map(|it| it.path.to_string()).collect(),
    }
}
