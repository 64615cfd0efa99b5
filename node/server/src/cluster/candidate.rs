//! Prepares an uploaded snapshot for a restore: spools it to disk, verifies it, and decrypts its
//! keys.
//!
//! A snapshot holds its checksums twice: in plaintext, which detects damage, and *sealed*
//! (encrypted by the seal), which authenticates it.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Seek as _},
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use strongroom_backup::{
    destination::FreeBytes,
    snapshot::{
        SEAL_CONFIG,
        archive::{self, SUMS_PATH, VerifiedArchive},
        needs::{KeyRequirementsCollector, SnapshotKeyRequirements},
    },
};
use strongroom_base::errors::format_chain;
use strongroom_config::RaftStorageConfig;
use strongroom_core::{
    drain,
    ports::{BodyStream, SnapshotError},
    restore::RestoredPointInTime,
};
use strongroom_seal::{
    barrier::core_key,
    hsm::{Hsm, HsmError},
    keyring::Keyring,
    needs::Wrapping,
};
use tokio::io::AsyncWriteExt as _;

use super::snapshot_error::{archive_error, bad_snapshot, spool_error, unavailable};
use crate::keys::bundle::{
    BundlePosition, KEYRING, OpenKeyringError, RECOVERY_KEY, ROOT_KEY, SealBundle,
};

/// An upload fails if no data arrives for this long.
const UPLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Bytes of an upload between two checks of the free disk space.
const SPACE_CHECK_INTERVAL_BYTES: u64 = 4 << 20;

/// A snapshot whose plaintext checksums match, with the keys and metadata that a restore needs. It
/// is not authenticated until [`RestoreCandidate::check_sealed_checksums`] has passed.
pub struct RestoreCandidate {
    /// The snapshot. A spooled upload is unlinked, so it disappears when the process exits.
    pub file: File,
    /// The file's metadata and checksums, and the count and checksum of its key-value pairs.
    pub verified_archive: VerifiedArchive,
    /// The seal configuration, and the wrapped root key, recovery key and keyring, by name.
    pub(crate) core_parameters: HashMap<&'static str, Bytes>,
    pub bundle: SealBundle,
    /// The seal keys that the snapshot's values are wrapped with.
    pub(crate) required_keys: SnapshotKeyRequirements,
    /// Set if it was merged from a backup chain.
    pub(crate) point_in_time: Option<RestoredPointInTime>,
    /// Warnings for the report of the restore.
    pub warnings: Vec<String>,
    /// Stored keys and values that are staged after the snapshot's, and so replace them.
    pub(crate) amendments: Vec<(Bytes, Bytes)>,
}

/// Spools an upload to the data directory. After a failure, the rest of the body is drained.
pub(crate) async fn receive_upload(
    mut upload: BodyStream,
    storage: &RaftStorageConfig,
) -> Result<File, SnapshotError> {
    let dir = storage.path.clone();
    let reserve = storage.disk_reserve_bytes;
    let free_space = move || strongroom_raft::free_bytes_above_reserve(&dir, reserve);
    let spooled = spool_to_disk(&mut upload, &storage.path, free_space).await;
    if spooled.is_err() {
        drain(&mut upload).await;
    }
    spooled
}

