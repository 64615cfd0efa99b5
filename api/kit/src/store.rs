//! A mount's own data, as one request sees and changes them.
//!
//! Invariants
//! - Nothing here can name what lies outside the mount.
//! - A request's writes take effect together, and only if everything that it has read is as it was.

mod pages;

use std::{
    any::Any,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;
use serde::{Serialize, de::DeserializeOwned};
use zeroize::Zeroizing;

pub use super::handlers::{
    NamePath, delete_record, exists, list_records, read_record, read_record_or_default, warning,
    write_record,
};
use super::{
    Failure, Lease, Page, Secret, ZeroizingVec, page::LabelFn, password, record, response,
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::store::*;

/// See [`StoredRecord::VERSIONED`].
const FOLDER_VERSIONS: &str = "folder-version";

/// A value and which write it is from.
#[derive(Debug)]
pub struct StoredValue {
    /// As it was written.
    pub value: ZeroizingVec,
    /// Log index of the write.
    pub written_at: u64,
}

/// A parsed value that requests share.
pub type ParsedValue = Arc<dyn Any + Send + Sync>;
/// Parses what is stored, and says how many bytes of memory that takes; an error is the kind of entry that is malformed.
pub type ParseFn = fn(&[u8]) -> Result<(ParsedValue, usize), &'static str>;

/// The mount's data as they are. Paths are relative to the mount.
#[async_trait]
pub trait StorageView: Send + Sync {
    /// The value at `path`. `wrapped` must be what it was written with.
    async fn get(&self, path: &str, seal_wrap: bool) -> Result<Option<StoredValue>, Failure>;

    /// What `parse` makes of the value at `path`, which is not wrapped, and the log index of its write. It may have been parsed for
    /// an earlier request, so a path has one `parse` only. `is_fixed`: no client has chosen the path, so it is worth remembering if
    /// nothing is there.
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

    /// Names directly under `folder` (`""`: the top), sorted; a folder's ends with a slash.
    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure>;

    /// As [`StorageView::list`], for a request that has read the folder's version and is conditional on it.
    async fn list_versioned(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.list(folder).await
    }

    /// A page of [`StorageView::list`].
    async fn list_page(&self, folder: &str, page: &Page) -> Result<Vec<String>, Failure> {
        Ok(page.select(self.list(folder).await?))
    }

    /// A page of the sorted labels of the records in `folder`, which are not wrapped. Labels may have been read for an earlier request,
    /// so a folder has one `label` only.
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

    /// As [`StorageView::get`], for a value that the request is not conditional on.
    async fn glance(&self, path: &str, seal_wrap: bool) -> Result<Option<StoredValue>, Failure> {
        self.get(path, seal_wrap).await
    }

    /// The log index of the last write at `path`, which need not be decrypted for that.
    async fn written_at(&self, path: &str, seal_wrap: bool) -> Result<Option<u64>, Failure> {
        Ok(self
            .get(path, seal_wrap)
            .await?
            .map(|stored| stored.written_at))
    }

    /// How operators want passwords of this name to be: see [`password`].
    async fn password_policy(&self, name: &str) -> Result<Option<String>, Failure> {
        let _ = name;
        Ok(None)
    }

    /// The cluster's active [feature level](crate::feature).
    fn feature_level(&self) -> u32 {
        crate::feature::MIN_LEVEL
    }

    /// Whether an engine may keep the mount's secrets in memory for later requests.
    fn may_cache_secrets(&self) -> bool {
        true
    }

    /// Whether the data is an import that is not activated. No key may be rotated then: the source lacks the new version, and a discard
    /// destroys it.
    fn is_import_rehearsal(&self) -> bool {
        false
    }

    /// Commits what a request wants written before it ends, and that it is about to make something that it will give out with a lease.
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

    /// See [`Transaction::withdraw`].
    async fn withdraw(&self) -> Result<(), Failure> {
        Ok(())
    }
}

/// A change that a handler wants.
#[derive(Debug)]
pub struct StorageWrite {
    /// Where.
    pub path: String,
    /// `None` removes.
    pub value: Option<ZeroizingVec>,
    /// Whether the HSM wraps it, in a mount for which that was asked.
    pub wrapped: bool,
}

/// What a request has read, and wants to change.
#[derive(Debug, Default)]
pub struct ReadWriteSet {
    /// Paths, and the log index of their last write; `None`: nothing was there.
    pub reads: Vec<(String, Option<u64>)>,
    /// In order.
    pub writes: Vec<StorageWrite>,
}

/// A request's view of the mount's data.
pub struct Transaction<'a> {
    storage: &'a dyn StorageView,
    read_write_set: Mutex<ReadWriteSet>,
}

/// A type of value that is stored as JSON, and the folder that holds all of them: nothing else is ever written there.
pub trait StoredRecord: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// No slash at the end.
    const FOLDER: &'static str;
    /// Whether the HSM wraps it, in a mount for which that was asked.
    const WRAPPED: bool = false;
    /// Whether the folder has a version that every change rewrites, so that a listing is a condition of the request. For small folders
    /// whose content decides who gets in. A write that lists any other folder is executed on the leader.
    const VERSIONED: bool = false;
}

