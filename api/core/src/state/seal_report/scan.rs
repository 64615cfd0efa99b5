//! Counts the headers of the values in one folder, and the cursor by which a count continues in another request.

use std::{collections::BTreeMap, time::Instant};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use strongroom_kit::Failure;

use super::secrets::{Secrets, is_in};
use crate::{
    ports::{Outer, ValueHeader},
    state::{
        mounts::{Mount, MountTable},
        token, wrapped,
    },
    storage::{Layer, Storage, StorageError},
};

/// Stored keys that are in memory at once. Values are read one at a time.
const KEYS_AT_ONCE: usize = 256;

/// What a value is, by its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    RootToken,
    Token,
    /// It has the layer of its mount.
    Secret,
    Other,
    /// Its name does not decrypt.
    Unnamed,
    /// A wrapped response that needs only the barrier.
    WrappedBarrier,
    /// A wrapped response that needs an envelope.
    WrappedEnvelope,
    /// A wrapped response that needs direct seal wrap.
    WrappedDirect,
    /// A response that is stored for a retry. It has no path.
    Replay,
}

/// Stands for a folder in a [`Position`]: the responses that are stored for retries.
pub(super) const REPLAYS: &str = "replays";

/// Numbers of values.
pub(super) type Tally = BTreeMap<(Class, ValueHeader), u64>;

/// The work that is left for one response.
pub(crate) struct Budget {
    pub(crate) values: usize,
    pub(crate) until: Instant,
}

impl Budget {
    /// Whether some is left after one more value.
    pub(super) fn spend(&mut self) -> bool {
        self.values = self.values.saturating_sub(1);
        self.values > 0 && Instant::now() < self.until
    }
}

/// How far a report is. It holds the counts of the current folder, so that no response has a partial count.
#[derive(Default)]
pub(crate) struct Position {
    /// The folder that is being counted. Those that sort before it are done.
    pub(super) folder: String,
    /// The last stored key that was counted, which is an encrypted name. Empty at the start of a folder. In [`REPLAYS`], a log
    /// index in decimal.
    pub(super) after: Vec<u8>,
    pub(super) tally: Tally,
}

/// Class, outer layer, version, parts and count.
type Counted = (usize, usize, u32, u8, u64);

impl Position {
    pub(super) fn start_of(folder: String) -> Self {
        Self {
            folder,
            ..Self::default()
        }
    }

    /// Counts values until the folder ends (`true`) or the budget does.
    pub(super) async fn count(
        &mut self,
        storage: &Storage,
        table: &MountTable,
        mount: Option<&Mount>,
        header: &(dyn Fn(&[u8]) -> ValueHeader + Sync),
        budget: &mut Budget,
    ) -> Result<bool, StorageError> {
        if self.folder == REPLAYS {
            return self.count_replays(storage, header, budget).await;
        }
        let secrets = Secrets::of(mount.map_or("", |mount| &mount.kind));
        let cubbyhole = mount.filter(|mount| mount.kind == "cubbyhole");
        loop {
            let after = Some(self.after.as_slice()).filter(|key| !key.is_empty());
            let keys = storage.keys_after(&self.folder, after, KEYS_AT_ONCE);
            let keys = keys.await?;
            for key in &keys {
                if let Some(value) = storage.stored_value(key).await? {
                    let path = storage.barrier().path(key).ok().flatten();
                    let class = match (path, cubbyhole) {
                        (None, _) => Class::Unnamed,
                        (Some(path), None) => self.class(&path, secrets),
                        (Some(path), Some(cubbyhole)) => {
                            cubbyhole_class(storage, table, cubbyhole, &path, &value).await?
                        }
                    };
                    *self.tally.entry((class, header(&value))).or_default() += 1;
                }
                self.after.clear();
                self.after.extend_from_slice(key);
                if !budget.spend() {
                    return Ok(false);
                }
            }
            if keys.len() < KEYS_AT_ONCE {
                return Ok(true);
            }
            tokio::task::yield_now().await;
        }
    }

