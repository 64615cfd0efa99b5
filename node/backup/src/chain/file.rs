//! A change file: magic, header length, JSON header, encrypted changes.
//!
//! Invariants
//! - The header can be read without a key, but is authenticated only once the body has been
//!   decrypted.
//! - Reading allocates in proportion to the input, which is bounded.
//!
//! `put_count` is an upper bound on the cluster's put count: the number of values ever encrypted,
//! which limits the use of a barrier key.
//!
//! *Rows* are the stored values in the changes. To *open* the body is to decrypt it, with `bound`
//! as associated data: a path that contains the digest of the header.

use std::{
    collections::BTreeSet,
    io::{self, Read as _},
};

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use strongroom_kit::time::UnixMillis;
use strongroom_raft::{AppliedChange, KeyEffect, LogIndex};
use strongroom_seal::{
    config::SealConfig,
    needs::SealKeyRequirements,
    physical::PhysicalKeyName,
    wrap::{SealWrapper, wrapped_by},
};

use crate::timeline::TimelineId;

pub(super) const MAGIC: &[u8] = b"SRCHANGE";
pub(super) const FORMAT: u32 = 1;
const MAX_HEADER: usize = 4 << 20;
/// The size limit of a change file.
pub const MAX_FILE: usize = 256 << 20;

/// The plaintext part. IDs and digests are in hex.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Header {
    pub cluster: String,
    pub timeline: TimelineId,
    pub chain: String,
    /// The file holds all changes in `(after, through]`.
    pub after: LogIndex,
    pub through: LogIndex,
    pub term: u64,
    pub put_count: u64,
    /// The time range that the file covers. Times never decrease along a chain.
    pub first_ms: UnixMillis,
    pub last_ms: UnixMillis,
    /// The SHA-256 of the file before it, or of the base.
    pub previous: String,
    /// The seal keys that are needed to decrypt this file, the change files before it, and their
    /// rows.
    pub keys: Vec<PhysicalKeyName>,
    /// The seal configuration for decrypting the body. It may list keys that are newer than the
    /// base.
    pub seal: SealConfig,
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("invalid change file: {reason}"),
    )
}

pub fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Like [`sha256`], in constant memory. Blocks.
pub fn sha256_of_stream(mut input: impl io::Read) -> io::Result<String> {
    let mut hash = Sha256::new();
    let mut piece = Vec::new();
    while input.by_ref().take(1 << 20).read_to_end(&mut piece)? > 0 {
        hash.update(&piece);
        piece.clear();
    }
    Ok(hex::encode(hash.finalize()))
}

/// The path that is the body's associated data, and so binds the body to the header.
fn path(encoded_header: &[u8]) -> String {
    format!("core/backup/{}", sha256(encoded_header))
}

fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend((bytes.len() as u64).to_be_bytes());
    out.extend_from_slice(bytes);
}

fn number(input: &mut Bytes) -> io::Result<u64> {
    input.try_get_u64().map_err(|_| invalid("it is truncated"))
}

fn take(input: &mut Bytes) -> io::Result<Bytes> {
    let length = usize::try_from(number(input)?).ok();
    let length = length.filter(|length| *length <= input.len());
    Ok(input.split_to(length.ok_or_else(|| invalid("it is truncated"))?))
}

/// Builds a change file. Adds the names of the seal keys that are needed to decrypt it to `header`.
pub async fn write(
    header: &mut Header,
    changes: &[AppliedChange],
    wrapper: &SealWrapper,
) -> io::Result<Vec<u8>> {
    let (mut body, mut needs) = (Vec::new(), SealKeyRequirements::default());
    for change in changes {
        for value in [change.index, change.time_ms, change.effects.len() as u64] {
            body.extend(value.to_be_bytes());
        }
        for effect in &change.effects {
            match effect {
                KeyEffect::Put { key, value } => {
                    body.push(1);
                    put(&mut body, key);
                    put(&mut body, value);
                    needs.add(value);
                }
                KeyEffect::Delete { key } => {
                    body.push(0);
                    put(&mut body, key);
                }
            }
        }
    }

    let mut versions: BTreeSet<u32> = needs
        .wrappings()
        .iter()
        .map(|wrapping| wrapping.version)
        .collect();
    versions.extend(header.seal.active().map(|key| key.version));
    // During a seal key rotation, `wrapper` may use a key that the header does not list yet. The
    // second attempt lists that key, and encrypts the body again for the changed header.
    for _ in 0..2 {
        for version in &versions {
            for key in header.seal.keys_of_version(*version) {
                if !header.keys.contains(&key) {
                    header.keys.push(key);
                }
            }
        }
        let mut file = MAGIC.to_vec();
        file.extend(FORMAT.to_be_bytes());
        put(&mut file, &serde_json::to_vec(&*header)?);

        if file.len() > MAX_HEADER {
            return Err(invalid("the header is too large"));
        }

        let bound = path(&file);
        #[expect(clippy::disallowed_methods, reason = "encrypts a change file")]
        let sealed = Box::pin(wrapper.wrap(&bound, &body))
            .await
            .map_err(io::Error::other)?;
        let version = wrapped_by(&sealed)
            .filter(|version| header.seal.keys().iter().any(|key| key.version == *version));
        let Some(version) = version else { break };
        if !versions.insert(version) {
            file.extend(sealed);
            if file.len() > MAX_FILE {
                return Err(invalid("it is too large"));
            }
            return Ok(file);
        }
    }
    Err(io::Error::other("the seal key is being rotated"))
}

