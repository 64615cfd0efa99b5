//! A request's transactional access to the storage of its mount.
//!
//! Invariants
//! - No path can refer to data outside the mount.
//! - A transaction's writes are committed atomically, and only if no value in its read set has
//!   changed. A request is one transaction, unless it calls [`Transaction::commit_now`] or
//!   [`Transaction::commit_provisional_lease`].
//! - Untracked reads are not in the read set, and neither are listings, except for whole listings
//!   of a [versioned](StoredRecord::VERSIONED) folder.

mod pages;

use std::{any::Any, sync::Arc};

use async_trait::async_trait;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use zeroize::Zeroizing;

pub use super::handlers::{
    NamePath, delete_record, exists, list_records, read_record, read_record_or_default, warning,
    write_record,
};
use super::{
    Failure, Lease, Page, Secret, ZeroizingVec, page::LabelFn, password, plugin::DatabasePlugins,
    record, response,
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::store::*;

/// The folder that holds the version of each versioned folder: see [`StoredRecord::VERSIONED`].
const FOLDER_VERSION_FOLDER: &str = "folder-version";

/// A stored value and its version.
#[derive(Debug)]
pub struct StoredValue {
    /// The plaintext.
    pub value: ZeroizingVec,
    /// The value's `mod_index`: the log index of its last write.
    pub written_at: u64,
}

/// A parsed value that requests share through a cache.
pub type ParsedValue = Arc<dyn Any + Send + Sync>;
/// Parses a stored value, and returns it with its size in memory in bytes. The error names the kind
/// of entry that is malformed.
pub type ParseFn = fn(&[u8]) -> Result<(ParsedValue, usize), &'static str>;

/// What a [rotation](Transaction::report_rotation) has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rotated {
    /// A key that the mount holds.
    Key,
    /// A credential in another system, of this kind, such as `root`.
    Credential(&'static str),
}

/// The committed data of a mount, on which a [`Transaction`] is built. Paths are relative to the
/// mount.
#[async_trait]
pub trait StorageView: Send + Sync {
    /// Reads the value at `path`. `seal_wrap` says whether the engine marks the value for seal
    /// wrap, and must be the same as when it was written.
    ///
    /// If it is set and the mount has always had seal wrap, the core rejects a value that lacks
    /// that layer. Otherwise it accepts the value with or without seal wrap.
    async fn get(&self, path: &str, seal_wrap: bool) -> Result<Option<StoredValue>, Failure>;

    /// Returns the parsed value at `path`, which must not be seal-wrapped, and its `mod_index`.
    ///
    /// The result may be cached from an earlier request, so a path must always be read with the
    /// same `parse`. `is_fixed_path` means that no client has chosen the path, so the absence of a
    /// value is worth caching too.
    async fn parsed(
        &self,
        path: &str,
        parse: ParseFn,
        is_fixed_path: bool,
    ) -> Result<Option<(ParsedValue, u64)>, Failure> {
        let _ = is_fixed_path;
        let Some(stored) = self.get(path, false).await? else {
            return Ok(None);
        };
        let (parsed, _) = parse(&stored.value).map_err(malformed)?;
        Ok(Some((parsed, stored.written_at)))
    }

    /// Lists the names directly under `folder` (`""` is the mount's root), sorted. A subfolder's
    /// name ends with a slash.
    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure>;

    /// Like [`StorageView::list`], for a request that has the folder's version in its read set.
    async fn list_versioned(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.list(folder).await
    }

    /// A page of [`StorageView::list`].
    async fn list_page(&self, folder: &str, page: &Page) -> Result<Vec<String>, Failure> {
        Ok(page.select(self.list(folder).await?))
    }

    /// A page of the sorted [labels](Labeled) of the records in `folder`, which must not be
    /// seal-wrapped. Labels may be cached from an earlier request, so a folder must always be read
    /// with the same `label`.
    async fn labels_page(
        &self,
        folder: &str,
        page: &Page,
        label: LabelFn,
    ) -> Result<Vec<String>, Failure> {
        let mut labels = Vec::new();
        for name in self.list(folder).await? {
            if let Some(stored) = self.glance(&format!("{folder}/{name}"), false).await? {
                labels.push(label(&stored.value).map_err(malformed)?);
            }
        }
        Ok(page.select_unsorted(labels))
    }

    /// An untracked read: like [`StorageView::get`], for a value that is not a precondition of the
    /// request's commit.
    async fn glance(&self, path: &str, seal_wrap: bool) -> Result<Option<StoredValue>, Failure> {
        self.get(path, seal_wrap).await
    }

    /// Returns the `mod_index` of the value at `path`. An implementation need not decrypt the
    /// value.
    async fn written_at(&self, path: &str, seal_wrap: bool) -> Result<Option<u64>, Failure> {
        Ok(self
            .get(path, seal_wrap)
            .await?
            .map(|stored| stored.written_at))
    }

    /// Returns the text of the named password policy: see [`password`].
    async fn password_policy(&self, name: &str) -> Result<Option<String>, Failure> {
        let _ = name;
        Ok(None)
    }

    /// The external database plugins, or `None` in a program that runs no plugins.
    fn database_plugins(&self) -> Option<Arc<dyn DatabasePlugins>> {
        None
    }

    /// The cluster's active [feature level](crate::feature).
    fn feature_level(&self) -> u32 {
        crate::feature::MIN_LEVEL
    }

    /// Identifies the history of the data. It changes with each event that can lose committed
    /// writes: a restore, a quorum recovery or a DR promotion.
    fn timeline(&self) -> String {
        String::new()
    }

    /// Whether an engine may keep the mount's secrets in memory for later requests. False for a
    /// mount with direct seal wrap whose cache of decrypted values is disabled.
    fn may_cache_secrets(&self) -> bool {
        true
    }

    /// Whether an import (a "rehearsal") or a paused restore is not yet activated, so that the
    /// cluster that the data came from may still be in use. No key may be rotated then: that
    /// cluster would lack the new key version, and discarding the import would destroy the only
    /// copy of it.
    fn is_import_rehearsal(&self) -> bool {
        false
    }

    /// Why another DR site might have to serve without what is written now. While there is such a
    /// reason, an automatic rotation that cannot be undone must wait.
    ///
    /// It may ask the leader, so call it only when a rotation is due.
    async fn rotation_hold(&self) -> Option<String> {
        None
    }

    /// See [`Transaction::report_rotation`].
    fn report_rotation(&self, rotated: Rotated, name: &str) {
        let _ = (rotated, name);
    }

    /// Whether the value that this request has read from `path` has a change that no DR secondary has
    /// confirmed yet. A write of the value waits for that, and is refused without the secondary.
    fn has_unconfirmed_change(&self, path: &str) -> bool {
        let _ = path;
        false
    }

    /// Commits `read_write_set` before the request completes, together with a provisional `lease`
    /// if one is given: see [`Transaction::commit_now`] and
    /// [`Transaction::commit_provisional_lease`].
    async fn commit(
        &self,
        read_write_set: ReadWriteSet,
        lease: Option<&Lease>,
    ) -> Result<(), Failure> {
        let _ = (read_write_set, lease);
        Err(Failure::Internal(
            "this transaction cannot be committed before the request completes".to_owned(),
        ))
    }

    /// See [`Transaction::commit_without_secondary`].
    async fn commit_without_secondary(&self, read_write_set: ReadWriteSet) -> Result<(), Failure> {
        self.commit(read_write_set, None).await
    }

    /// Deletes the request's provisional lease without revoking its credential: see
    /// [`Transaction::discard_provisional_lease`].
    async fn withdraw(&self) -> Result<(), Failure> {
        Ok(())
    }
}

/// A buffered write or deletion.
#[derive(Debug)]
pub struct StorageWrite {
    /// The path, relative to the mount.
    pub path: String,
    /// The new value, or `None` to delete it.
    pub value: Option<ZeroizingVec>,
    /// Whether the value is seal-wrapped, if the mount has seal wrap enabled. Unrelated to response
    /// wrapping.
    pub wrapped: bool,
}

/// The reads and the buffered writes of a transaction.
#[derive(Debug, Default)]
pub struct ReadWriteSet {
    /// The preconditions of the commit: each path that was read with its `mod_index`, or `None` if
    /// it had no value.
    pub reads: Vec<(String, Option<u64>)>,
    /// The writes, in the order in which they were made.
    pub writes: Vec<StorageWrite>,
}

/// A request's transaction on the mount's storage. It records reads and buffers writes.
pub struct Transaction<'a> {
    storage: &'a dyn StorageView,
    read_write_set: Mutex<ReadWriteSet>,
}