    async fn count_replays(
        &mut self,
        storage: &Storage,
        header: &(dyn Fn(&[u8]) -> ValueHeader + Sync),
        budget: &mut Budget,
    ) -> Result<bool, StorageError> {
        loop {
            let after = String::from_utf8_lossy(&self.after).parse().unwrap_or(0);
            let found = storage.responses_after(after, KEYS_AT_ONCE).await?;
            for (index, stored) in &found {
                self.after = index.to_string().into_bytes();
                if !stored.is_empty() {
                    *self
                        .tally
                        .entry((Class::Replay, header(stored)))
                        .or_default() += 1;
                    if !budget.spend() {
                        return Ok(false);
                    }
                }
            }
            if found.len() < KEYS_AT_ONCE {
                return Ok(true);
            }
            if Instant::now() >= budget.until {
                return Ok(false);
            }
        }
    }

    fn class(&self, path: &str, secrets: Secrets) -> Class {
        let inside = path.get(self.folder.len() + 1..).unwrap_or_default();
        if is_in(path, token::ROOT) {
            Class::RootToken
        } else if is_in(path, token::ORDINARY) {
            Class::Token
        } else if secrets.contain(inside) {
            Class::Secret
        } else {
            Class::Other
        }
    }

    pub(super) fn to_cursor(&self, storage: &Storage) -> String {
        let tally = self.tally.iter().map(|((class, header), count)| {
            let outer = header.outer as usize;
            (*class as usize, outer, header.version, header.parts, *count)
        });
        let tally: Vec<Counted> = tally.collect();
        let json = serde_json::json!([self.folder, tally]).to_string();
        let [json, after] =
            [json.as_bytes(), &self.after].map(|it| BASE64_URL_SAFE_NO_PAD.encode(it));
        let body = format!("{json}.{after}");
        format!("{body}.{}", tag(storage, &body))
    }

    /// Accepts only a cursor of this cluster since its last restore: any other could skip values or change counts.
    pub(crate) fn from_cursor(storage: &Storage, cursor: &str) -> Result<Self, Failure> {
        let signed = cursor.rsplit_once('.');
        let signed = signed.filter(|(body, given)| tag(storage, body) == *given);
        signed.and_then(|(body, _)| Self::parse(body)).ok_or_else(|| {
            Failure::bad(
                "the cursor is not valid, or a snapshot was restored since it was issued; start the report again",
            )
        })
    }

    fn parse(body: &str) -> Option<Self> {
        use {Class as C, Outer as O};
        #[rustfmt::skip]
        let classes = [
            C::RootToken, C::Token, C::Secret, C::Other, C::Unnamed, C::WrappedBarrier, C::WrappedEnvelope, C::WrappedDirect, C::Replay,
        ];
        #[rustfmt::skip]
        let outers = [O::Unrecognized, O::Barrier, O::Envelope, O::EnvelopeOnly, O::Whole, O::Direct];
        let (json, after) = body.split_once('.')?;
        let json = BASE64_URL_SAFE_NO_PAD.decode(json).ok()?;
        let (folder, counted): (String, Vec<Counted>) = serde_json::from_slice(&json).ok()?;
        let mut tally = Tally::new();
        for (class, outer, version, parts, count) in counted {
            let class = classes.into_iter().find(|it| *it as usize == class)?;
            let header = ValueHeader {
                outer: outers.into_iter().find(|it| *it as usize == outer)?,
                version,
                parts,
            };
            tally.insert((class, header), count);
        }
        Some(Self {
            folder,
            after: BASE64_URL_SAFE_NO_PAD.decode(after).ok()?,
            tally,
        })
    }
}

/// A wrapped response needs the layer of the mount that produced it. Once that or its token is gone, it needs the one that it has.
async fn cubbyhole_class(
    storage: &Storage,
    table: &MountTable,
    cubbyhole: &Mount,
    path: &str,
    stored: &[u8],
) -> Result<Class, StorageError> {
    let token = wrapped::token_of(storage, cubbyhole, path).await?;
    let producer = token.as_ref().and_then(|it| wrapped::producer(table, it));
    let required = producer.map_or_else(|| storage.layer_of(stored), Mount::data_layer);
    Ok(match required {
        Layer::Barrier if token.is_none() => Class::Secret,
        Layer::Barrier => Class::WrappedBarrier,
        Layer::SealWrapped | Layer::HsmSealed => Class::WrappedEnvelope,
        Layer::Direct { .. } => Class::WrappedDirect,
    })
}

/// It guards against mistakes, not against the caller, who could as well alter the report.
fn tag(storage: &Storage, body: &str) -> String {
    let barrier = storage.barrier();
    let signed = format!("{}.{body}", barrier.keys_in_use().restores);
    BASE64_URL_SAFE_NO_PAD.encode(barrier.hmac("seal-report", signed.as_bytes()))
}
