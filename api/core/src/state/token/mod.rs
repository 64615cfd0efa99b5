//! Tokens: their format, storage and revocation.
//!
//! A service token has an entry in storage, which can be changed and revoked. A batch token
//! consists of its encrypted entry: it costs no write, and is valid until it expires, its parent
//! becomes invalid, or its [`owner`] is revoked.
//!
//! Invariants
//! - A token's entry is stored under its *salted ID*, the token's HMAC with a key from the keyring,
//!   so neither the entry nor its path reveals the token.
//! - A token with the `root` policy is encrypted by the HSM itself ([`Layer::HsmSealed`]) and
//!   stored in a separate folder, and is accepted only in that form. An attacker who has read the
//!   barrier keys and data keys from a node's memory and can write to its disk still cannot create
//!   one, nor have a node create one from a forged entry ([`authorize_location`]).
//! - A token is invalid on every node from the moment that its entry, or an ancestor's, is deleted
//!   or expires. The leader cleans up its remaining data later (`jobs/token_cleanup.rs`).

mod cache;
mod caller;
mod entry;
pub(crate) mod issue;
pub(crate) mod owner;
pub(crate) mod uses;
mod vault_formats;

use std::time::Instant;

use strongroom_kit::random;
pub(crate) use strongroom_kit::time::format_timestamp;
use zeroize::Zeroizing;

pub use self::entry::TokenEntry;
pub(crate) use self::{
    cache::{CachedToken, TokenCache},
    caller::AuthenticatedCaller,
    issue::{
        GrantedLogin, IssuedToken, encode_auth, generate_and_store, issue_for_login,
        wrapping_token_entry,
    },
};
use super::{effective_policies, namespaces::Namespace};
use crate::{
    message::error::ApiError,
    ports::{Barrier, BarrierError, Precondition, RequestId, StoreError},
    storage::{Batch, FolderCursor, Layer, LayerRule, MAX_LISTED, Storage, StorageError},
};

/// Vault's prefix of service tokens; some clients check it together with the length of 28.
const SERVICE_PREFIX: &str = "hvs.";
/// Vault's prefix of batch tokens.
const BATCH_PREFIX: &str = "hvb.";
const RANDOM_CHARS: usize = 24;
/// The length of a generated service token.
pub(crate) const TOKEN_LEN: usize = SERVICE_PREFIX.len() + RANDOM_CHARS;
/// The policy that allows everything.
pub const ROOT_POLICY: &str = "root";
/// The policy that every token has unless its creator opts out.
pub(crate) const DEFAULT_POLICY: &str = "default";
/// The policy of response-wrapping tokens.
pub(crate) const WRAPPING_POLICY: &str = "response-wrapping";
/// In [`TokenEntry::internal`] of a wrapping token: the UUID of the mount that produced its
/// response.
pub(super) const ORIGIN_MOUNT_KEY: &str = "mount";
/// In [`TokenEntry::internal`] of a held request's wrapping token: the requester's entity ID.
const REQUESTER_KEY: &str = "requester";
/// In [`TokenEntry::internal`]: the [creators](TokenEntry::creator_ids), separated by commas.
const CREATORS_KEY: &str = "creators";
/// The requests that control groups hold: `<requester's entity ID>/<wrapping token's accessor>`.
pub(crate) const HELD_REQUESTS_FOLDER: &str = "sys/control-group/request";
pub(crate) const ENTRY_VERSION: u32 = 1;
/// The path of root tokens from `init` and `generate-root`. They have no lease, so that no
/// revocation by prefix locks operators out.
const ROOT_TOKEN_PATH: &str = "auth/token/root";
pub(crate) const NON_ROOT_TOKENS_FOLDER: &str = "sys/token/id";
pub(crate) const ROOT_TOKENS_FOLDER: &str = "sys/token/root";
/// The accessor index. Each namespace has its own, whereas token entries are global.
pub(crate) const ACCESSORS_FOLDER: &str = "sys/token/accessor";
/// An entry here marks a token that has, or had, children.
const PARENT_MARKERS_FOLDER: &str = "sys/token/family";
/// The index of child tokens: `<parent ID>/<child ID>`.
pub(crate) const CHILDREN_FOLDER: &str = "sys/token/child";
/// Holds the leases of secrets under their IDs, and indexes tokens by creation path:
/// `<path>/h<salted ID>`.
pub(crate) const LEASES_FOLDER: &str = "sys/lease";
/// Revoked tokens that may have left data to clean up, such as children or cubbyhole secrets.
pub(crate) const REVOKED_FOLDER: &str = "sys/token/ended";
/// The expiry index, in buckets of time. A token's entry is `<bucket>/h<salted ID>`; leases and
/// pending revocations have other prefixes.
pub(crate) const EXPIRY_FOLDER: &str = "sys/expiry";
/// The maximum number of ancestors of a token.
pub(crate) const MAX_ANCESTORS: usize = 256;
/// The maximum number of tokens that one command revokes.
const TOKENS_PER_COMMAND: usize = 100;
/// The time span of an expiry bucket.
pub(crate) const EXPIRY_BUCKET_SECS: u64 = 8;

