//! Removes expired entries from the identity access list and the role tag deny list.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, PartialUpdate, Response, Seconds, StoredRecord, record, store::warning,
};
use tokio::sync::Mutex;

use super::{access_list::AccessListEntry, deny_list::DeniedTag, expiration::ExpiringListEntry};

const TIDY_INTERVAL_SECONDS: u64 = 3600;
/// Maximum number of entries that one transaction removes.
const BATCH_SIZE: usize = 256;
/// The default `safety_buffer` of a tidy request, for both lists.
const DEFAULT_REQUEST_SAFETY_BUFFER: Seconds = Seconds(72 * 3600);

/// When this node last tidied each mount, by accessor. Only the last interval is kept.
static LAST_TIDIED: Mutex<BTreeMap<String, u64>> = Mutex::const_new(BTreeMap::new());

/// Settings of the hourly removal of expired entries from the access list or the deny list.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(in crate::aws) struct Ec2TidyConfig {
    /// Disables the hourly removal of expired entries.
    disable_periodic_tidy: bool,
    /// How long an entry is kept after it has expired. Defaults to 72 hours for the identity access
    /// list, and to 180 days for the role tag deny list.
    safety_buffer: Seconds,
}

/// Stored under the folder name of the list that it configures.
impl StoredRecord for Ec2TidyConfig {
    const FOLDER: &str = "tidy";
}

async fn load_config<T: ExpiringListEntry>(cx: Cx<'_>) -> Result<Ec2TidyConfig, Failure> {
    Ok(cx.store.get(T::FOLDER).await?.unwrap_or(Ec2TidyConfig {
        disable_periodic_tidy: false,
        safety_buffer: Seconds(T::SAFETY_BUFFER_SECONDS),
    }))
}

pub(in crate::aws) async fn config_exists<T: ExpiringListEntry>(
    cx: Cx<'_>,
    (): (),
) -> Result<bool, Failure> {
    cx.store.contains::<Ec2TidyConfig>(T::FOLDER).await
}

pub(in crate::aws) async fn read_config<T: ExpiringListEntry>(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<Ec2TidyConfig>, Failure> {
    cx.store.get_or_not_found(T::FOLDER).await.map(Data)
}

pub(in crate::aws) async fn write_config<T: ExpiringListEntry>(
    cx: Cx<'_>,
    change: PartialUpdate<Ec2TidyConfig>,
) -> Result<(), Failure> {
    let config = change.apply_to(Some(load_config::<T>(cx).await?))?;
    cx.store.put(T::FOLDER, &config)
}

pub(in crate::aws) async fn delete_config<T: ExpiringListEntry>(
    cx: Cx<'_>,
    (): (),
) -> Result<(), Failure> {
    cx.store.remove::<Ec2TidyConfig>(T::FOLDER);
    Ok(())
}

/// Which entries to remove.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(in crate::aws) struct Ec2TidyRequest {
    /// Only entries that expired at least this long ago are removed.
    #[schemars(extend("default" = 259_200))]
    safety_buffer: Option<Seconds>,
}

pub(in crate::aws) async fn tidy_now<T: ExpiringListEntry>(
    cx: Cx<'_>,
    request: Ec2TidyRequest,
) -> Result<Response, Failure> {
    let safety_buffer = request
        .safety_buffer
        .unwrap_or(DEFAULT_REQUEST_SAFETY_BUFFER);
    let removed = remove_expired::<T>(cx, safety_buffer).await?;
    Ok(Response {
        status: Some(202),
        ..warning(format!(
            "Tidy operation finished. Entries removed: {removed}."
        ))?
    })
}

pub(in crate::aws) async fn tidy_if_due(cx: Cx<'_>) -> Result<(), Failure> {
    let accessor = cx.request.mount.accessor;
    let is_recent = |time: &u64| cx.now().abs_diff(*time) < TIDY_INTERVAL_SECONDS;
    let mut last_tidied = LAST_TIDIED.lock().await;
    if last_tidied.get(accessor).is_some_and(is_recent) {
        return Ok(());
    }
    last_tidied.retain(|_, time| is_recent(time));
    last_tidied.insert(accessor.to_owned(), cx.now());
    drop(last_tidied);

    // A failure with one list must not hold up the other.
    let access_list_result = tidy_if_enabled::<AccessListEntry>(cx).await;
    access_list_result.and(tidy_if_enabled::<DeniedTag>(cx).await)
}

async fn tidy_if_enabled<T: ExpiringListEntry>(cx: Cx<'_>) -> Result<(), Failure> {
    let config = load_config::<T>(cx).await?;
    if !config.disable_periodic_tidy {
        remove_expired::<T>(cx, config.safety_buffer).await?;
    }
    Ok(())
}

async fn remove_expired<T: ExpiringListEntry>(
    cx: Cx<'_>,
    safety_buffer: Seconds,
) -> Result<usize, Failure> {
    let cutoff_ms = cx
        .request
        .now_ms
        .saturating_sub(safety_buffer.0.saturating_mul(1000));
    let is_expired = |entry: T| entry.expires_ms() < cutoff_ms;
    let mut removed = 0;
    for name in cx.store.names::<T>("").await? {
        // Only expired entries are added to the transaction's read set, so logins of other
        // instances cause no write conflict.
        let path = format!("{}/{name}", T::FOLDER);
        let stored = cx.store.read_untracked(&path, T::WRAPPED).await?;
        let entry = stored.and_then(|stored| record::decode(&stored).ok());
        if entry.is_some_and(is_expired) && cx.store.get(&name).await?.is_some_and(is_expired) {
            cx.store.remove::<T>(&name);
            removed += 1;
            if removed % BATCH_SIZE == 0 {
                cx.store.commit_now().await?;
            }
        }
    }
    Ok(removed)
}
