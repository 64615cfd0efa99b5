//! Stored keys. Paths are encrypted segment by segment, so that listing by prefix works and the
//! disk does not reveal names.
//!
//! Invariants
//! - Encrypted name: byte `0x02`, then for each path segment `len u16 BE | AES-SIV(segment)`, with
//!   the plaintext path of the parent folder as associated data. The length of the *last* segment
//!   has its top bit set, so a value at `a` and a folder `a/` never collide, and a folder's prefix
//!   matches exactly the keys strictly below it.
//! - Plaintext core name: byte `0x01`, then ASCII. Used only for data that is needed before
//!   unsealing.
//! - Under one keyring, a path always maps to the same stored key. Source: RFC 5297 (AES-SIV).

use std::{
    collections::HashMap,
    sync::{Arc, RwLock},
};

use aes_siv::{KeyInit, siv::Aes256Siv};
use zeroize::Zeroizing;

use super::BarrierError;
use crate::sync::{read_lock, write_lock};

/// First byte of a plain core name.
pub(crate) const PLAINTEXT_KEY_TAG: u8 = 0x01;
/// First byte of an encrypted name.
pub(crate) const ENCRYPTED_KEY_TAG: u8 = 0x02;
/// Set in the length of a path's last segment.
pub(crate) const LEAF_FLAG: u16 = 0x8000;

/// Keeps every segment's length below [`LEAF_FLAG`], and stored keys small.
const MAX_PATH_BYTES: usize = 4096;
/// When the prefix cache reaches this size, it is cleared and refills on demand.
const MAX_CACHED_FOLDERS: usize = 4096;
/// Maximum length of an encrypted segment, in bytes.
pub(crate) const MAX_SEGMENT_LEN: u16 = 4096 + 16;

/// Returns the stored key, with `name` in plaintext, of a value that must be readable before
/// unsealing, such as `core/seal-config`.
#[must_use]
pub fn core_key(name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + name.len());
    key.push(PLAINTEXT_KEY_TAG);
    key.extend_from_slice(name.as_bytes());
    key
}

/// One child of a folder, decoded from a stored key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedChild {
    /// Plain name of the segment directly under the folder.
    pub name: String,
    /// Whether the stored key has more segments, which makes the child a folder.
    pub is_folder: bool,
    /// The position after which a listing continues: for a value, its own stored key; for a folder,
    /// a key that sorts after everything below it and before the next child.
    pub skip_to: Vec<u8>,
}

/// Rejects a path that is empty or too long, or has leading, trailing or double slashes, a `..`
/// segment or control characters.
pub(super) fn validate_path(path: &str) -> Result<(), BarrierError> {
    if path.len() > MAX_PATH_BYTES {
        return Err(BarrierError::Path("longer than 4096 bytes"));
    }
    for segment in path.as_bytes().split(|byte| *byte == b'/') {
        match segment {
            b"" => return Err(BarrierError::Path("a segment is empty")),
            b".." => return Err(BarrierError::Path("a segment is `..`")),
            _ => {}
        }
    }
    let is_printable_ascii = |so_far, byte| so_far & matches!(byte, b' '..=b'~');
    if !path.bytes().fold(true, is_printable_ascii) && path.chars().any(char::is_control) {
        return Err(BarrierError::Path("it contains control characters"));
    }
    Ok(())
}

/// Encrypts and decrypts names. The key is wiped on drop.
pub(super) struct NameCipher {
    key: Zeroizing<[u8; 64]>,
    /// Encrypted prefixes by folder. Encrypting a segment costs three AES passes and two key
    /// schedules, and nearly every name is in a recently used folder.
    prefix_cache: RwLock<HashMap<Box<str>, Arc<[u8]>>>,
}

impl NameCipher {
    pub(super) fn new(key: &Zeroizing<[u8; 64]>) -> Self {
        Self {
            key: key.clone(),
            prefix_cache: RwLock::default(),
        }
    }

    pub(super) fn key(&self, path: &str) -> Result<Vec<u8>, BarrierError> {
        validate_path(path)?;
        self.encode(path, LEAF_FLAG)
    }

    pub(super) fn prefix(&self, folder: &str) -> Result<Vec<u8>, BarrierError> {
        if folder.is_empty() {
            return Ok(vec![ENCRYPTED_KEY_TAG]);
        }
        validate_path(folder)?;
        self.encode(folder, 0)
    }