/// The name of the expiry bucket for `expires_ms`. Names have a fixed length, so they sort by time.
pub(crate) fn expiry_bucket(expires_ms: u64) -> String {
    format!("{:010x}", expires_ms / 1000 / EXPIRY_BUCKET_SECS)
}

/// Generates a service token.
pub(crate) fn generate_token() -> Result<Zeroizing<String>, ApiError> {
    let random = random::base62(RANDOM_CHARS)?;
    Ok(Zeroizing::new(format!("{SERVICE_PREFIX}{}", *random)))
}

/// Whether `token` has the form of a batch token.
pub(crate) fn is_batch(token: &str) -> bool {
    token.starts_with(BATCH_PREFIX)
}

/// Creates a root token, either `chosen_token` or a generated one, and adds its writes to `batch`.
pub(crate) fn create_root_token(
    barrier: &dyn Barrier,
    now_ms: u64,
    chosen_token: Option<&str>,
    batch: &mut Batch,
) -> Result<Zeroizing<String>, ApiError> {
    let token = match chosen_token {
        Some(chosen_token) => Zeroizing::new(chosen_token.to_owned()),
        None => generate_token()?,
    };
    let entry = TokenEntry {
        version: ENTRY_VERSION,
        accessor: random::base62(RANDOM_CHARS)?.to_string(),
        policies: vec![ROOT_POLICY.to_owned()],
        issued_ms: now_ms,
        display_name: "root".to_owned(),
        path: ROOT_TOKEN_PATH.to_owned(),
        ..TokenEntry::default()
    };
    let id = salted_id(barrier, &token);
    #[expect(clippy::disallowed_methods, reason = "for init and generate-root")]
    put(barrier, &id, &entry, TokenOrigin::Operator, batch)?;
    Ok(token)
}

/// The ID under which a token is stored: its HMAC, in hexadecimal.
pub(crate) fn salted_id(barrier: &dyn Barrier, token: &str) -> String {
    hmac_hex(barrier, "token", token.as_bytes())
}

/// The name under which the data of the token with this `accessor` is stored.
pub(crate) fn salted_accessor(barrier: &dyn Barrier, accessor: &str) -> String {
    hmac_hex(barrier, "accessor", accessor.as_bytes())
}

fn hmac_hex(barrier: &dyn Barrier, purpose: &'static str, value: &[u8]) -> String {
    hex::encode(barrier.hmac(purpose, value))
}

fn entry_location(id: &str, is_root: bool) -> (String, Layer) {
    if is_root {
        (format!("{ROOT_TOKENS_FOLDER}/{id}"), Layer::HsmSealed)
    } else {
        (format!("{NON_ROOT_TOKENS_FOLDER}/{id}"), Layer::Barrier)
    }
}

/// On whose authority a token's entry is stored.
#[derive(Clone, Copy)]
pub(crate) enum TokenOrigin<'a> {
    /// That of an operator who controls the whole cluster, as in `init` or an import.
    Operator,
    /// That of an entry from [`decode`]: the same token's previous one, or its creator's.
    Token(&'a TokenEntry),
    /// That of an auth method or of response wrapping.
    Request,
}

/// A token has the `root` policy, and its [origin](TokenOrigin) does not allow that.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("only an operator or a root token can store a root token")]
struct UnauthorizedRootToken;

impl From<UnauthorizedRootToken> for ApiError {
    fn from(error: UnauthorizedRootToken) -> Self {
        Self::Internal(error.to_string())
    }
}

