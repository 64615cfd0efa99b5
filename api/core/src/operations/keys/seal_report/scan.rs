//! Counts the headers of the values in one folder, verifies the values on request, and encodes the
//! cursor with which another request continues.
//!
//! It serves the seal report, which shows the layer and key of every stored value. `Whole` is a
//! value that the seal key has encrypted in one call, and `EnvelopeOnly` one that it could not.

use std::{collections::BTreeMap, time::Instant};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use strongroom_kit::Failure;

use super::{
    secrets::{MountSecretPaths, is_in_folder},
    verification::{EncodedProgress, VerificationProgress},
};
use crate::{
    ports::{OuterEncryption, PageLimit, ValueHeader, VersionedValue},
    state::{
        mounts::{Mount, MountTable},
        response_wrapping, token,
    },
    storage::{Layer, PathDecoder, Storage, StorageError},
};

/// The number of values that are read at once.
const KEY_PAGE_SIZE: usize = 256;

/// The kind of a stored value, as determined by its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StoredValueClass {
    RootToken,
    Token,
    /// A value that needs the layer of its mount.
    Secret,
    Other,
    /// A value whose name cannot be decrypted.
    UndecryptableName,
    /// A wrapped response (response wrapping) that needs only the barrier.
    WrappedBarrier,
    /// A wrapped response that needs envelope seal wrap.
    WrappedEnvelope,
    /// A wrapped response that needs direct seal wrap.
    WrappedDirect,
    /// A response that is stored for a retry. It has no path.
    StoredResponse,
    /// Like `Secret`, for what a KMIP mount seal-wraps besides the material of its objects.
    KmipSupport,
}

/// A pseudo-folder name in a [`SealReportPosition`], for the responses that are stored for retries
/// and have no path.
pub(super) const STORED_RESPONSES_FOLDER: &str = "replays";

/// The number of values by class and header.
pub(super) type HeaderCounts = BTreeMap<(StoredValueClass, ValueHeader), u64>;

/// The amount of work that may still be done for one page of the report.
pub(crate) struct SealReportBudget {
    pub(crate) remaining_values: usize,
    pub(crate) deadline: Instant,
}

impl SealReportBudget {
    /// Deducts one value from the budget, and returns whether any budget is left.
    pub(super) fn spend(&mut self) -> bool {
        self.remaining_values = self.remaining_values.saturating_sub(1);
        self.remaining_values > 0 && Instant::now() < self.deadline
    }
}

/// The position of a report. It includes the counts of the current folder, so that no page has a
/// partial count.
#[derive(Default)]
pub(crate) struct SealReportPosition {
    /// The folder that is being counted. Those that sort before it are done.
    pub(super) folder: String,
    /// The last stored key that was counted, which is an encrypted name. Empty at the start of a
    /// folder. In [`STORED_RESPONSES_FOLDER`], a log index in decimal.
    pub(super) after: Vec<u8>,
    pub(super) counts: HeaderCounts,
    /// Set if the report decrypts the values.
    pub(super) verification: Option<VerificationProgress>,
}

/// Class, outer layer, version, parts and count.
type EncodedHeaderCount = (usize, usize, u32, u8, u64);

impl SealReportPosition {
    /// The start of a report, which decrypts every value if `verifies`.
    pub(crate) fn start(verifies: bool) -> Self {
        Self {
            verification: verifies.then(VerificationProgress::default),
            ..Self::default()
        }
    }

    /// Whether the report decrypts the values.
    pub(crate) fn verifies(&self) -> bool {
        self.verification.is_some()
    }

    pub(super) fn start_of(folder: String) -> Self {
        Self {
            folder,
            ..Self::default()
        }
    }

