//! Decrypts the keyring of a source (the old data directory or snapshot), converts its key-value
//! pairs, and writes the result as a snapshot file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{File, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    sync::Arc,
};

use strongroom_backup::snapshot::{
    SEAL_CONFIG,
    archive::{self, KeyValueSink, SUMS_PATH},
    rows::Length,
};
use strongroom_base::VERSION;
use strongroom_core::format0::{Format0Conversion, Format0Converter};
use strongroom_seal::{
    barrier::{Barrier, core_key},
    config::SealConfig,
    hsm::{Hsm, HsmError},
    keyring::Keyring,
    wrap::SealWrapper,
};
use strongroom_server::{
    BarrierPort, BundlePosition, KEYRING, RECOVERY_KEY, ROOT_KEY, SealBundle, SealWrapPort,
    decrypt_recovery_record, is_format0,
};
use tokio::runtime::Runtime;

use super::{error::ConvertError, source::ConvertSource};

/// The core parameters: the seal configuration and the wrapped keys. Their names are not encrypted,
/// and their bytes are the same in both formats.
const CORE_PARAMETER_NAMES: [&str; 4] = [SEAL_CONFIG, ROOT_KEY, RECOVERY_KEY, KEYRING];

/// A verified source, and the changes that convert it.
pub(super) struct ConvertedRecords<'a> {
    source: &'a ConvertSource,
    pub(super) conversion: Format0Conversion,
}

impl<'a> ConvertedRecords<'a> {
    /// Decrypts every value, and computes the changes. Leaves `hsm` set up with the seal keys of
    /// `source`. Blocks.
    pub(super) fn convert(
        source: &'a ConvertSource,
        hsm: &Hsm,
        runtime: &Runtime,
    ) -> Result<Self, ConvertError> {
        let keyring = decrypt_keyring(source, hsm, runtime)?;
        let barrier = BarrierPort::new(Barrier::new(keyring), Arc::default());

        if let ConvertSource::Snapshot {
            path,
            file,
            verified: verified_archive,
        } = source
        {
            if !is_format0(file, &verified_archive.meta, &barrier).map_err(ConvertError::other)? {
                return Err(ConvertError::NotFormat0(path.clone()));
            }

            // A snapshot's checksums are sealed: encrypted by the HSM, which authenticates the
            // file. The result gets newly sealed ones, so the original ones are verified first, or
            // a modified snapshot would become valid.
            #[expect(clippy::disallowed_methods, reason = "authenticates the snapshot")]
            match runtime.block_on(hsm.unwrap_core(SUMS_PATH, &verified_archive.sealed)) {
                Ok(sums) if *sums.as_ref() == *verified_archive.sums => {}
                Ok(_) | Err(HsmError::Rejected) => {
                    return Err(ConvertError::ChecksumMismatch(path.clone()));
                }
                Err(error) => return Err(ConvertError::other(error)),
            }
        }

        let wrap = SealWrapPort::new(Arc::new(SealWrapper::new(hsm.clone())));
        let mut converter = Format0Converter::new(&barrier, &wrap);
        let core_keys = CORE_PARAMETER_NAMES.map(core_key);
        let verified = source.for_each_pair(&mut |key, _, value| {
            if core_keys.iter().any(|parameter_key| parameter_key == key) {
                return Ok(());
            }
            let added = runtime.block_on(converter.add(key, value));
            added.map_err(io::Error::other)
        });
        verified.map_err(ConvertError::with_path(source.path()))?;

        let converted = runtime
            .block_on(converter.finish())
            .map_err(ConvertError::other)?;
        Ok(Self {
            source,
            conversion: converted,
        })
    }

    /// Creates the snapshot file `path`, durably. Blocks.
    pub(super) fn write_snapshot(
        &self,
        path: &Path,
        hsm: &Hsm,
        runtime: &Runtime,
    ) -> io::Result<File> {
        // The metadata needs the size and number of the key-value pairs, so a first pass counts
        // them.
        let mut length = Length::empty();
        let mut pair_count = 0;
        self.for_each_pair(&mut |key, _, value| {
            length.add(key, value);
            pair_count += 1;
            Ok(())
        })?;

        let mut meta = self.source.meta().stamp();
        meta.size = length.0;
        let details = &mut meta.strongroom;
        details.rows = pair_count;
        let new_puts = self.conversion.changes.puts.len();
        details.puts = details.puts.saturating_add(new_puts as u64);
        VERSION.clone_into(&mut details.software);

        let seal_checksums = |sums: &[u8]| {
            #[expect(clippy::disallowed_methods, reason = "authenticates the result")]
            let sealed = runtime.block_on(hsm.wrap_core(SUMS_PATH, sums));
            sealed.map_err(io::Error::other)
        };
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        let write_pairs = |put: &mut KeyValueSink<'_>| self.for_each_pair(put);
        let file = archive::write(options.open(path)?, &meta, write_pairs, seal_checksums)?;
        file.sync_all()?;
        Ok(file)
    }

    /// Visits the key-value pairs of the source with the changes merged in, in key order. New
    /// values get the log index 0, because a restore assigns new indexes.
    fn for_each_pair(&self, visit: &mut KeyValueSink<'_>) -> io::Result<()> {
        let changes = &self.conversion.changes;
        let puts = changes.puts.iter().map(|(key, value)| (&key[..], value));
        let puts: BTreeMap<&[u8], _> = puts.collect();
        let deletes: BTreeSet<&[u8]> = changes.deletes.iter().map(Vec::as_slice).collect();
        let mut pending = puts.iter().peekable();
        self.source.for_each_pair(&mut |key, index, value| {
            while let Some((new_key, value)) = pending.next_if(|(new_key, _)| **new_key < key) {
                visit(new_key, 0, value)?;
            }
            if puts.contains_key(key) || deletes.contains(key) {
                return Ok(());
            }
            visit(key, index, value)
        })?;
        pending.try_for_each(|(new_key, value)| visit(new_key, 0, value))
    }
}

/// Decrypts the root key and the keyring of `source` with the HSM, and checks that the recovery key
/// decrypts too.
fn decrypt_keyring(
    source: &ConvertSource,
    hsm: &Hsm,
    runtime: &Runtime,
) -> Result<Keyring, ConvertError> {
    let keys = CORE_PARAMETER_NAMES.map(core_key);
    let mut parameters = BTreeMap::new();
    let read = source.for_each_pair(&mut |key, _, value| {
        if let Some((name, _)) = CORE_PARAMETER_NAMES
            .iter()
            .zip(&keys)
            .find(|(_, parameter_key)| *parameter_key == key)
        {
            parameters.insert(*name, value.to_vec());
        }
        Ok(())
    });
    read.map_err(ConvertError::with_path(source.path()))?;

    let parameter = |name: &'static str| {
        parameters
            .get(name)
            .ok_or_else(|| ConvertError::MissingCoreParameter {
                path: source.path().to_owned(),
                name,
            })
    };
    let config = SealConfig::from_json(parameter(SEAL_CONFIG)?).map_err(ConvertError::other)?;
    let bundle = SealBundle::new(
        BundlePosition::default(),
        config,
        parameter(ROOT_KEY)?,
        parameter(KEYRING)?,
    );

    let keyring = runtime.block_on(bundle.open(hsm));
    let keyring = keyring.map_err(ConvertError::Keyring)?;
    let recovery_key = runtime.block_on(decrypt_recovery_record(hsm, parameter(RECOVERY_KEY)?));
    recovery_key.map_err(ConvertError::RecoveryKey)?;
    Ok(keyring)
}