/// The path and layer to which `entry` may be written. Every write of an entry asks here, because
/// what the HSM has encrypted as a root token is accepted as one.
fn authorize_location(
    id: &str,
    entry: &TokenEntry,
    origin: TokenOrigin<'_>,
) -> Result<(String, Layer), UnauthorizedRootToken> {
    let is_root = entry.is_root();
    let is_allowed = match origin {
        TokenOrigin::Operator => true,
        TokenOrigin::Token(source) => !is_root || source.is_root(),
        TokenOrigin::Request => !is_root,
    };
    let location = is_allowed.then(|| entry_location(id, is_root));
    location.ok_or(UnauthorizedRootToken)
}

fn accessor_path(barrier: &dyn Barrier, namespace: &Namespace, accessor: &str) -> String {
    namespace.storage_path(format!(
        "{ACCESSORS_FOLDER}/{}",
        salted_accessor(barrier, accessor)
    ))
}

/// The folder with the records of an entity's held requests.
pub(crate) fn held_requests_folder(namespace: &Namespace, entity_id: &str) -> String {
    namespace.storage_path(format!("{HELD_REQUESTS_FOLDER}/{entity_id}"))
}

/// The token's lease ID in Vault's format, which is also its path in the lease index.
pub(crate) fn lease_id(entry: &TokenEntry, id: &str) -> String {
    // The path of a wrapped list response ends with a slash.
    format!("{}/h{id}", entry.path.trim_end_matches('/'))
}

/// The token's path in the expiry index, or `None` if it never expires.
fn expiry_index_path(entry: &TokenEntry, id: &str) -> Option<String> {
    let expires_ms = entry.expires_ms;
    (expires_ms != 0).then(|| format!("{EXPIRY_FOLDER}/{}/h{id}", expiry_bucket(expires_ms)))
}

/// Replaces a token's `old` entry, which was read from storage, and updates its index entries.
#[expect(clippy::disallowed_methods, reason = "`old` is the authority")]
pub(crate) fn replace(
    barrier: &dyn Barrier,
    id: &str,
    old: &TokenEntry,
    entry: &TokenEntry,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let old_expiry_path = expiry_index_path(old, id);
    batch.deletes(
        old_expiry_path.filter(|old_expiry_path| {
            expiry_index_path(entry, id).as_ref() != Some(old_expiry_path)
        }),
    );
    put(barrier, id, entry, TokenOrigin::Token(old), batch)
}

/// Writes a new token's entry and its index entries. Use [`replace`] for an existing token.
pub(crate) fn put(
    barrier: &dyn Barrier,
    id: &str,
    entry: &TokenEntry,
    origin: TokenOrigin<'_>,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let json = entry.to_json()?;
    let (entry_path, layer) = authorize_location(id, entry, origin)?;
    batch.put(entry_path, json, layer);
    let accessor_index_path = accessor_path(barrier, &entry.namespace, &entry.accessor);
    batch.put(accessor_index_path, id.as_bytes().to_vec(), Layer::Barrier);
    if let Some(expiry_path) = expiry_index_path(entry, id) {
        batch.put(expiry_path, Vec::new(), Layer::Barrier);
    }
    if entry.expires_ms != 0 || entry.path != ROOT_TOKEN_PATH {
        let lease_path = format!("{LEASES_FOLDER}/{}", lease_id(entry, id));
        batch.put(lease_path, Vec::new(), Layer::Barrier);
    }
    if !entry.parent.is_empty() {
        let child_index_path = format!("{CHILDREN_FOLDER}/{}/{id}", entry.parent);
        batch.put(child_index_path, Vec::new(), Layer::Barrier);
    }
    Ok(())
}

/// Marks the token `parent` as having children, if it is not marked yet. The marker makes the
/// parent's revocation and the creation of its first child conflict, so that a concurrent
/// revocation cannot overlook the child.
pub(crate) async fn ensure_parent_marker(
    storage: &Storage,
    parent: &str,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let marker_path = format!("{PARENT_MARKERS_FOLDER}/{parent}");
    let key = storage.stored_key(&marker_path)?;
    if storage.mod_index(&key).await?.is_none() {
        batch.check(marker_path, Precondition::Absent);
        put_parent_marker(parent, batch);
    }
    Ok(())
}

/// Records that the token `parent` has children.
pub(crate) fn put_parent_marker(parent: &str, batch: &mut Batch) {
    batch.put(
        format!("{PARENT_MARKERS_FOLDER}/{parent}"),
        Vec::new(),
        Layer::Barrier,
    );
}