    pub(super) fn child(
        &self,
        folder: &str,
        stored_key: &[u8],
    ) -> Result<DecodedChild, BarrierError> {
        let mut prefix = self.prefix(folder)?;
        let below = stored_key
            .strip_prefix(prefix.as_slice())
            .ok_or(BarrierError::Damaged)?;

        let (len, rest) = below
            .split_first_chunk::<2>()
            .ok_or(BarrierError::Damaged)?;
        let length_field = u16::from_be_bytes(*len);
        let is_folder = length_field & LEAF_FLAG == 0;
        let segment = rest
            .get(..usize::from(length_field & !LEAF_FLAG))
            .ok_or(BarrierError::Damaged)?;
        if is_folder == (segment.len() == rest.len()) {
            // The leaf flag must be set on the segment that ends the key, and on no other.
            return Err(BarrierError::Damaged);
        }

        let plaintext = self
            .siv()
            .decrypt([folder.as_bytes()], segment)
            .map_err(|_| BarrierError::Damaged)?;
        let name = String::from_utf8(plaintext).map_err(|_| BarrierError::Damaged)?;

        prefix.extend_from_slice(len);
        prefix.extend_from_slice(segment);
        if is_folder {
            // No length field starts with 0xFF, so this sorts after everything below the child.
            prefix.push(0xFF);
        }
        Ok(DecodedChild {
            name,
            is_folder,
            skip_to: prefix,
        })
    }

    /// `path` must be validated. `last_segment_flag` is ORed into the length field of the last
    /// segment.
    fn encode(&self, path: &str, last_segment_flag: u16) -> Result<Vec<u8>, BarrierError> {
        let Some((parent, segment)) = path.rsplit_once('/') else {
            return self.append_segment(&[ENCRYPTED_KEY_TAG], "", path, last_segment_flag);
        };
        let folder = self.folder_prefix(parent)?;
        self.append_segment(&folder, parent, segment, last_segment_flag)
    }

    /// Returns the encrypted prefix of `folder`, which must be validated.
    fn folder_prefix(&self, folder: &str) -> Result<Arc<[u8]>, BarrierError> {
        let cache = read_lock(&self.prefix_cache);
        if let Some(prefix) = cache.get(folder) {
            return Ok(Arc::clone(prefix));
        }
        drop(cache);

        let mut prefix = vec![ENCRYPTED_KEY_TAG];
        let mut parent = "";
        let mut start = 0;
        for segment in folder.split('/') {
            prefix = self.append_segment(&prefix, parent, segment, 0)?;
            let end = start + segment.len();
            parent = folder.get(..end).unwrap_or_default();
            start = end + 1;
        }
        let prefix: Arc<[u8]> = prefix.into();

        let mut cache = write_lock(&self.prefix_cache);
        if cache.len() >= MAX_CACHED_FOLDERS {
            cache.clear();
        }
        cache.insert(folder.into(), Arc::clone(&prefix));
        Ok(prefix)
    }

    /// Returns `prefix`, the encrypted prefix of the folder `parent`, followed by the encrypted
    /// `segment`.
    fn append_segment(
        &self,
        prefix: &[u8],
        parent: &str,
        segment: &str,
        flag: u16,
    ) -> Result<Vec<u8>, BarrierError> {
        let ciphertext = self
            .siv()
            .encrypt([parent.as_bytes()], segment.as_bytes())
            .map_err(|_| BarrierError::Damaged)?;
        let len = u16::try_from(ciphertext.len()).map_err(|_| BarrierError::Path("too long"))?;
        let mut out = Vec::with_capacity(prefix.len() + 2 + ciphertext.len());
        out.extend_from_slice(prefix);
        out.extend_from_slice(&(len | flag).to_be_bytes());
        out.extend_from_slice(&ciphertext);
        Ok(out)
    }