/// What a [`Transaction`] can store: whatever is [`StoredRecord`], and the rare type that is written so often that it has an encoding of its own.
pub trait Storable: Sized + Send + Sync + 'static {
    /// As [`StoredRecord::FOLDER`].
    const FOLDER: &'static str;
    /// As [`StoredRecord::WRAPPED`].
    const WRAPPED: bool;
    /// As [`StoredRecord::VERSIONED`].
    const VERSIONED: bool = false;

    /// What is stored of it.
    fn encode(&self) -> Result<ZeroizingVec, Failure>;

    /// `None`: `stored` is malformed, or has a field that this version does not know.
    fn decode(stored: &[u8]) -> Option<Self>;

    /// Bytes of memory that it takes, roughly, having been decoded from `stored_len` bytes.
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

/// A record that is listed by one of its fields, and stored under another name.
pub trait Labeled: Storable {
    /// That field. It must not be a secret: it stays in memory while clients page through the list.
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

    /// The row whose log index is the version of the folder.
    fn version_path(self) -> String {
        [FOLDER_VERSIONS, "/", self.name].concat()
    }
}

fn malformed(kind: &str) -> Failure {
    Failure::Internal(format!(
        "a stored value of kind `{kind}` is malformed, or was written by a newer version"
    ))
}

impl<'a> Transaction<'a> {
    /// For one request.
    #[must_use]
    pub fn new(storage: &'a dyn StorageView) -> Self {
        Self {
            storage,
            read_write_set: Mutex::default(),
        }
    }