/// Deletes a token from storage, which invalidates it and all of its descendants. Returns whether
/// it may have any. If so, the caller must call [`effective_policies::bump_version`], because a
/// token's cached policies also record that its ancestors were valid.
pub(crate) async fn revoke(
    storage: &Storage,
    id: &str,
    entry: &TokenEntry,
    batch: &mut Batch,
) -> Result<bool, ApiError> {
    let barrier = storage.barrier();
    batch.delete(entry_location(id, entry.is_root()).0);
    batch.delete(accessor_path(barrier, &entry.namespace, &entry.accessor));
    batch.delete(format!("{LEASES_FOLDER}/{}", lease_id(entry, id)));
    batch.deletes(expiry_index_path(entry, id));
    batch.deletes(entry.held_request_path());
    batch.deletes(
        entry
            .internal
            .get(strongroom_kit::plugin::LOGIN_FIELD)
            .cloned(),
    );
    if !entry.parent.is_empty() {
        batch.delete(format!("{CHILDREN_FOLDER}/{}/{id}", entry.parent));
    }
    let has_children = may_have_children(storage, id, batch).await?;
    batch.delete(format!("{PARENT_MARKERS_FOLDER}/{id}"));

    // Prefixed with the token's namespace, whose cubbyhole holds its secrets.
    let cubbyhole_owner = entry
        .namespace
        .full_path(&salted_accessor(barrier, &entry.accessor));
    batch.put(
        format!("{REVOKED_FOLDER}/{id}"),
        cubbyhole_owner.into_bytes(),
        Layer::Barrier,
    );
    Ok(has_children)
}