/// A file whose body is still encrypted.
pub struct ChangeFile {
    pub header: Header,
    bound: String,
    sealed: Bytes,
}

impl ChangeFile {
    /// Parses the header, which needs no key.
    pub fn parse(file: &Bytes) -> io::Result<Self> {
        if !file.starts_with(MAGIC) || file.len() > MAX_FILE {
            return Err(invalid("it has another file type or is too large"));
        }
        let mut rest = file.slice(MAGIC.len()..);
        if rest.try_get_u32().ok() != Some(FORMAT) {
            return Err(invalid("this version does not support its format"));
        }
        let json = take(&mut rest)?;
        if json.len() > MAX_HEADER {
            return Err(invalid("the header is too large"));
        }
        let header: Header =
            serde_json::from_slice(&json).map_err(|_| invalid("the header cannot be parsed"))?;
        if header.after >= header.through || header.first_ms > header.last_ms {
            return Err(invalid("the header's range is empty"));
        }
        let bound = path(&file.slice(..file.len() - rest.len()));
        Ok(Self {
            header,
            bound,
            sealed: rest,
        })
    }

    /// The encrypted body.
    pub fn sealed(&self) -> &[u8] {
        &self.sealed
    }

    /// Decrypts the changes, which authenticates the header. `wrapper` must know the keys of
    /// [`Header::seal`].
    pub async fn open(&self, wrapper: &SealWrapper) -> io::Result<Vec<AppliedChange>> {
        #[expect(clippy::disallowed_methods, reason = "decrypts a change file")]
        let body = Box::pin(wrapper.unwrap(&self.bound, &self.sealed)).await;
        self.parse_changes(body.map_err(io::Error::other)?)
    }

    /// Parses the decrypted body.
    pub(super) fn parse_changes(&self, mut body: Bytes) -> io::Result<Vec<AppliedChange>> {
        let mut changes = Vec::new();
        let mut last = self.header.after;
        while !body.is_empty() {
            let index = LogIndex(number(&mut body)?);
            let time_ms = number(&mut body)?;
            if index <= last || index > self.header.through {
                return Err(invalid("a change is out of order"));
            }
            last = index;
            let mut effects = Vec::new();
            for _ in 0..number(&mut body)? {
                let kind = body.try_get_u8().ok();
                let key = take(&mut body)?;
                effects.push(match kind {
                    Some(0) => KeyEffect::Delete { key },
                    Some(1) => KeyEffect::Put {
                        key,
                        value: take(&mut body)?,
                    },
                    Some(_) | None => return Err(invalid("a change has an unknown type")),
                });
            }
            changes.push(AppliedChange {
                index: index.0,
                time_ms,
                effects,
            });
        }
        Ok(changes)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use strongroom_seal::{
        config::ShareConfig,
        hsm::{Hsm, HsmError, StaticKey},
    };
    use zeroize::Zeroizing;

    use super::*;

    #[tokio::test]
    async fn a_file_does_not_decrypt_if_truncated_or_if_its_header_is_altered() {
        let key = StaticKey::new("k".to_owned(), Zeroizing::new([1; 32]));
        let hsm = Hsm::with_static_keys(vec![Arc::new(key)]);
        let intent = Box::pin(hsm.plan_key()).await.unwrap();
        let key = Box::pin(hsm.establish_key(&intent)).await.unwrap();
        let seal = SealConfig::new(
            ShareConfig {
                shares: 1,
                threshold: 1,
            },
            vec![key],
        );
        hsm.open(&seal).await.unwrap();
        let wrapper = SealWrapper::new(hsm);
        let mut header = Header {
            cluster: "c".to_owned(),
            timeline: [2; 16].into(),
            chain: "chain-1".to_owned(),
            after: LogIndex(1),
            through: LogIndex(3),
            term: 1,
            put_count: 1,
            first_ms: UnixMillis(4),
            last_ms: UnixMillis(4),
            previous: String::new(),
            keys: Vec::new(),
            seal,
        };
        let effects = vec![
            KeyEffect::Put {
                key: "name".into(),
                value: "value".into(),
            },
            KeyEffect::Delete { key: "old".into() },
        ];
        let changes = [AppliedChange {
            index: 2,
            time_ms: 4,
            effects,
        }];
        let mut bytes = write(&mut header, &changes, &wrapper).await.unwrap();
        assert!(!header.keys.is_empty());

        let whole = Bytes::from(bytes.clone());
        let file = ChangeFile::parse(&whole).unwrap();
        assert_eq!(file.header, header);
        let read = file.open(&wrapper).await.unwrap();
        assert_eq!((read.len(), read[0].index, read[0].time_ms), (1, 2, 4));
        assert!(
            matches!(&read[0].effects[..], [KeyEffect::Put { key, value }, KeyEffect::Delete { .. }] if key == "name" && value == "value")
        );

        let refusal = async |file: ChangeFile| {
            let error = file.open(&wrapper).await.err().unwrap();
            error.downcast::<HsmError>().unwrap()
        };
        for length in 0..whole.len() {
            if let Ok(cut) = ChangeFile::parse(&whole.slice(..length)) {
                assert_eq!(refusal(cut).await, HsmError::Rejected, "{length}");
            }
        }
        let at = bytes
            .windows(7)
            .position(|text| text == b"chain-1")
            .unwrap();
        bytes[at + 6] = b'2';
        let altered = ChangeFile::parse(&bytes.into()).unwrap();
        assert_eq!(refusal(altered).await, HsmError::Rejected);
    }
}