/// A record type that is stored as JSON in a folder of its own. Nothing else may be written to that
/// folder.
pub trait StoredRecord: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The folder's path, without a trailing slash.
    const FOLDER: &'static str;
    /// Whether the records are seal-wrapped, if the mount has seal wrap enabled. Unrelated to
    /// response wrapping.
    const WRAPPED: bool = false;
    /// Whether the folder has a version that every change rewrites, so that a listing can be a
    /// precondition of the commit. Use it for small folders whose content decides who may log in. A
    /// write request that lists an unversioned folder is executed on the leader.
    const VERSIONED: bool = false;
}

/// A type that a [`Transaction`] can store: every [`StoredRecord`], and the few types that are
/// written so often that they have their own encoding.
pub trait Storable: Sized + Send + Sync + 'static {
    /// See [`StoredRecord::FOLDER`].
    const FOLDER: &'static str;
    /// See [`StoredRecord::WRAPPED`].
    const WRAPPED: bool;
    /// See [`StoredRecord::VERSIONED`].
    const VERSIONED: bool = false;

    /// Encodes the value for storage.
    fn encode(&self) -> Result<ZeroizingVec, Failure>;

    /// Decodes a stored value. Returns `None` if it is malformed, or has a field that this version
    /// does not know.
    fn decode(stored: &[u8]) -> Option<Self>;

    /// Estimates the bytes of memory that the value occupies, given that it was decoded from
    /// `stored_len` bytes.
    fn memory(&self, stored_len: usize) -> usize;
}

