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

pub use super::handlers::{Name, change, exists, names, remove, show, show_or_default, warning};
use super::{Failure, Lease, Page, Secret, Text, answer, page::Label, password, record};

/// See [`Kept::VERSIONED`].
const FOLDER_VERSIONS: &str = "folder-version";

/// A value and which write it is from.
#[derive(Debug)]
pub struct Stored {
    /// As it was written.
    pub value: Text,
    /// Log index of the write.
    pub written_at: u64,
}

/// A parsed value that requests share.
pub type Parsed = Arc<dyn Any + Send + Sync>;
/// Parses what is stored, and says how many bytes of memory that takes; an error is the kind of entry that is malformed.
pub type Parse = fn(&[u8]) -> Result<(Parsed, usize), &'static str>;

/// The mount's data as they are. Paths are relative to the mount.
#[async_trait]
pub trait Rows: Send + Sync {
    /// The value at `path`. `wrapped` must be what it was written with.
    async fn get(&self, path: &str, wrapped: bool) -> Result<Option<Stored>, Failure>;

    /// What `parse` makes of the value at `path`, which is not wrapped, and the log index of its write. It may have been parsed for
    /// an earlier request, so a path has one `parse` only. `is_fixed`: no client has chosen the path, so it is worth remembering if
    /// nothing is there.
    async fn parsed(
        &self,
        path: &str,
        parse: Parse,
        is_fixed: bool,
    ) -> Result<Option<(Parsed, u64)>, Failure> {
        let _ = is_fixed;
        let Some(stored) = self.get(path, false).await? else {
            return Ok(None);
        };
        let (parsed, _) = parse(&stored.value).map_err(malformed)?;
        Ok(Some((parsed, stored.written_at)))
    }

    /// Names directly under `folder` (`""`: the top), sorted; a folder's ends with a slash.
    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure>;

    /// As [`Rows::list`], for a request that has read the folder's version and is conditional on it.
    async fn list_versioned(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.list(folder).await
    }

    /// A page of [`Rows::list`].
    async fn list_page(&self, folder: &str, page: &Page) -> Result<Vec<String>, Failure> {
        Ok(page.of(self.list(folder).await?))
    }

    /// A page of the sorted labels of the records in `folder`, which are not wrapped. Labels may have been read for an earlier request,
    /// so a folder has one `label` only.
    async fn labels_page(
        &self,
        folder: &str,
        page: &Page,
        label: Label,
    ) -> Result<Vec<String>, Failure> {
        let mut labels = Vec::new();
        for name in self.list(folder).await? {
            if let Some(stored) = self.glance(&format!("{folder}/{name}"), false).await? {
                labels.push(label(&stored.value).map_err(malformed)?);
            }
        }
        Ok(page.of_unsorted(labels))
    }

    /// As [`Rows::get`], for a value that the request is not conditional on.
    async fn glance(&self, path: &str, wrapped: bool) -> Result<Option<Stored>, Failure> {
        self.get(path, wrapped).await
    }

    /// The log index of the last write at `path`, which need not be decrypted for that.
    async fn written_at(&self, path: &str, wrapped: bool) -> Result<Option<u64>, Failure> {
        Ok(self.get(path, wrapped).await?.map(|it| it.written_at))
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
    fn is_rehearsal(&self) -> bool {
        false
    }

    /// Commits what a request wants written before it ends, and that it is about to make something that it will give out with a lease.
    async fn commit(&self, gathered: Gathered, lease: Option<&Lease>) -> Result<(), Failure> {
        let _ = (gathered, lease);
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
pub struct Write {
    /// Where.
    pub path: String,
    /// `None` removes.
    pub value: Option<Text>,
    /// Whether the HSM wraps it, in a mount for which that was asked.
    pub wrapped: bool,
}

/// What a request has read, and wants to change.
#[derive(Debug, Default)]
pub struct Gathered {
    /// Paths, and the log index of their last write; `None`: nothing was there.
    pub reads: Vec<(String, Option<u64>)>,
    /// In order.
    pub writes: Vec<Write>,
}

/// A request's view of the mount's data.
pub struct Transaction<'a> {
    rows: &'a dyn Rows,
    gathered: Mutex<Gathered>,
}

/// A type of value that is stored as JSON, and the folder that holds all of them: nothing else is ever written there.
pub trait Kept: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// No slash at the end.
    const FOLDER: &'static str;
    /// Whether the HSM wraps it, in a mount for which that was asked.
    const WRAPPED: bool = false;
    /// Whether the folder has a version that every change rewrites, so that a listing is a condition of the request. For small folders
    /// whose content decides who gets in. A write that lists any other folder is executed on the leader.
    const VERSIONED: bool = false;
}

/// What a [`Transaction`] can store: whatever is [`Kept`], and the rare type that is written so often that it has an encoding of its own.
pub trait Storable: Sized + Send + Sync + 'static {
    /// As [`Kept::FOLDER`].
    const FOLDER: &'static str;
    /// As [`Kept::WRAPPED`].
    const WRAPPED: bool;
    /// As [`Kept::VERSIONED`].
    const VERSIONED: bool = false;