/// Revokes every root token except `kept_id`, including their descendants. Returns the number of
/// root tokens revoked.
pub(crate) async fn revoke_other_root_tokens(
    storage: &Storage,
    kept_id: &str,
    deadline: Instant,
) -> Result<usize, ApiError> {
    let mut revoked_count = 0;
    let mut cursor = FolderCursor::default();
    loop {
        let is_from_start = cursor.is_at_start();
        let mut others = cursor
            .next_names(storage, ROOT_TOKENS_FOLDER, TOKENS_PER_COMMAND)
            .await?;
        if others.len() < TOKENS_PER_COMMAND {
            // Start over until a pass finds none: a root token may have just created others.
            cursor = FolderCursor::default();
        }
        others.retain(|id| id != kept_id);
        if others.is_empty() {
            if !is_from_start {
                continue;
            }
            return Ok(revoked_count);
        }

        let mut batch = Batch::default();
        for id in &others {
            match read(storage, id).await {
                Ok(Some(stored_token)) => {
                    revoke(storage, id, &stored_token.entry, &mut batch).await?;
                }
                Ok(None) => {}
                // An unreadable token is unusable, and must not prevent the revocation of the
                // others.
                Err(StorageError::Malformed(_) | StorageError::Barrier(BarrierError::Damaged)) => {
                    batch.delete(format!("{ROOT_TOKENS_FOLDER}/{id}"));
                }
                Err(error) => return Err(error.into()),
            }
        }

        effective_policies::bump_version(&mut batch);
        let id = RequestId::random();
        match storage.commit_maintenance(batch, &id, deadline).await {
            Ok(_) => revoked_count += others.len(),
            // A token got its first child concurrently, so try again.
            Err(StorageError::Store(StoreError::CheckFailed)) if Instant::now() < deadline => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Revokes the root tokens that pass `filter`, whatever their TTL, except those from
/// `init` and `generate-root`. This completes a revocation by prefix: version 0.1.0 stores no lease
/// for a token without a TTL, which only a root token can be. `deadline` gives the deadline of each
/// command. Returns their number.
pub(crate) async fn revoke_matching_root_tokens(
    storage: &Storage,
    filter: impl Fn(&TokenEntry) -> bool + Send + Sync,
    deadline: impl Fn() -> Instant + Send + Sync,
) -> Result<usize, ApiError> {
    let mut revoked_count = 0;
    let mut cursor = FolderCursor::default();
    loop {
        let ids = cursor
            .next_names(storage, ROOT_TOKENS_FOLDER, TOKENS_PER_COMMAND)
            .await?;
        if ids.is_empty() {
            return Ok(revoked_count);
        }

        let mut batch = Batch::default();
        for id in &ids {
            let entry = match read(storage, id).await {
                Ok(Some(stored_token)) => stored_token.entry,
                // An unreadable token is unusable, and must not prevent the revocation of the
                // others.
                Ok(None)
                | Err(StorageError::Malformed(_) | StorageError::Barrier(BarrierError::Damaged)) => {
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            if entry.path != ROOT_TOKEN_PATH && filter(&entry) {
                revoked_count += 1;
                revoke(storage, id, &entry, &mut batch).await?;
            }
        }

        if batch.has_changes() {
            effective_policies::bump_version(&mut batch);
            let id = RequestId::random();
            storage.commit_maintenance(batch, &id, deadline()).await?;
        }
    }
}

/// Whether neither the token nor an ancestor has expired or was revoked. The entry of an invalid
/// token stays until the next sweep.
pub(crate) async fn is_live(
    storage: &Storage,
    entry: &TokenEntry,
    now_ms: u64,
) -> Result<bool, StorageError> {
    if owner::is_revoked_batch_token(storage, entry).await? {
        return Ok(false);
    }
    let mut is_expired = entry.is_expired(now_ms);
    let mut parent = entry.parent.clone();
    for _ in 0..=MAX_ANCESTORS {
        if is_expired || parent.is_empty() {
            return Ok(!is_expired);
        }
        let Some(stored_token) = read(storage, &parent).await? else {
            break;
        };
        is_expired = stored_token.entry.is_expired(now_ms);
        parent = stored_token.entry.parent;
    }
    Ok(false)
}

/// Whether the token may have children. Makes `batch` conditional on that result.
pub(crate) async fn may_have_children(
    storage: &Storage,
    id: &str,
    batch: &mut Batch,
) -> Result<bool, StorageError> {
    let marker_path = format!("{PARENT_MARKERS_FOLDER}/{id}");
    let key = storage.stored_key(&marker_path)?;
    let mod_index = storage.mod_index(&key).await?;
    batch.check(
        marker_path,
        mod_index.map_or(Precondition::Absent, Precondition::ModIndex),
    );
    Ok(mod_index.is_some())
}

/// Whether a client-chosen token ID is free: no token has it, and no revoked token that had it
/// still awaits cleanup. Makes `batch` conditional on that.
pub(crate) async fn is_id_available(
    storage: &Storage,
    id: &str,
    batch: &mut Batch,
) -> Result<bool, StorageError> {
    // A revoked token's ID stays taken until the leader has cleaned up its children and other data.
    for entry_path in [
        format!("{NON_ROOT_TOKENS_FOLDER}/{id}"),
        format!("{ROOT_TOKENS_FOLDER}/{id}"),
        format!("{REVOKED_FOLDER}/{id}"),
    ] {
        let key = storage.stored_key(&entry_path)?;
        if storage.mod_index(&key).await?.is_some() {
            return Ok(false);
        }
        batch.check(entry_path, Precondition::Absent);
    }
    Ok(true)
}

/// The salted ID of the token with this `accessor`.
pub(crate) async fn id_for_accessor(
    storage: &Storage,
    namespace: &Namespace,
    accessor: &str,
) -> Result<Option<String>, StorageError> {
    read_id(
        storage,
        &accessor_path(storage.barrier(), namespace, accessor),
    )
    .await
}

async fn read_id(storage: &Storage, path: &str) -> Result<Option<String>, StorageError> {
    let Some(stored) = storage.get(path, Layer::Barrier).await? else {
        return Ok(None);
    };
    let id = String::from_utf8(stored.value.to_vec());
    id.map(Some)
        .map_err(|_| StorageError::Malformed("accessor"))
}

/// The number of service tokens in a namespace, counted up to `limit`.
pub(crate) async fn count(
    storage: &Storage,
    namespace: &Namespace,
    limit: usize,
) -> Result<usize, StorageError> {
    storage
        .count(&namespace.storage_path(ACCESSORS_FOLDER.to_owned()), limit)
        .await
}

/// A page of the accessors of a namespace's tokens.
pub(crate) async fn list_accessors(
    storage: &Storage,
    namespace: &Namespace,
    page: &strongroom_kit::Page,
) -> Result<Vec<String>, StorageError> {
    let folder = namespace.storage_path(ACCESSORS_FOLDER.to_owned());
    if page.is_unbounded() {
        return Ok(page.select_unsorted(scan_accessors(storage, &folder).await?));
    }
    let accessor = |salted_name: String| {
        let path = format!("{folder}/{salted_name}");
        futures_util::FutureExt::boxed(async move {
            // A token may be revoked in between.
            let Some(id) = read_id(storage, &path).await? else {
                return Ok(None);
            };
            Ok(read(storage, &id)
                .await?
                .map(|stored_token| stored_token.entry.accessor))
        })
    };
    // The index is keyed by salted accessors, so each name is replaced by its "label", the accessor
    // itself.
    storage.labels_page(&folder, page, &accessor).await
}

/// The accessors of all tokens in the accessor index `folder`.
async fn scan_accessors(storage: &Storage, folder: &str) -> Result<Vec<String>, StorageError> {
    let mut accessors = Vec::new();
    let mut cursor = FolderCursor::default();
    while accessors.len() <= MAX_LISTED {
        let entries = cursor
            .next_entries(storage, folder, TOKENS_PER_COMMAND)
            .await?;
        if entries.is_empty() {
            return Ok(accessors);
        }
        let mut reads = Vec::new();
        for (key, stored) in entries {
            reads.push(async move {
                let rule = LayerRule::Required(Layer::Barrier);
                match storage.decrypt_entry(&key, stored, rule).await? {
                    Some((_, id)) => read(storage, &String::from_utf8_lossy(&id.value)).await,
                    None => Ok(None),
                }
            });
        }
        let tokens = futures_util::future::try_join_all(reads).await?;
        accessors.extend(tokens.into_iter().flatten().map(|it| it.entry.accessor));
    }
    Err(StorageError::TooManyNames)
}

/// A token's entry as it was read from storage.
pub(crate) struct StoredToken {
    pub(crate) entry: TokenEntry,
    /// The storage path of the entry.
    pub(crate) path: String,
    /// The log index of the entry's last write.
    pub(crate) mod_index: u64,
}

/// Reads the entry of the token with this salted ID.
pub(crate) async fn read(storage: &Storage, id: &str) -> Result<Option<StoredToken>, StorageError> {
    for is_root in [false, true] {
        let (entry_path, layer) = entry_location(id, is_root);
        let Some(stored) = storage.get(&entry_path, layer).await? else {
            continue;
        };
        return Ok(Some(StoredToken {
            entry: decode(&entry_path, &stored.value)?,
            path: entry_path,
            mod_index: stored.mod_index,
        }));
    }
    Ok(None)
}

/// Decodes the entry that was stored at `path`, in the layer that its folder requires.
pub(crate) fn decode(path: &str, json: &[u8]) -> Result<TokenEntry, StorageError> {
    let id = path.strip_prefix(ROOT_TOKENS_FOLDER);
    let is_root = id.is_some_and(|id| id.starts_with('/'));
    // Otherwise an attacker with the barrier keys and disk access could forge a root token.
    let is_valid = |it: &TokenEntry| it.version == ENTRY_VERSION && it.is_root() == is_root;
    let entry = strongroom_kit::record::decode(json).ok().filter(is_valid);
    entry.ok_or(StorageError::Malformed("token"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(policy: &str) -> TokenEntry {
        TokenEntry {
            version: ENTRY_VERSION,
            policies: vec![DEFAULT_POLICY.to_owned(), policy.to_owned()],
            ..TokenEntry::default()
        }
    }

    #[test]
    fn only_an_operator_or_a_root_token_stores_a_root_token() {
        let (root, other) = (entry(ROOT_POLICY), entry("app"));
        for (origin, may_store_root) in [
            (TokenOrigin::Operator, true),
            (TokenOrigin::Token(&root), true),
            (TokenOrigin::Token(&other), false),
            (TokenOrigin::Request, false),
        ] {
            let expected = if may_store_root {
                Ok(("sys/token/root/x".to_owned(), Layer::HsmSealed))
            } else {
                Err(UnauthorizedRootToken)
            };
            assert_eq!(authorize_location("x", &root, origin), expected);
            assert_eq!(
                authorize_location("x", &other, origin),
                Ok(("sys/token/id/x".to_owned(), Layer::Barrier))
            );
        }
    }

    #[test]
    fn an_entry_is_valid_only_in_the_folder_of_its_policies() {
        let malformed = Some(StorageError::Malformed("token"));
        for (path, policy, expected) in [
            ("sys/token/root/x", ROOT_POLICY, None),
            ("sys/token/id/x", "app", None),
            ("sys/token/id/x", ROOT_POLICY, malformed.clone()),
            ("sys/token/root/x", "app", malformed),
        ] {
            let json = entry(policy).to_json().unwrap();
            assert_eq!(decode(path, &json).err(), expected, "{policy} at {path}");
        }
    }
}