impl<T: StoredRecord> Storable for T {
    const FOLDER: &'static str = T::FOLDER;
    const WRAPPED: bool = T::WRAPPED;
    const VERSIONED: bool = T::VERSIONED;

    fn encode(&self) -> Result<ZeroizingVec, Failure> {
        response::to_json_bytes(self)
    }

    fn decode(stored: &[u8]) -> Option<Self> {
        record::decode(stored).ok()
    }

    fn memory(&self, stored_len: usize) -> usize {
        3 * stored_len
    }
}

/// A record that is listed by one of its fields, its *label*, and stored under another name. For
/// example, an entity is stored under its ID and listed by its name.
pub trait Labeled: Storable {
    /// Returns the field by which the record is listed. It must not be a secret, because it stays
    /// in memory while clients page through the list.
    fn label(self) -> String;
}

/// The constants of a [`Storable`] as a value: code that needs only these is compiled once.
#[derive(Clone, Copy)]
struct RecordFolder {
    name: &'static str,
    is_seal_wrapped: bool,
    is_versioned: bool,
}

impl RecordFolder {
    const fn for_type<T: Storable>() -> Self {
        Self {
            name: T::FOLDER,
            is_seal_wrapped: T::WRAPPED,
            is_versioned: T::VERSIONED,
        }
    }

    fn record_path(self, name: &str) -> String {
        if name.is_empty() {
            return self.name.to_owned();
        }
        [self.name, "/", name].concat()
    }

    /// The path of the entry whose `mod_index` is the folder's version.
    fn version_path(self) -> String {
        [FOLDER_VERSION_FOLDER, "/", self.name].concat()
    }
}

fn malformed(kind: &str) -> Failure {
    Failure::Internal(format!(
        "a stored value of kind `{kind}` is malformed, or was written by a newer version"
    ))
}

impl<'a> Transaction<'a> {
    /// Starts an empty transaction.
    #[must_use]
    pub fn new(storage: &'a dyn StorageView) -> Self {
        Self {
            storage,
            read_write_set: Mutex::default(),
        }
    }

    /// Starts another, empty transaction on the same storage, for work that must succeed or fail
    /// independently of this one. Only [`Transaction::commit_now`] commits its writes.
    #[must_use]
    pub fn independent(&self) -> Self {
        Self::new(self.storage)
    }

    /// Ends the transaction, and returns its reads and writes for the caller to commit.
    #[must_use]
    pub fn finish(self) -> ReadWriteSet {
        self.read_write_set.into_inner()
    }

    /// Commits the writes so far, provided that nothing that was read has changed. On a follower it
    /// fails with [`Failure::NotLeader`], and the request is executed again on the leader.
    ///
    /// Call it before changing an external system, with a record of the planned change among the
    /// writes, so that the engine can recover after a crash. The rest of the request is a new
    /// transaction, and the handler finds that record if it is retried.
    pub async fn commit_now(&self) -> Result<(), Failure> {
        let read_write_set = std::mem::take(&mut *self.read_write_set.lock());
        self.storage.commit(read_write_set, None).await
    }