impl RestoreCandidate {
    /// Verifies the plaintext checksums of `file`, and collects its core parameters and the seal
    /// keys that it needs. Blocks.
    pub fn verify(mut file: File) -> Result<Self, SnapshotError> {
        file.rewind().map_err(spool_error)?;
        let core_names: HashMap<Vec<u8>, &'static str> =
            [SEAL_CONFIG, ROOT_KEY, RECOVERY_KEY, KEYRING]
                .into_iter()
                .map(|name| (core_key(name), name))
                .collect();
        let mut core_parameters = HashMap::new();
        let mut collector = KeyRequirementsCollector::new();
        let copy = file.try_clone().map_err(spool_error)?;
        let verified = archive::read(copy, |_, pair| {
            collector.add(&pair.key, &pair.value);
            if let Some(name) = core_names.get(&pair.key) {
                core_parameters.insert(*name, Bytes::from(pair.value));
            }
            Ok(())
        })
        .map_err(archive_error)?;

        let core_parameter = |name: &'static str| {
            core_parameters
                .get(name)
                .ok_or_else(|| bad_snapshot(format!("the snapshot contains no {name}")))
        };
        let required_keys = collector
            .finish()
            .map_err(|error| bad_snapshot(error.to_string()))?;
        let config = required_keys.config.clone();
        let bundle = SealBundle::new(
            BundlePosition::default(),
            config,
            core_parameter(ROOT_KEY)?,
            core_parameter(KEYRING)?,
        );
        Ok(Self {
            file,
            verified_archive: verified,
            core_parameters,
            bundle,
            required_keys,
            point_in_time: None,
            warnings: Vec::new(),
            amendments: Vec::new(),
        })
    }

    /// Returns each combination of seal keys that one of the snapshot's values is wrapped with.
    pub(crate) fn wrappings(&self) -> Vec<Wrapping> {
        self.required_keys.needs.wrappings()
    }

    /// Like [`RestoreCandidate::wrappings`], but only for the root key, the recovery key and the
    /// keyring.
    pub(crate) fn core_parameter_wrappings(&self) -> Vec<Wrapping> {
        let parameters = self.core_parameters.values();
        parameters
            .filter_map(|stored| Wrapping::from_stored(stored))
            .collect()
    }

    /// Returns the snapshot's seal bundle with its keyring replaced by `keyring`.
    pub(crate) fn bundle_with_keyring(&self, keyring: &[u8]) -> SealBundle {
        let root_key = self
            .core_parameters
            .get(ROOT_KEY)
            .cloned()
            .unwrap_or_default();
        SealBundle::new(
            BundlePosition::default(),
            self.bundle.config.clone(),
            &root_key,
            keyring,
        )
    }

    /// Rejects a snapshot of format 0 (see [`super::format0`]), which can be recognized only with
    /// its keys.
    pub async fn reject_if_format0(&self, hsm: &Hsm) -> Result<(), SnapshotError> {
        let keyring = self.bundle.open(hsm).await.map_err(keyring_error)?;
        super::format0::reject_format0(&self.file, &self.verified_archive.meta, keyring).await
    }

    /// Checks that the HSM, with its current keys, decrypts the sealed checksums, and that they
    /// match the snapshot.
    #[expect(clippy::disallowed_methods, reason = "authenticates the snapshot")]
    pub async fn check_sealed_checksums(&self, hsm: &Hsm) -> Result<(), SnapshotError> {
        if self.point_in_time.is_some() {
            // This node merged the snapshot from a base that passed this check and from
            // authenticated change files, unless the restore is forced.
            return Ok(());
        }

        match hsm
            .unwrap_core(SUMS_PATH, &self.verified_archive.sealed)
            .await
        {
            Ok(sums) if *sums.as_ref() == *self.verified_archive.sums => Ok(()),
            Ok(_) | Err(HsmError::Rejected | HsmError::KeyUnknown { .. }) => {
                let keys: Vec<String> = self
                    .verified_archive
                    .meta
                    .strongroom
                    .seal_keys
                    .iter()
                    .map(|key| format!("{} ({})", key.label, key.fingerprint))
                    .collect();
                tracing::warn!(
                    sealed_by = keys.join(", "),
                    "rejected a snapshot from a different seal"
                );
                Err(SnapshotError::OtherSeal)
            }
            Err(error) => Err(unavailable(format_chain(&error))),
        }
    }

    /// Returns the wrapped keyring for the restored state: the snapshot's keyring with the CAs and
    /// the DR replication state of `cluster_keyring`.
    #[expect(clippy::disallowed_methods, reason = "stores the restored keyring")]
    pub(crate) async fn wrap_keyring(
        &self,
        hsm: &Hsm,
        cluster_keyring: &Keyring,
    ) -> Result<Vec<u8>, SnapshotError> {
        let (root_key, keyring) = self
            .bundle
            .open_with_root_key(hsm)
            .await
            .map_err(keyring_error)?;
        let has_same_cas = keyring.trusted_cas() == cluster_keyring.trusted_cas();
        let replication = zeroize::Zeroizing::new(keyring.replication().to_vec());
        let mut merged = keyring.with_ca_of(cluster_keyring);
        if self.bundle.config.level() < strongroom_kit::Feature::Replication.level() {
            // The snapshot's feature level has no DR replication, so the restored keyring must have
            // no replication state. Replication is disabled, so all that can be lost is the private
            // key that awaits a DR activation token.
            merged.set_replication(zeroize::Zeroizing::default());
        }

        let is_unchanged = has_same_cas && merged.replication() == replication.as_slice();

        let encrypted = merged
            .encrypt(&root_key)
            .map_err(|error| unavailable(format_chain(&error)))?;
        // A backup is needed most when a seal is lost, so one available seal is enough. The leader
        // wraps the keyring with the others when they are available.
        let wrapped = hsm
            .waiting_for_all_seals()
            .wrap_core_with_available_seals(KEYRING, &encrypted)
            .await;
        let error = match wrapped {
            Ok(wrapped) => return Ok(wrapped),
            Err(error) => error,
        };
        let reason = format_chain(&error);
        if is_transient(&error) {
            return Err(unavailable(reason));
        }

        // A retired key may only decrypt, which is enough if the keyring needs no change.
        if is_unchanged && let Some(stored) = self.core_parameters.get(KEYRING) {
            tracing::warn!(
                reason = reason.as_str(),
                "the snapshot's seal key does not encrypt; rotate it after the restore"
            );
            return Ok(stored.to_vec());
        }
        Err(bad_snapshot(format!(
            "the snapshot's seal key decrypts, but must also encrypt once, to store this cluster's \
             CA and replication state in the keyring; allow that in the HSM; nothing was changed: \
             {reason}"
        )))
    }
}