    fn siv(&self) -> Aes256Siv {
        Aes256Siv::new((&*self.key).into())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn names() -> NameCipher {
        NameCipher::new(&Zeroizing::new([7; 64]))
    }

    #[test]
    fn paths_are_checked() {
        let long = "a".repeat(MAX_PATH_BYTES + 1);
        for (path, ok) in [
            ("a", true),
            ("kv/app/db", true),
            ("kv/é/😀 x", true),
            ("kv/.", true),
            ("kv/a..b", true),
            ("", false),
            ("/a", false),
            ("a/", false),
            ("a//b", false),
            ("a/../b", false),
            ("..", false),
            ("a\0", false),
            ("a\n/b", false),
            (long.as_str(), false),
            (&long[1..], true),
        ] {
            match names().key(path) {
                Ok(_) => assert!(ok, "{path:.20}"),
                Err(error) => assert!(!ok && matches!(error, BarrierError::Path(_)), "{path:.20}"),
            }
        }
        assert_eq!(names().prefix("").unwrap(), [ENCRYPTED_KEY_TAG]);
        assert_eq!(
            names().prefix("a/"),
            Err(BarrierError::Path("a segment is empty"))
        );
        assert_eq!(core_key("core/x"), b"\x01core/x");
    }

    #[test]
    fn names_are_hidden_deterministic_and_bound_to_their_folder() {
        let names = names();
        let key = names.key("kv/supersecret").unwrap();
        assert_eq!(key, names.key("kv/supersecret").unwrap());
        assert!(!key.windows(5).any(|w| w == b"super"));
        let (a, b) = (names.key("a/x").unwrap(), names.key("b/x").unwrap());
        assert_ne!(
            a[a.len() - 17..],
            b[b.len() - 17..],
            "same name, other folder"
        );
        let other = NameCipher::new(&Zeroizing::new([8; 64]));
        assert_ne!(key, other.key("kv/supersecret").unwrap());
        assert_eq!(other.child("kv", &key), Err(BarrierError::Damaged));
    }

    #[test]
    fn a_value_and_a_folder_with_the_same_name_do_not_collide() {
        let names = names();
        let (value, below) = (names.key("a").unwrap(), names.key("a/b").unwrap());
        let folder = names.prefix("a").unwrap();
        assert!(below.starts_with(&folder));
        assert!(!value.starts_with(&folder));
        let child = names.child("", &value).unwrap();
        assert_eq!((child.name.as_str(), child.is_folder), ("a", false));
        assert_eq!(child.skip_to, value);
        let child = names.child("", &below).unwrap();
        assert_eq!((child.name.as_str(), child.is_folder), ("a", true));
        assert!(child.skip_to > below && child.skip_to.starts_with(&folder));
        assert_eq!(names.child("a", &value), Err(BarrierError::Damaged));
        assert_eq!(names.child("b", &below), Err(BarrierError::Damaged));
    }

    #[test]
    fn the_prefix_cache_is_bounded_and_does_not_change_stored_keys() {
        let warm = names();
        for n in 0..MAX_CACHED_FOLDERS + 10 {
            warm.key(&format!("kv/{n}/a")).unwrap();
            assert!(warm.prefix_cache.read().unwrap().len() <= MAX_CACHED_FOLDERS);
        }
        for path in ["kv/7/a", "kv/7/b", "kv/7", "kv", "kv/7/a/deep/er"] {
            assert_eq!(warm.key(path).unwrap(), names().key(path).unwrap());
            assert_eq!(warm.key(path).unwrap(), names().key(path).unwrap());
        }
    }

    #[test]
    fn every_bit_flip_and_truncation_of_a_stored_key_is_rejected() {
        let names = names();
        let key = names.key("ab/cd").unwrap();
        let first = names.prefix("ab").unwrap().len();
        for at in 0..key.len() {
            let cut = names.child("", &key[..at]);
            // A key truncated after its first segment still yields the top folder. Real stored keys
            // are never truncated.
            assert_eq!(
                cut.err(),
                (at <= first).then_some(BarrierError::Damaged),
                "truncated at {at}"
            );
            assert_eq!(
                names.child("ab", &key[..at]),
                Err(BarrierError::Damaged),
                "truncated at {at}"
            );
            for bit in 0..8 {
                let mut bad = key.clone();
                bad[at] ^= 1 << bit;
                assert_eq!(
                    names.child("ab", &bad),
                    Err(BarrierError::Damaged),
                    "byte {at} bit {bit}"
                );
            }
        }
    }

    proptest! {
        #[test]
        fn arbitrary_stored_keys_are_rejected_without_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            let names = names();
            let mut key = vec![ENCRYPTED_KEY_TAG];
            key.extend_from_slice(&bytes);
            prop_assert_eq!(names.child("", &key), Err(BarrierError::Damaged));
            prop_assert_eq!(names.child("a", &bytes), Err(BarrierError::Damaged));
        }

        /// Listing by prefix with `skip_to` finds exactly the children, each once.
        #[test]
        fn listing_finds_each_child_once(paths in proptest::collection::btree_set("[ab]{1,2}(/[ab]{1,2}){0,3}", 1..30), folder in "|[ab]{1,2}") {
            let names = names();
            let stored: BTreeMap<Vec<u8>, &String> =
                paths.iter().map(|p| (names.key(p).unwrap(), p)).collect();
            let prefix = names.prefix(&folder).unwrap();
            let mut found = Vec::new();
            let mut after = prefix.clone();
            while let Some((key, _)) = stored
                .range((std::ops::Bound::Excluded(after.clone()), std::ops::Bound::Unbounded))
                .next()
                .filter(|(key, _)| key.starts_with(&prefix))
            {
                let child = names.child(&folder, key).unwrap();
                found.push(format!("{}{}", child.name, if child.is_folder { "/" } else { "" }));
                after = child.skip_to;
            }
            found.sort();
            let mut want: Vec<String> = paths
                .iter()
                .filter_map(|p| if folder.is_empty() { Some(p.as_str()) } else { p.strip_prefix(&format!("{folder}/")) })
                .map(|rest| match rest.split_once('/') {
                    Some((name, _)) => format!("{name}/"),
                    None => rest.to_owned(),
                })
                .collect();
            want.sort();
            want.dedup();
            prop_assert_eq!(found, want);
        }
    }
}