    /// Like [`Transaction::commit_now`], but it needs no DR secondary, even in a mount with
    /// `dr_synchronous`. Use it only to record what an external system has already done, and only if
    /// a promoted secondary can recover without that record.
    pub async fn commit_without_secondary(&self) -> Result<(), Failure> {
        let read_write_set = std::mem::take(&mut *self.read_write_set.lock());
        self.storage.commit_without_secondary(read_write_set).await
    }

    /// Like [`Transaction::commit_now`], and also commits `lease` as a provisional lease: one whose
    /// credential may not exist yet. Call it at most once per request, before creating the
    /// credential in an external system.
    ///
    /// Unless a response with this lease is committed within
    /// [`PROVISIONAL_LEASE_TIMEOUT`](super::lease::PROVISIONAL_LEASE_TIMEOUT), the lease is
    /// revoked. The credential must therefore be created within
    /// [`EXTERNAL_CALL_TIMEOUT`](super::lease::EXTERNAL_CALL_TIMEOUT), and revoking a credential
    /// that was never created must succeed.
    pub async fn commit_provisional_lease(&self, lease: &Lease) -> Result<(), Failure> {
        let read_write_set = std::mem::take(&mut *self.read_write_set.lock());
        self.storage.commit(read_write_set, Some(lease)).await
    }

    /// Deletes the [provisional lease](Transaction::commit_provisional_lease) without revoking its
    /// credential. Call it when the request knows that it has created nothing, because the
    /// revocation could hit another object of the same name.
    pub async fn discard_provisional_lease(&self) -> Result<(), Failure> {
        self.storage.withdraw().await
    }