    /// What is stored of it.
    fn encode(&self) -> Result<Text, Failure>;

    /// `None`: `stored` is malformed, or has a field that this version does not know.
    fn decode(stored: &[u8]) -> Option<Self>;

    /// Bytes of memory that it takes, roughly, having been decoded from `stored_len` bytes.
    fn memory(&self, stored_len: usize) -> usize;
}

impl<T: Kept> Storable for T {
    const FOLDER: &'static str = T::FOLDER;
    const WRAPPED: bool = T::WRAPPED;
    const VERSIONED: bool = T::VERSIONED;

    fn encode(&self) -> Result<Text, Failure> {
        answer::text(self)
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
struct Folder {
    name: &'static str,
    is_wrapped: bool,
    is_versioned: bool,
}

impl Folder {
    const fn of<T: Storable>() -> Self {
        Self {
            name: T::FOLDER,
            is_wrapped: T::WRAPPED,
            is_versioned: T::VERSIONED,
        }
    }

    fn place(self, name: &str) -> String {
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
    pub fn new(rows: &'a dyn Rows) -> Self {
        Self {
            rows,
            gathered: Mutex::default(),
        }
    }

    fn gathered(&self) -> MutexGuard<'_, Gathered> {
        self.gathered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What came together.
    #[must_use]
    pub fn finish(self) -> Gathered {
        self.gathered
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Commits what came together, if nothing that was read has changed. To be called by who is about to change something elsewhere,
    /// with a note of it among what is written: so a crash leaves a trace for who comes after. What follows is a transaction of its own,
    /// which finds that note when it is decided again. Only endpoints that run on the leader can.
    pub async fn save(&self) -> Result<(), Failure> {
        let gathered = std::mem::take(&mut *self.gathered());
        self.rows.commit(gathered, None).await
    }

    /// The same for who is about to make something elsewhere that the answer gives out with this `lease`. If no such answer is committed
    /// within [`ANNOUNCED`](super::lease::ANNOUNCED), for whatever reason, it is revoked; so it must be made within
    /// [`ELSEWHERE`](super::lease::ELSEWHERE), and revoking what was never made must succeed. Once for a request.
    pub async fn announce(&self, lease: &Lease) -> Result<(), Failure> {
        let gathered = std::mem::take(&mut *self.gathered());
        self.rows.commit(gathered, Some(lease)).await
    }

    /// Deletes the [announced](Transaction::announce) lease without revoking it. For a request that knows that it has created nothing:
    /// the revocation could hit something else of the same name.
    pub async fn withdraw(&self) -> Result<(), Failure> {
        self.rows.withdraw().await
    }

    /// The cluster's active [feature level](crate::feature): nothing may be written that needs a higher one.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.rows.feature_level()
    }

    /// See [`Rows::may_cache_secrets`].
    #[must_use]
    pub fn may_cache_secrets(&self) -> bool {
        self.rows.may_cache_secrets()
    }

    /// See [`Rows::is_rehearsal`].
    #[must_use]
    pub fn is_rehearsal(&self) -> bool {
        self.rows.is_rehearsal()
    }

    /// A new password: by the policy of this name, or (`""`) Vault's usual 20 letters, digits and dashes.
    pub async fn new_password(&self, policy: &str) -> Result<Secret, Failure> {
        if policy.is_empty() {
            return password::generate(password::USUAL);
        }
        let text = self.rows.password_policy(policy).await?;
        let text = text.ok_or_else(|| Failure::bad("no password policy found"))?;
        password::generate_aside(&text).await
    }

    /// What the request has written at `path`, `Some(None)` if it has removed it.
    fn own(&self, path: &str) -> Option<Option<Text>> {
        let gathered = self.gathered();
        let last = gathered
            .writes
            .iter()
            .rev()
            .find(|write| write.path == path);
        last.map(|write| write.value.clone())
    }

    /// The bytes at `path`.
    pub async fn read(&self, path: &str, wrapped: bool) -> Result<Option<Text>, Failure> {
        if let Some(own) = self.own(path) {
            return Ok(own);
        }
        let stored = self.rows.get(path, wrapped).await?;
        let written_at = stored.as_ref().map(|stored| stored.written_at);
        self.gathered().reads.push((path.to_owned(), written_at));
        Ok(stored.map(|stored| stored.value))
    }

    /// The bytes at `path` as they are stored now, without the request resting on them: for going through many.
    pub async fn glance(&self, path: &str, wrapped: bool) -> Result<Option<Text>, Failure> {
        let stored = self.rows.glance(path, wrapped).await?;
        Ok(stored.map(|stored| stored.value))
    }

    /// Whether there is a value at `path`.
    pub async fn has(&self, path: &str, wrapped: bool) -> Result<bool, Failure> {
        if let Some(own) = self.own(path) {
            return Ok(own.is_some());
        }
        let written_at = self.rows.written_at(path, wrapped).await?;
        self.gathered().reads.push((path.to_owned(), written_at));
        Ok(written_at.is_some())
    }

    /// Writes at `path`; `None` removes.
    pub fn write(&self, path: String, value: Option<Text>, wrapped: bool) {
        self.gathered().writes.push(Write {
            path,
            value,
            wrapped,
        });
    }

    /// Names directly under `folder` (`""`: the top), sorted; a folder's ends with a slash. What this request has written does not show.
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.rows.list(folder.trim_matches('/')).await
    }

    /// A page of [`Transaction::list`]. After the first page of a folder, its cost does not depend on the folder's size.
    pub async fn list_page(&self, folder: &str, page: &Page) -> Result<Vec<String>, Failure> {
        self.rows.list_page(folder.trim_matches('/'), page).await
    }

    /// The `T` of this name, or (`""`) the only one.
    pub async fn get<T: Storable>(&self, name: &str) -> Result<Option<T>, Failure> {
        match self.read_in(Folder::of::<T>(), name).await {
            Ok(Some(stored)) => match T::decode(&stored) {
                Some(value) => Ok(Some(value)),
                None => Err(malformed(T::FOLDER)),
            },
            Ok(None) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    async fn read_in(&self, folder: Folder, name: &str) -> Result<Option<Text>, Failure> {
        self.read(&folder.place(name), folder.is_wrapped).await
    }

    /// As [`Transaction::get`], for what is read far more often than written and holds no secret: it stays in memory, parsed, until it is
    /// written again.
    pub async fn shared<T: Storable>(&self, name: &str) -> Result<Option<Arc<T>>, Failure> {
        const { assert!(!T::WRAPPED, "a secret must not stay in memory") };
        let path = Folder::of::<T>().place(name);
        let parse: Parse = |stored| {
            let value = T::decode(stored).ok_or(T::FOLDER)?;
            let memory = value.memory(stored.len());
            Ok((Arc::new(value), memory))
        };
        let found = match self.own(&path) {
            Some(own) => own.map(|stored| parse(&stored).ok().map(|(parsed, _)| parsed)),
            None => {
                let found = self.rows.parsed(&path, parse, name.is_empty()).await?;
                let (found, written_at) = found.unzip();
                self.gathered().reads.push((path, written_at));
                found.map(Some)
            }
        };
        let typed = |found: Option<Parsed>| found?.downcast().ok();
        let found = found.map(|found| typed(found).ok_or_else(|| malformed(T::FOLDER)));
        found.transpose()
    }

    /// Whether there is a `T` of this name.
    pub async fn contains<T: Storable>(&self, name: &str) -> Result<bool, Failure> {
        self.has(&Folder::of::<T>().place(name), T::WRAPPED).await
    }

    /// As [`Transaction::get`]; 404 if there is none.
    pub async fn need<T: Storable>(&self, name: &str) -> Result<T, Failure> {
        self.get(name).await?.ok_or(Failure::NotFound)
    }

    /// Stores a `T`.
    pub fn put<T: Storable>(&self, name: &str, value: &T) -> Result<(), Failure> {
        self.write_in(Folder::of::<T>(), name, Some(value.encode()?));
        Ok(())
    }

    /// Removes a `T`, if there is one.
    pub fn remove<T: Storable>(&self, name: &str) {
        self.write_in(Folder::of::<T>(), name, None);
    }

    fn write_in(&self, folder: Folder, name: &str, value: Option<Text>) {
        self.write(folder.place(name), value, folder.is_wrapped);
        if folder.is_versioned {
            self.write(folder.version_path(), Some(nothing()), false);
        }
    }

    /// Names of `T`s in a folder below their own, or (`""`) in that.
    pub async fn names<T: Storable>(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.names_in(Folder::of::<T>(), folder, None).await
    }

    /// A page of [`Transaction::names`].
    pub async fn names_page<T: Storable>(
        &self,
        folder: &str,
        page: &Page,
    ) -> Result<Vec<String>, Failure> {
        self.names_in(Folder::of::<T>(), folder, Some(page)).await
    }

    async fn names_in(
        &self,
        folder: Folder,
        below: &str,
        page: Option<&Page>,
    ) -> Result<Vec<String>, Failure> {
        let path = folder.place(below.trim_matches('/'));
        if let Some(page) = page.filter(|page| !page.is_whole()) {
            return self.list_page(&path, page).await;
        }
        if !folder.is_versioned {
            return self.list(&path).await;
        }
        // First the version: a change between the two then fails the command.
        self.has(&folder.version_path(), false).await?;
        self.rows.list_versioned(&path).await
    }

    /// A page of the sorted labels of all `T`s.
    pub async fn labels_page<T: Labeled>(&self, page: &Page) -> Result<Vec<String>, Failure> {
        const { assert!(!T::WRAPPED, "a secret must not stay in memory") };
        let label: Label = |stored| T::decode(stored).map(T::label).ok_or(T::FOLDER);
        self.rows.labels_page(T::FOLDER, page, label).await
    }
}

impl Write {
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
pub fn nothing() -> Text {
    Zeroizing::new(Vec::new())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use serde::Deserialize;

    use super::*;
    use crate::testing::MemoryRows;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Count(u8);

    impl Kept for Count {
        const FOLDER: &str = "counts";
    }

    fn shared(store: &Transaction<'_>) -> Result<Option<u8>, Failure> {
        let found = store.shared::<Count>("a").now_or_never().unwrap();
        Ok(found?.map(|count| count.0))
    }

    #[test]
    fn a_request_rests_on_a_shared_value_and_sees_its_own_changes_of_it() {
        let rows = MemoryRows::default();
        let [first, second] = [(); 2].map(|()| Transaction::new(&rows));
        assert_eq!([shared(&first), shared(&second)], [Ok(None), Ok(None)]);
        first.remove::<Count>("a");
        assert_eq!(shared(&first), Ok(None));
        first.write("counts/a".to_owned(), Some(nothing()), false);
        assert_eq!(shared(&first), Err(malformed("counts")));
        first.put("a", &Count(1)).unwrap();
        assert_eq!(shared(&first), Ok(Some(1)));
        second.put("a", &Count(2)).unwrap();
        assert!(rows.commit(first.finish()));
        assert!(!rows.commit(second.finish()));
        assert_eq!(shared(&Transaction::new(&rows)), Ok(Some(1)));
    }
}