    fn read_write_set(&self) -> MutexGuard<'_, ReadWriteSet> {
        self.read_write_set
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// What came together.
    #[must_use]
    pub fn finish(self) -> ReadWriteSet {
        self.read_write_set
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Commits what came together, if nothing that was read has changed. To be called by who is about to change something elsewhere,
    /// with a note of it among what is written: so a crash leaves a trace for who comes after. What follows is a transaction of its own,
    /// which finds that note when it is decided again. Only endpoints that run on the leader can.
    pub async fn commit_now(&self) -> Result<(), Failure> {
        let read_write_set = std::mem::take(&mut *self.read_write_set());
        self.storage.commit(read_write_set, None).await
    }

    /// The same for who is about to make something elsewhere that the answer gives out with this `lease`. If no such answer is committed
    /// within [`PENDING_LEASE_TIMEOUT`](super::lease::PENDING_LEASE_TIMEOUT), for whatever reason, it is revoked; so it must be made within
    /// [`EXTERNAL_CALL_TIMEOUT`](super::lease::EXTERNAL_CALL_TIMEOUT), and revoking what was never made must succeed. Once for a request.
    pub async fn commit_pending_lease(&self, lease: &Lease) -> Result<(), Failure> {
        let read_write_set = std::mem::take(&mut *self.read_write_set());
        self.storage.commit(read_write_set, Some(lease)).await
    }

    /// Deletes the [announced](Transaction::commit_pending_lease) lease without revoking it. For a request that knows that it has created nothing:
    /// the revocation could hit something else of the same name.
    pub async fn discard_pending_lease(&self) -> Result<(), Failure> {
        self.storage.withdraw().await
    }

    /// The cluster's active [feature level](crate::feature): nothing may be written that needs a higher one.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.storage.feature_level()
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

    /// A new password: by the policy of this name, or (`""`) Vault's usual 20 letters, digits and dashes.
    pub async fn generate_password(&self, policy: &str) -> Result<Secret, Failure> {
        if policy.is_empty() {
            return password::generate(password::DEFAULT_POLICY);
        }
        let text = self.storage.password_policy(policy).await?;
        let text = text.ok_or_else(|| Failure::bad_request("no password policy found"))?;
        password::generate_on_cpu_pool(&text).await
    }

    /// What the request has written at `path`, `Some(None)` if it has removed it.
    fn pending_write(&self, path: &str) -> Option<Option<ZeroizingVec>> {
        let read_write_set = self.read_write_set();
        let last = read_write_set
            .writes
            .iter()
            .rev()
            .find(|write| write.path == path);
        last.map(|write| write.value.clone())
    }

    /// The bytes at `path`.
    pub async fn read(&self, path: &str, seal_wrap: bool) -> Result<Option<ZeroizingVec>, Failure> {
        if let Some(pending) = self.pending_write(path) {
            return Ok(pending);
        }
        let stored = self.storage.get(path, seal_wrap).await?;
        let mod_index = stored.as_ref().map(|stored| stored.written_at);
        self.read_write_set()
            .reads
            .push((path.to_owned(), mod_index));
        Ok(stored.map(|stored| stored.value))
    }

    /// The bytes at `path` as they are stored now, without the request resting on them: for going through many.
    pub async fn read_untracked(
        &self,
        path: &str,
        seal_wrap: bool,
    ) -> Result<Option<ZeroizingVec>, Failure> {
        let stored = self.storage.glance(path, seal_wrap).await?;
        Ok(stored.map(|stored| stored.value))
    }

    /// Whether there is a value at `path`.
    pub async fn exists(&self, path: &str, seal_wrap: bool) -> Result<bool, Failure> {
        if let Some(pending) = self.pending_write(path) {
            return Ok(pending.is_some());
        }
        let mod_index = self.storage.written_at(path, seal_wrap).await?;
        self.read_write_set()
            .reads
            .push((path.to_owned(), mod_index));
        Ok(mod_index.is_some())
    }

    /// Writes at `path`; `None` removes.
    pub fn write(&self, path: String, value: Option<ZeroizingVec>, seal_wrap: bool) {
        self.read_write_set().writes.push(StorageWrite {
            path,
            value,
            wrapped: seal_wrap,
        });
    }

    /// Names directly under `folder` (`""`: the top), sorted; a folder's ends with a slash. What this request has written does not show.
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.storage.list(folder.trim_matches('/')).await
    }

    /// A page of [`Transaction::list`]. After the first page of a folder, its cost does not depend on the folder's size.
    pub async fn list_page(&self, folder: &str, page: &Page) -> Result<Vec<String>, Failure> {
        self.storage.list_page(folder.trim_matches('/'), page).await
    }

    /// The `T` of this name, or (`""`) the only one.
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