    /// The cluster's active [feature level](crate::feature): nothing may be written that needs a
    /// higher one.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.storage.feature_level()
    }

    /// See [`StorageView::database_plugins`].
    #[must_use]
    pub fn database_plugins(&self) -> Option<Arc<dyn DatabasePlugins>> {
        self.storage.database_plugins()
    }

    /// See [`StorageView::timeline`].
    #[must_use]
    pub fn timeline(&self) -> String {
        self.storage.timeline()
    }

    /// See [`StorageView::may_cache_secrets`].
    #[must_use]
    pub fn may_cache_secrets(&self) -> bool {
        self.storage.may_cache_secrets()
    }

    /// See [`StorageView::is_import_rehearsal`].
    #[must_use]
    pub fn is_import_rehearsal(&self) -> bool {
        self.storage.is_import_rehearsal()
    }

    /// See [`StorageView::rotation_hold`].
    pub async fn rotation_hold(&self) -> Option<String> {
        self.storage.rotation_hold().await
    }

    /// Reports a rotation to the audit devices that take system records, provided that the next
    /// commit succeeds. [Independent](Transaction::independent) transactions that run concurrently
    /// must call it directly before their commit.
    pub fn report_rotation(&self, rotated: Rotated, name: &str) {
        self.storage.report_rotation(rotated, name);
    }

    /// See [`StorageView::has_unconfirmed_change`].
    #[must_use]
    pub fn has_unconfirmed_change(&self, path: &str) -> bool {
        self.storage.has_unconfirmed_change(path)
    }

    /// Generates a password from the named policy. If `policy` is empty, it uses Vault's default of
    /// 20 letters, digits and dashes.
    pub async fn generate_password(&self, policy: &str) -> Result<Secret, Failure> {
        if policy.is_empty() {
            return password::generate(password::DEFAULT_POLICY);
        }
        let text = self.storage.password_policy(policy).await?;
        let text = text.ok_or_else(|| Failure::bad_request("no password policy found"))?;
        password::generate_on_cpu_pool(&text).await
    }

    /// Returns this transaction's last write to `path`, which is `Some(None)` for a deletion.
    fn buffered_write(&self, path: &str) -> Option<Option<ZeroizingVec>> {
        let read_write_set = self.read_write_set.lock();
        let last = read_write_set
            .writes
            .iter()
            .rev()
            .find(|write| write.path == path);
        last.map(|write| write.value.clone())
    }

    /// Reads the value at `path` and adds it to the read set. The transaction's own writes are
    /// visible.
    pub async fn read(&self, path: &str, seal_wrap: bool) -> Result<Option<ZeroizingVec>, Failure> {
        if let Some(buffered) = self.buffered_write(path) {
            return Ok(buffered);
        }
        let stored = self.storage.get(path, seal_wrap).await?;
        let mod_index = stored.as_ref().map(|stored| stored.written_at);
        self.read_write_set
            .lock()
            .reads
            .push((path.to_owned(), mod_index));
        Ok(stored.map(|stored| stored.value))
    }

    /// Reads the committed value at `path` without adding it to the read set. Use it to scan many
    /// values.
    pub async fn read_untracked(
        &self,
        path: &str,
        seal_wrap: bool,
    ) -> Result<Option<ZeroizingVec>, Failure> {
        let stored = self.storage.glance(path, seal_wrap).await?;
        Ok(stored.map(|stored| stored.value))
    }

    /// Whether there is a value at `path`. Adds the path to the read set, like
    /// [`Transaction::read`].
    pub async fn exists(&self, path: &str, seal_wrap: bool) -> Result<bool, Failure> {
        if let Some(buffered) = self.buffered_write(path) {
            return Ok(buffered.is_some());
        }
        let mod_index = self.storage.written_at(path, seal_wrap).await?;
        self.read_write_set
            .lock()
            .reads
            .push((path.to_owned(), mod_index));
        Ok(mod_index.is_some())
    }

    /// Buffers a write to `path`. A `value` of `None` deletes it.
    pub fn write(&self, path: String, value: Option<ZeroizingVec>, seal_wrap: bool) {
        self.read_write_set.lock().writes.push(StorageWrite {
            path,
            value,
            wrapped: seal_wrap,
        });
    }

    /// Lists the names directly under `folder` (`""` is the mount's root), sorted. A subfolder's
    /// name ends with a slash. The transaction's own writes are not visible.
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.storage.list(folder.trim_matches('/')).await
    }

    /// A page of [`Transaction::list`]. After the first page of a folder, its cost does not depend
    /// on the folder's size.
    pub async fn list_page(&self, folder: &str, page: &Page) -> Result<Vec<String>, Failure> {
        self.storage.list_page(folder.trim_matches('/'), page).await
    }

    /// Reads the named record. An empty `name` refers to the singleton of the type.
    pub async fn get<T: Storable>(&self, name: &str) -> Result<Option<T>, Failure> {
        match self
            .read_in_folder(RecordFolder::for_type::<T>(), name)
            .await
        {
            Ok(Some(stored)) => match T::decode(&stored) {
                Some(value) => Ok(Some(value)),
                None => Err(malformed(T::FOLDER)),
            },
            Ok(None) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    async fn read_in_folder(
        &self,
        folder: RecordFolder,
        name: &str,
    ) -> Result<Option<ZeroizingVec>, Failure> {
        self.read(&folder.record_path(name), folder.is_seal_wrapped)
            .await
    }

    /// Like [`Transaction::get`], for a record that is read far more often than written and holds
    /// no secret. The parsed record is cached until it is written again.
    pub async fn get_cached<T: Storable>(&self, name: &str) -> Result<Option<Arc<T>>, Failure> {
        const { assert!(!T::WRAPPED, "a seal-wrapped record must not be cached") };
        let path = RecordFolder::for_type::<T>().record_path(name);
        let parse: ParseFn = |stored| {
            let value = T::decode(stored).ok_or(T::FOLDER)?;
            let memory_bytes = value.memory(stored.len());
            Ok((Arc::new(value), memory_bytes))
        };

        // The outer `Option` is whether the record exists, and the inner one whether it is valid.
        let record = match self.buffered_write(&path) {
            Some(buffered) => buffered.map(|stored| parse(&stored).ok().map(|(parsed, _)| parsed)),
            None => {
                let cached = self.storage.parsed(&path, parse, name.is_empty()).await?;
                let (parsed, mod_index) = cached.unzip();
                self.read_write_set.lock().reads.push((path, mod_index));
                parsed.map(Some)
            }
        };

        let downcast = |parsed: Option<ParsedValue>| parsed?.downcast().ok();
        record
            .map(|parsed| downcast(parsed).ok_or_else(|| malformed(T::FOLDER)))
            .transpose()
    }

    /// Whether the named record exists.
    pub async fn contains<T: Storable>(&self, name: &str) -> Result<bool, Failure> {
        self.exists(&RecordFolder::for_type::<T>().record_path(name), T::WRAPPED)
            .await
    }

    /// Like [`Transaction::get`], but returns 404 if the record does not exist.
    pub async fn get_or_not_found<T: Storable>(&self, name: &str) -> Result<T, Failure> {
        self.get(name).await?.ok_or(Failure::NotFound)
    }

    /// Buffers a write of the named record.
    pub fn put<T: Storable>(&self, name: &str, value: &T) -> Result<(), Failure> {
        self.write_in_folder(RecordFolder::for_type::<T>(), name, Some(value.encode()?));
        Ok(())
    }

    /// Buffers the deletion of the named record, which need not exist.
    pub fn remove<T: Storable>(&self, name: &str) {
        self.write_in_folder(RecordFolder::for_type::<T>(), name, None);
    }

    fn write_in_folder(&self, folder: RecordFolder, name: &str, value: Option<ZeroizingVec>) {
        self.write(folder.record_path(name), value, folder.is_seal_wrapped);
        if folder.is_versioned {
            self.write(folder.version_path(), Some(empty_value()), false);
        }
    }

    /// Lists the names in `folder`, which is relative to the type's own folder and may be empty.
    pub async fn names<T: Storable>(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.names_in_folder(RecordFolder::for_type::<T>(), folder, None)
            .await
    }

    /// A page of [`Transaction::names`].
    pub async fn names_page<T: Storable>(
        &self,
        folder: &str,
        page: &Page,
    ) -> Result<Vec<String>, Failure> {
        self.names_in_folder(RecordFolder::for_type::<T>(), folder, Some(page))
            .await
    }

    async fn names_in_folder(
        &self,
        folder: RecordFolder,
        subfolder: &str,
        page: Option<&Page>,
    ) -> Result<Vec<String>, Failure> {
        let path = folder.record_path(subfolder.trim_matches('/'));
        if let Some(page) = page.filter(|page| !page.is_unbounded()) {
            return self.list_page(&path, page).await;
        }
        if !folder.is_versioned {
            return self.list(&path).await;
        }
        // Read the version first, so that a change between the two reads fails the commit.
        self.exists(&folder.version_path(), false).await?;
        self.storage.list_versioned(&path).await
    }

    /// A page of the sorted [labels](Labeled) of all `T`s.
    pub async fn labels_page<T: Labeled>(&self, page: &Page) -> Result<Vec<String>, Failure> {
        const { assert!(!T::WRAPPED, "a seal-wrapped record must not be cached") };
        let label: LabelFn = |stored| T::decode(stored).map(T::label).ok_or(T::FOLDER);
        self.storage.labels_page(T::FOLDER, page, label).await
    }
}

impl StorageWrite {
    /// Creates a deletion of `path`, which need not exist.
    #[must_use]
    pub fn removal(path: String) -> Self {
        Self {
            path,
            value: None,
            wrapped: false,
        }
    }
}

/// An empty value, for entries whose path carries all the information.
#[must_use]
pub fn empty_value() -> ZeroizingVec {
    Zeroizing::new(Vec::new())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use serde::Deserialize;

    use super::*;
    use crate::testing::MemoryStorageView;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Count(u8);

    impl StoredRecord for Count {
        const FOLDER: &str = "counts";
    }

    fn read_cached(store: &Transaction<'_>) -> Result<Option<u8>, Failure> {
        let record = store.get_cached::<Count>("a").now_or_never().unwrap();
        Ok(record?.map(|count| count.0))
    }

    #[test]
    fn a_cached_read_is_a_precondition_and_sees_the_transactions_own_writes() {
        let storage = MemoryStorageView::default();
        let [first, second] = [(); 2].map(|()| Transaction::new(&storage));
        assert_eq!(
            [read_cached(&first), read_cached(&second)],
            [Ok(None), Ok(None)]
        );
        first.remove::<Count>("a");
        assert_eq!(read_cached(&first), Ok(None));
        first.write("counts/a".to_owned(), Some(empty_value()), false);
        assert_eq!(read_cached(&first), Err(malformed("counts")));
        first.put("a", &Count(1)).unwrap();
        assert_eq!(read_cached(&first), Ok(Some(1)));
        second.put("a", &Count(2)).unwrap();
        assert!(storage.commit(first.finish()));
        assert!(!storage.commit(second.finish()));
        assert_eq!(read_cached(&Transaction::new(&storage)), Ok(Some(1)));
    }
}