/// Whether the same request may succeed later without a change of keys or configuration.
pub(crate) fn is_transient(error: &HsmError) -> bool {
    match error {
        HsmError::Unavailable { .. }
        | HsmError::Timeout
        | HsmError::Overloaded
        | HsmError::Locked
        | HsmError::KeyServer { .. }
        | HsmError::PinRefused { .. } => true,
        HsmError::Misconfigured { .. }
        | HsmError::KeyMissing { .. }
        | HsmError::KeyDuplicate { .. }
        | HsmError::KeyForeign { .. }
        | HsmError::Rejected
        | HsmError::KeyUnknown { .. } => false,
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn keyring_error(error: OpenKeyringError) -> SnapshotError {
    let reason = format_chain(&error);
    if matches!(&error, OpenKeyringError::Hsm(error) if is_transient(error)) {
        return unavailable(reason);
    }
    bad_snapshot(format!(
        "the snapshot's keys cannot be opened with this HSM, so its data would be unreadable; \
         nothing was changed: {reason}"
    ))
}

/// Writes an upload to an unlinked file, so that nothing remains of it even after a crash.
/// `free_space` returns the number of bytes that may still be written.
async fn spool_to_disk(
    upload: &mut BodyStream,
    dir: &Path,
    free_space: impl Fn() -> io::Result<u64> + Clone + Send + 'static,
) -> Result<File, SnapshotError> {
    // The length that the client declared, or 0.
    let declared_len = upload.size_hint().lower();
    check_free_space(
        free_space.clone(),
        declared_len.max(SPACE_CHECK_INTERVAL_BYTES),
    )
    .await?;

    let file = create_unlinked_file(dir).map_err(spool_error)?;
    let mut written = 0;
    let mut written_at_last_check = 0;
    let mut out = tokio::fs::File::from_std(file.try_clone().map_err(spool_error)?);
    loop {
        let frame = match tokio::time::timeout(UPLOAD_IDLE_TIMEOUT, upload.frame()).await {
            Ok(None) => break,
            Ok(Some(Ok(frame))) => frame,
            Ok(Some(Err(_))) => {
                return Err(bad_snapshot(
                    "the upload was interrupted; nothing was changed",
                ));
            }
            Err(_elapsed) => {
                return Err(bad_snapshot(format!(
                    "no data was received for {} seconds; nothing was changed",
                    UPLOAD_IDLE_TIMEOUT.as_secs()
                )));
            }
        };

        // Trailers are ignored.
        if let Ok(data) = frame.into_data() {
            out.write_all(&data).await.map_err(spool_error)?;
            written += data.len() as u64;
        }
        if written - written_at_last_check >= SPACE_CHECK_INTERVAL_BYTES {
            out.flush().await.map_err(spool_error)?;
            check_free_space(free_space.clone(), SPACE_CHECK_INTERVAL_BYTES).await?;
            written_at_last_check = written;
        }
    }

    out.flush().await.map_err(spool_error)?;
    Ok(file)
}

/// Fails if fewer than `required_bytes` may be written.
async fn check_free_space(
    free_space: impl Fn() -> io::Result<u64> + Send + 'static,
    required_bytes: u64,
) -> Result<(), SnapshotError> {
    // A hanging disk must not block an async thread.
    let free_bytes = tokio::task::spawn_blocking(free_space)
        .await
        .map_err(|error| unavailable(error.to_string()))?
        .map_err(spool_error)?;
    require_free_space(FreeBytes(free_bytes), required_bytes)
}

pub(super) fn require_free_space(
    FreeBytes(free_bytes): FreeBytes,
    required_bytes: u64,
) -> Result<(), SnapshotError> {
    if free_bytes >= required_bytes {
        return Ok(());
    }
    tracing::warn!(
        room_mib = free_bytes >> 20,
        "rejected a restore: free space in the data directory would fall below the reserve"
    );
    Err(SnapshotError::NoRoom(format!(
        "not enough disk space for the snapshot on the leader, which stores it in its data \
         directory for verification: only {} MiB are free above the reserve (`disk_reserve`); \
         nothing was changed",
        free_bytes >> 20
    )))
}

pub(super) fn create_unlinked_file(dir: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    // A restore and a verification may start at the same time, and use the same file name.
    static FILE_NAME_LOCK: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _guard = FILE_NAME_LOCK.lock();
    let path = dir.join("restore.upload");
    // Remove a file that an earlier process left between creating and unlinking it.
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    };

    use http_body_util::Full;

    use super::*;

    /// An upload of this many MiB without a declared length.
    fn upload(mib: usize) -> BodyStream {
        let pieces = (0..mib).map(|_| Ok::<_, io::Error>(Bytes::from(vec![7; 1 << 20])));
        BodyStream::from_stream(futures_util::stream::iter(pieces))
    }

    /// Returns a count of free space checks, and a mock check that reports `bytes` at first and
    /// [`SPACE_CHECK_INTERVAL_BYTES`] less at each further call.
    fn disk(bytes: u64) -> (Arc<AtomicU64>, impl Fn() -> io::Result<u64> + Clone + Send) {
        let checks = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&checks);
        let room = move || {
            let before = counted.fetch_add(1, Ordering::SeqCst);
            Ok(bytes.saturating_sub(before * SPACE_CHECK_INTERVAL_BYTES))
        };
        (checks, room)
    }

    #[tokio::test]
    async fn an_upload_is_rejected_before_it_uses_the_disk_reserve() {
        let dir = tempfile::tempdir().unwrap();
        let (checks, room) = disk(12 << 20);
        let refused = spool_to_disk(&mut upload(64), dir.path(), room)
            .await
            .unwrap_err();
        assert!(matches!(refused, SnapshotError::NoRoom(_)), "{refused}");
        assert!(refused.to_string().contains("disk_reserve"), "{refused}");
        assert_eq!(
            checks.load(Ordering::SeqCst),
            4,
            "three checks of 4 MiB pass, and the fourth fails"
        );
        // An upload whose declared length does not fit is rejected before it is read.
        let mut whole = BodyStream::new(Full::from(vec![7; 13 << 20]));
        let (checks, room) = disk(12 << 20);
        let refused = spool_to_disk(&mut whole, dir.path(), room)
            .await
            .unwrap_err();
        assert!(matches!(refused, SnapshotError::NoRoom(_)), "{refused}");
        assert_eq!(checks.load(Ordering::SeqCst), 1);
        // Neither upload has left a file.
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);

        let (_, room) = disk(64 << 20);
        let file = spool_to_disk(&mut upload(12), dir.path(), room)
            .await
            .unwrap();
        assert_eq!(file.metadata().unwrap().len(), 12 << 20);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