    /// As [`Transaction::get`], for what is read far more often than written and holds no secret: it stays in memory, parsed, until it is
    /// written again.
    pub async fn get_cached<T: Storable>(&self, name: &str) -> Result<Option<Arc<T>>, Failure> {
        const { assert!(!T::WRAPPED, "a secret must not stay in memory") };
        let path = RecordFolder::for_type::<T>().record_path(name);
        let parse: ParseFn = |stored| {
            let value = T::decode(stored).ok_or(T::FOLDER)?;
            let memory_bytes = value.memory(stored.len());
            Ok((Arc::new(value), memory_bytes))
        };
        let record = match self.pending_write(&path) {
            Some(pending) => pending.map(|stored| parse(&stored).ok().map(|(parsed, _)| parsed)),
            None => {
                let record = self.storage.parsed(&path, parse, name.is_empty()).await?;
                let (record, mod_index) = record.unzip();
                self.read_write_set().reads.push((path, mod_index));
                record.map(Some)
            }
        };
        let downcast = |record: Option<ParsedValue>| record?.downcast().ok();
        let record = record.map(|record| downcast(record).ok_or_else(|| malformed(T::FOLDER)));
        record.transpose()
    }

    /// Whether there is a `T` of this name.
    pub async fn contains<T: Storable>(&self, name: &str) -> Result<bool, Failure> {
        self.exists(&RecordFolder::for_type::<T>().record_path(name), T::WRAPPED)
            .await
    }

    /// As [`Transaction::get`]; 404 if there is none.
    pub async fn get_or_not_found<T: Storable>(&self, name: &str) -> Result<T, Failure> {
        self.get(name).await?.ok_or(Failure::NotFound)
    }

    /// Stores a `T`.
    pub fn put<T: Storable>(&self, name: &str, value: &T) -> Result<(), Failure> {
        self.write_in_folder(RecordFolder::for_type::<T>(), name, Some(value.encode()?));
        Ok(())
    }

    /// Removes a `T`, if there is one.
    pub fn remove<T: Storable>(&self, name: &str) {
        self.write_in_folder(RecordFolder::for_type::<T>(), name, None);
    }

    fn write_in_folder(&self, folder: RecordFolder, name: &str, value: Option<ZeroizingVec>) {
        self.write(folder.record_path(name), value, folder.is_seal_wrapped);
        if folder.is_versioned {
            self.write(folder.version_path(), Some(empty_value()), false);
        }
    }

    /// Names of `T`s in a folder below their own, or (`""`) in that.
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
        // First the version: a change between the two then fails the command.
        self.exists(&folder.version_path(), false).await?;
        self.storage.list_versioned(&path).await
    }

    /// A page of the sorted labels of all `T`s.
    pub async fn labels_page<T: Labeled>(&self, page: &Page) -> Result<Vec<String>, Failure> {
        const { assert!(!T::WRAPPED, "a secret must not stay in memory") };
        let label: LabelFn = |stored| T::decode(stored).map(T::label).ok_or(T::FOLDER);
        self.storage.labels_page(T::FOLDER, page, label).await
    }
}

impl StorageWrite {
    /// A removal of what may be there.
    #[must_use]
    pub fn removal(path: String) -> Self {
        Self {
            path,
            value: None,
            wrapped: false,
        }
    }
}

/// An empty value: its name is what it says.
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

    fn shared(store: &Transaction<'_>) -> Result<Option<u8>, Failure> {
        let record = store.get_cached::<Count>("a").now_or_never().unwrap();
        Ok(record?.map(|count| count.0))
    }

    #[test]
    fn a_request_rests_on_a_shared_value_and_sees_its_own_changes_of_it() {
        let rows = MemoryStorageView::default();
        let [first, second] = [(); 2].map(|()| Transaction::new(&rows));
        assert_eq!([shared(&first), shared(&second)], [Ok(None), Ok(None)]);
        first.remove::<Count>("a");
        assert_eq!(shared(&first), Ok(None));
        first.write("counts/a".to_owned(), Some(empty_value()), false);
        assert_eq!(shared(&first), Err(malformed("counts")));
        first.put("a", &Count(1)).unwrap();
        assert_eq!(shared(&first), Ok(Some(1)));
        second.put("a", &Count(2)).unwrap();
        assert!(rows.commit(first.finish()));
        assert!(!rows.commit(second.finish()));
        assert_eq!(shared(&Transaction::new(&rows)), Ok(Some(1)));
    }
}