    /// Counts values until the folder is finished (`true`) or the budget is exhausted (`false`).
    pub(super) async fn count_folder(
        &mut self,
        storage: &Storage,
        table: &MountTable,
        mount: Option<&Mount>,
        parse_header: &(dyn Fn(&[u8]) -> ValueHeader + Sync),
        budget: &mut SealReportBudget,
    ) -> Result<bool, StorageError> {
        if self.folder == STORED_RESPONSES_FOLDER {
            return self
                .count_stored_responses(storage, parse_header, budget)
                .await;
        }

        let secrets = MountSecretPaths::for_mount(mount);
        let cubbyhole = mount.filter(|mount| mount.kind == "cubbyhole");
        let mut paths = PathDecoder::default();
        loop {
            let after = Some(self.after.as_slice()).filter(|key| !key.is_empty());
            let limit = PageLimit::of_values(KEY_PAGE_SIZE);
            let entries = storage.entries_after(&self.folder, after, limit).await?;
            if entries.is_empty() {
                return Ok(true);
            }
            for (key, VersionedValue { value, .. }) in entries {
                let path = paths.path(storage.barrier(), &key).ok().flatten();
                if let Some(verification) = &mut self.verification {
                    let failure = match &path {
                        Some(path) => storage.verification_failure(path, &value).await?,
                        None => Some("their names are damaged".to_owned()),
                    };
                    verification.record(failure);
                }
                let class = match (path, cubbyhole) {
                    (None, _) => StoredValueClass::UndecryptableName,
                    (Some(path), None) => self.classify(&path, secrets),
                    (Some(path), Some(cubbyhole)) => {
                        cubbyhole_class(storage, table, cubbyhole, &path, &value).await?
                    }
                };
                *self
                    .counts
                    .entry((class, parse_header(&value)))
                    .or_default() += 1;

                self.after = key.into();
                if !budget.spend() {
                    return Ok(false);
                }
            }
        }
    }

    async fn count_stored_responses(
        &mut self,
        storage: &Storage,
        parse_header: &(dyn Fn(&[u8]) -> ValueHeader + Sync),
        budget: &mut SealReportBudget,
    ) -> Result<bool, StorageError> {
        loop {
            let after = String::from_utf8_lossy(&self.after).parse().unwrap_or(0);
            let responses = storage.responses_after(after, KEY_PAGE_SIZE).await?;
            for (index, stored) in &responses {
                self.after = index.to_string().into_bytes();
                if !stored.is_empty() {
                    *self
                        .counts
                        .entry((StoredValueClass::StoredResponse, parse_header(stored)))
                        .or_default() += 1;
                    // A response is bound to its request ID, which only a retry supplies.
                    if let Some(verification) = &mut self.verification {
                        verification.totals.skipped += 1;
                    }
                    if !budget.spend() {
                        return Ok(false);
                    }
                }
            }
            if responses.len() < KEY_PAGE_SIZE {
                return Ok(true);
            }
            if Instant::now() >= budget.deadline {
                return Ok(false);
            }
        }
    }

    fn classify(&self, path: &str, secrets: MountSecretPaths) -> StoredValueClass {
        let relative_path = path.get(self.folder.len() + 1..).unwrap_or_default();
        if is_in_folder(path, token::ROOT_TOKENS_FOLDER) {
            StoredValueClass::RootToken
        } else if is_in_folder(path, token::NON_ROOT_TOKENS_FOLDER) {
            StoredValueClass::Token
        } else if secrets.contains(relative_path) {
            StoredValueClass::Secret
        } else if secrets.is_kmip_support(relative_path) {
            StoredValueClass::KmipSupport
        } else {
            StoredValueClass::Other
        }
    }

    pub(super) fn to_cursor(&self, storage: &Storage) -> String {
        let tally = self.counts.iter().map(|((class, header), count)| {
            let outer = header.outer as usize;
            (*class as usize, outer, header.version, header.parts, *count)
        });
        let tally: Vec<EncodedHeaderCount> = tally.collect();
        // Version 0.2.0 continues the first form. It rejects the second, as it cannot verify.
        let json = match &self.verification {
            None => serde_json::json!([self.folder, tally]),
            Some(progress) => serde_json::json!([self.folder, tally, progress.to_tuple()]),
        };
        let json = json.to_string();
        let [json, after] =
            [json.as_bytes(), &self.after].map(|bytes| BASE64_URL_SAFE_NO_PAD.encode(bytes));
        let body = format!("{json}.{after}");
        format!("{body}.{}", cursor_mac(storage, &body))
    }

