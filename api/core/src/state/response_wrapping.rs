//! Response wrapping: where a wrapped response is stored, and which encryption layer it has: that
//! of the mount that produced it.
//!
//! Invariants
//! - The wrapping token identifies that mount by its UUID, because the token's creation path may
//!   belong to another mount: `sys/mfa/validate`, for example, returns the response of an auth
//!   method. A token without the UUID uses the mount at its creation path.
//! - A wrapped response is read in whichever layer it has, and without the cache. Requiring a layer
//!   would not stop a forger who has the barrier key, because only the barrier protects the token.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Feature, Secret, ZeroizingVec, record, response};

use super::{
    mounts::{Mount, MountTable},
    token::{self, IssuedToken, TokenEntry, TokenOrigin},
};
use crate::storage::{Batch, Layer, Storage, StorageError};

/// The name of the response in the token's cubbyhole.
const RESPONSE_NAME: &str = "response";
const UNCACHED_DIRECT_LAYER: Layer = Layer::Direct { cached: false };

/// The mount that produced a response.
pub(crate) struct ResponseOrigin {
    /// The mount's UUID. The mount may have been disabled since.
    pub(crate) mount_uuid: String,
    /// The layer that copies of the response should have.
    pub(crate) layer: Layer,
}

impl ResponseOrigin {
    pub(crate) fn from_mount(mount: &Mount) -> Self {
        Self {
            mount_uuid: mount.uuid.clone(),
            layer: mount.data_layer(),
        }
    }

    /// The origin of the response at `path`, which belongs to the wrapping token `entry`. If its
    /// mount is gone, the response keeps its current layer.
    pub(crate) async fn for_wrapped_response(
        storage: &Storage,
        table: &MountTable,
        entry: &TokenEntry,
        path: &str,
    ) -> Result<Self, StorageError> {
        if let Some(mount) = origin_mount(table, entry) {
            return Ok(Self::from_mount(mount));
        }
        let stored = storage.stored_value(&storage.stored_key(path)?).await?;
        let layer = match stored.map_or(Layer::Barrier, |stored| storage.layer_of(&stored)) {
            Layer::Direct { .. } if storage.direct_unsupported_reason().is_some() => {
                Layer::SealWrapped
            }
            Layer::Direct { .. } => UNCACHED_DIRECT_LAYER,
            layer @ (Layer::Barrier | Layer::SealWrapped | Layer::HsmSealed) => layer,
        };
        Ok(Self {
            mount_uuid: String::new(),
            layer,
        })
    }
}

/// The record in a wrapping token's cubbyhole.
#[derive(Deserialize, Serialize)]
pub(crate) struct WrappedResponseRecord {
    /// The complete response body, as JSON.
    pub(crate) response: Secret,
}

/// Encodes a complete response body as a [`WrappedResponseRecord`].
pub(crate) fn encode_wrapped_response(response_body: &[u8]) -> Result<ZeroizingVec, Failure> {
    let text = String::from_utf8(response_body.trim_ascii_end().to_vec());
    let text =
        text.map_err(|_| Failure::Internal("the response to wrap is not valid UTF-8".to_owned()))?;
    response::to_json_bytes(&WrappedResponseRecord {
        response: text.into(),
    })
}

/// Issues the wrapping token `entry`, and stores `value` in its cubbyhole.
pub(crate) fn store(
    (storage, mounts): (&Storage, &MountTable),
    entry: TokenEntry,
    mut value: ZeroizingVec,
    origin: &ResponseOrigin,
    batch: &mut Batch,
) -> Result<IssuedToken, Failure> {
    let issued = token::generate_and_store(storage, entry, TokenOrigin::Request, None, batch)?;
    let cubbyhole_mount = mounts
        .in_namespace(&issued.entry.namespace)
        .get("cubbyhole/");
    let cubbyhole = cubbyhole_mount.ok_or(Failure::Internal(
        "the cubbyhole mount is missing".to_owned(),
    ))?;
    let storage_path = response_path(storage, cubbyhole, &issued.entry);
    let layer = response_layer(storage, origin.layer);
    batch.put(storage_path, std::mem::take(&mut *value), layer);

    // The conversion that follows a change of the mount's layer would miss this value. A
    // follower's command is already conditional on the whole mount table.
    if let Some(mount) = mounts.find_by_uuid(&origin.mount_uuid)
        && mount.may_change_seal_wrap()
        && !storage.tracks_read_set()
    {
        batch.require_same_layer(mount.layer_source());
    }

    Ok(issued)
}

/// Whether wrapped responses may have seal wrap. Versions that do not support this feature level
/// can read only those without it.
pub(crate) fn may_have_seal_wrap(storage: &Storage) -> bool {
    storage.feature_level() >= Feature::SealWrappedResponses.level()
}

/// The layer in which to write a wrapped response that should have `required`.
pub(crate) fn response_layer(storage: &Storage, required: Layer) -> Layer {
    if !may_have_seal_wrap(storage) {
        Layer::Barrier
    } else if required.is_direct() {
        UNCACHED_DIRECT_LAYER
    } else {
        required
    }
}

pub(crate) fn is_wrapping_token(entry: &TokenEntry) -> bool {
    entry.policies == [token::WRAPPING_POLICY]
}

/// The mount that produced the response of the wrapping token `entry`, if it still exists.
pub(crate) fn origin_mount<'t>(table: &'t MountTable, entry: &TokenEntry) -> Option<&'t Mount> {
    let mount = match entry.internal.get(token::ORIGIN_MOUNT_KEY) {
        Some(uuid) => table.find_by_uuid(uuid),
        None => table.route(&entry.path).map(|(mount, _)| mount),
    };
    mount.map(|mount| &**mount)
}

/// The path of the response of the wrapping token `entry`.
pub(crate) fn response_path(storage: &Storage, cubbyhole: &Mount, entry: &TokenEntry) -> String {
    let owner = token::salted_accessor(storage.barrier(), &entry.accessor);
    format!("{}/{owner}/{RESPONSE_NAME}", cubbyhole.folder())
}

/// The wrapping token whose response is at `path`, if there is one and it can be read.
pub(crate) async fn wrapping_token_at(
    storage: &Storage,
    cubbyhole: &Mount,
    path: &str,
) -> Result<Option<TokenEntry>, StorageError> {
    let relative_path = path.strip_prefix(&cubbyhole.folder());
    let Some((owner, RESPONSE_NAME)) =
        relative_path.and_then(|rest| rest.strip_prefix('/')?.split_once('/'))
    else {
        return Ok(None);
    };

    let accessor_path = format!("{}/{owner}", token::ACCESSORS_FOLDER);
    let Some(id) =
        read_if_undamaged(storage, &cubbyhole.namespace.storage_path(accessor_path)).await?
    else {
        return Ok(None);
    };

    let entry_path = format!(
        "{}/{}",
        token::NON_ROOT_TOKENS_FOLDER,
        String::from_utf8_lossy(&id)
    );
    let stored = read_if_undamaged(storage, &entry_path).await?;
    let entry = stored.and_then(|stored| record::decode(&stored).ok());
    Ok(entry.filter(is_wrapping_token))
}

/// Treats a damaged value as missing: a damaged token must not stop the seal report, or the
/// re-encryption after a change of a mount's seal wrap.
async fn read_if_undamaged(storage: &Storage, path: &str) -> Result<Option<Vec<u8>>, StorageError> {
    match storage.get(path, Layer::Barrier).await {
        Ok(entry) => Ok(entry.map(|entry| entry.value.to_vec())),
        Err(StorageError::Barrier(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