    /// Accepts only a cursor of this cluster since its last restore: any other could skip values or
    /// change counts.
    pub(crate) fn from_cursor(storage: &Storage, cursor: &str) -> Result<Self, Failure> {
        let signed = cursor.rsplit_once('.');
        let signed = signed.filter(|(body, mac)| cursor_mac(storage, body) == *mac);
        signed
            .and_then(|(body, _)| Self::parse(body))
            .ok_or_else(|| {
                Failure::bad_request(
                    "the cursor is not valid, or a snapshot was restored since it was issued; \
                 start the report again",
                )
            })
    }

    fn parse(body: &str) -> Option<Self> {
        use {OuterEncryption as O, StoredValueClass as C};
        #[rustfmt::skip]
        let classes = [
            C::RootToken, C::Token, C::Secret, C::Other, C::UndecryptableName, C::WrappedBarrier, C::WrappedEnvelope, C::WrappedDirect, C::StoredResponse,
            C::KmipSupport,
        ];
        #[rustfmt::skip]
        let outers = [O::Unrecognized, O::Barrier, O::Envelope, O::EnvelopeOnly, O::Whole, O::Direct];
        let (json, after) = body.split_once('.')?;
        let json = BASE64_URL_SAFE_NO_PAD.decode(json).ok()?;
        let verifying: Option<(String, Vec<EncodedHeaderCount>, EncodedProgress)> =
            serde_json::from_slice(&json).ok();
        let ((folder, encoded_counts), progress) = match verifying {
            Some((folder, counts, progress)) => ((folder, counts), Some(progress)),
            None => (serde_json::from_slice(&json).ok()?, None),
        };

        let mut tally = HeaderCounts::new();
        for (class, outer, version, parts, count) in encoded_counts {
            let class = classes
                .into_iter()
                .find(|candidate| *candidate as usize == class)?;
            let header = ValueHeader {
                outer: outers
                    .into_iter()
                    .find(|candidate| *candidate as usize == outer)?,
                version,
                parts,
            };
            tally.insert((class, header), count);
        }

        Some(Self {
            folder,
            after: BASE64_URL_SAFE_NO_PAD.decode(after).ok()?,
            counts: tally,
            verification: progress.map(VerificationProgress::from_tuple),
        })
    }
}

/// Classifies a cubbyhole value. A wrapped response needs the layer of the mount that produced it.
/// Once that mount or the wrapping token is gone, the layer that the value has counts as the
/// required one.
async fn cubbyhole_class(
    storage: &Storage,
    table: &MountTable,
    cubbyhole: &Mount,
    path: &str,
    stored: &[u8],
) -> Result<StoredValueClass, StorageError> {
    let token = response_wrapping::wrapping_token_at(storage, cubbyhole, path).await?;
    let producer = token
        .as_ref()
        .and_then(|entry| response_wrapping::origin_mount(table, entry));
    let required = producer.map_or_else(|| storage.layer_of(stored), Mount::data_layer);
    Ok(match required {
        Layer::Barrier if token.is_none() => StoredValueClass::Secret,
        Layer::Barrier => StoredValueClass::WrappedBarrier,
        Layer::SealWrapped | Layer::HsmSealed => StoredValueClass::WrappedEnvelope,
        Layer::Direct { .. } => StoredValueClass::WrappedDirect,
    })
}

/// The MAC detects a cursor that is damaged, from another cluster or from before a restore. It is
/// no defense against the caller, who could just as well alter the report.
fn cursor_mac(storage: &Storage, body: &str) -> String {
    let barrier = storage.barrier();
    let signed = format!("{}.{body}", barrier.keys_in_use().restores);
    BASE64_URL_SAFE_NO_PAD.encode(barrier.hmac("seal-report", signed.as_bytes()))
}
